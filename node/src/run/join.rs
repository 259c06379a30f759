//! Joins an existing cluster. A node without a cluster file (the list of zones and nodes) requests
//! the contents of that file from a member.
//!
//! The response is saved as the cluster file `cluster.toml` in the data directory. A node that
//! already has this file sends no request, because its own copy of the cluster metadata records all
//! later changes.
//!
//! A node may have both a cluster file and peers to join through, so that all nodes can share one
//! configuration. It then starts as an initial member if the file lists it, and otherwise joins. With
//! `no_bootstrap`, a listed node joins too if its data directory is empty.
//!
//! Transient failures are retried:
//! * If no peer is up yet, or a machine that has just booted cannot resolve names yet, a node without
//!   a cluster file retries for only 30 seconds, because the address may be wrong.
//! * If the cluster has no quorum, the node retries indefinitely.
//!
//! An error that only an operator can fix makes the node exit.
//!
//! Invariant: a joining node never bootstraps a cluster, regardless of the response that it
//! receives.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use meridian_node_server::config::{Args, ConfigError, JoinConfig, ValidatedClusterFile};
use meridian_node_server::convert::cluster_file::format_cluster_file;
use meridian_node_server::datadir::is_initialized;
use meridian_node_server::links::connect_to;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{JoinRequest, JoinResponse};
use meridian_storage::create_dir_durably;
use meridian_storage::write_atomically;
use meridian_tls::{CertReloader, Dialer};
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Code, Status};

/// The timeout for one join attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to retry while no attempt has been able to connect. The node then exits, and its
/// supervisor restarts it.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The initial and the maximum delay between attempts to join the cluster.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// An error from joining a cluster.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The configuration is incomplete or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The cluster member that was contacted rejected the join request, or could not be reached.
    #[error("cannot join the cluster through {address}: {reason}")]
    NotAdmitted {
        /// The address of the member that was contacted.
        address: String,
        /// The reason for the failure.
        reason: String,
    },
    /// The cluster file that was received could not be saved.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The path of the cluster file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Fetches and saves the cluster file, if the node is configured to join a cluster and has not
/// saved the file yet.
///
/// Returns the arguments with which to start the node. For a joining node, they name the saved
/// cluster file, so the rest of the startup is the same as for any other node.
///
/// # Errors
/// Fails if the cluster does not admit this node, or if the response cannot be saved.
pub fn join(mut args: Args) -> Result<Args, JoinError> {
    let Some(config) = JoinConfig::from_args(&args)? else {
        return Ok(args);
    };
    args.join_peers.clone_from(&config.peers);

    let path = config.data.join("cluster.toml");
    if !is_saved(&path) {
        if config.is_initial_member && (config.may_bootstrap || is_initialized(&config.data)) {
            args.join = None;
            return Ok(args);
        }
        let text = format_cluster_file(&join_response(&config)?);
        // Validate the response in the same way as a cluster file that an operator wrote.
        ValidatedClusterFile::parse(&text, &path)?;
        save(&path, &text)?;
    }
    args.cluster = Some(path);
    args.join = Some(config.peers.join(","));
    Ok(args)
}

fn join_response(config: &JoinConfig) -> Result<JoinResponse, JoinError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| not_admitted(&config.peers.join(", "), &error.to_string()))?;
    if config.peers.is_empty() {
        let reason = "this node has an empty data directory and may not bootstrap, but knows no other node. Set `join` to the peer \
            addresses of the running cluster, or turn off no_bootstrap to create a new, empty cluster";
        return Err(not_admitted("its cluster file", reason));
    }
    let result = runtime.block_on(async {
        tokio::select! {
            result = request_with_retries(config) => result,
            reason = stop_signal() => Err(not_admitted(&config.peers.join(", "), &reason)),
        }
    });
    // A DNS lookup may still be running.
    runtime.shutdown_background();
    result
}

/// Waits for `SIGTERM` or `SIGINT`. The first process of a container would otherwise ignore them.
async fn stop_signal() -> String {
    match (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
    ) {
        (Ok(mut terminate), Ok(mut interrupt)) => {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            "the node was stopped before any peer admitted it".to_owned()
        }
        (Err(error), _) | (_, Err(error)) => format!("cannot listen for signals: {error}"),
    }
}

fn not_admitted(address: &str, reason: &str) -> JoinError {
    JoinError::NotAdmitted {
        address: address.to_owned(),
        reason: reason.to_owned(),
    }
}

async fn request_with_retries(config: &JoinConfig) -> Result<JoinResponse, JoinError> {
    let (mut delay, max_delay) = BACKOFF;
    let started = Instant::now();
    // The peers of a shared configuration may be started in any order, and much later.
    let mut keeps_trying = config.cluster.is_some();
    loop {
        // A rejection counts only once all peers were tried, because one may have stale metadata.
        let mut failures = Vec::new();
        for peer in &config.peers {
            let attempt = send_request(config, peer, &mut keeps_trying);
            let attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await;
            let timed_out = |_elapsed| Err(Status::deadline_exceeded("the request timed out"));
            match attempt.unwrap_or_else(timed_out) {
                Ok(response) => return Ok(response),
                Err(status) => failures.push((peer, status)),
            }
        }
        let is_expired = !keeps_trying && started.elapsed() >= UNREACHABLE_TIMEOUT;
        let rejection = failures.iter().find(|(_, status)| !is_transient(status));
        if let Some((peer, status)) = rejection.or(failures.first().filter(|_| is_expired)) {
            return Err(not_admitted(peer, status.message()));
        }
        for (address, status) in &failures {
            let (reason, no_bootstrap) = (status.message(), !config.may_bootstrap);
            tracing::warn!(address, reason, no_bootstrap, "waiting to join the cluster");
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(max_delay);
    }
}

fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// Sends one join request. Sets `has_connected` as soon as a connection is established.
async fn send_request(
    config: &JoinConfig,
    peer: &str,
    has_connected: &mut bool,
) -> Result<JoinResponse, Status> {
    let files = config.tls.files.clone();
    let reloader = files.map(CertReloader::open).transpose();
    let reloader = reloader.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let dialer = reloader.map(|reloader| Dialer {
        reloader: Arc::new(reloader),
        node: None,
    });
    let channel = connect_to(peer, dialer, config.tls.mode).await?;
    *has_connected = true;
    let request = JoinRequest {
        node: config.node.clone(),
        zone: config.zone.clone(),
        addr: config.addr.clone(),
        peer_addr: config.peer_addr.clone(),
    };
    let response = PeerClient::new(channel).join(request).await?.into_inner();
    match &config.cluster {
        Some(expected) if *expected != response.cluster => {
            Err(Status::failed_precondition(format!(
                "that node belongs to cluster {}, but the cluster file describes cluster {expected}",
                response.cluster
            )))
        }
        Some(_) | None => Ok(response),
    }
}

/// Returns whether a cluster file has been saved at `path`. A file that is empty or contains only
/// zeros does not count: earlier releases did not fsync the file, so a power loss could leave it in
/// that state.
fn is_saved(path: &Path) -> bool {
    let contents = fs::read(path);
    contents.map_or(path.exists(), |bytes| bytes.iter().any(|byte| *byte != 0))
}

/// Writes the cluster file atomically and durably, so that a power loss cannot leave a partial
/// file.
fn save(path: &Path, text: &str) -> Result<(), JoinError> {
    let dir = path.parent().unwrap_or(path);
    let write = || {
        create_dir_durably(dir)?;
        write_atomically(path, text.as_bytes())
    };
    write().map_err(|source| JoinError::Write {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use meridian_proto::peer::v1::Member;

    use super::*;

    fn join_response(zone: &str) -> JoinResponse {
        JoinResponse {
            cluster: "demo".to_owned(),
            zones: vec!["a".to_owned(), "b".to_owned()],
            nodes: vec![Member {
                id: 7,
                name: "n7".to_owned(),
                zone: zone.to_owned(),
                addr: "127.0.0.1:1".to_owned(),
                peer_addr: "127.0.0.1:2".to_owned(),
            }],
            zone_ids: Vec::new(),
        }
    }

    #[test]
    fn join_response_parses_as_a_cluster_file() {
        let path = Path::new("cluster.toml");
        let cluster =
            ValidatedClusterFile::parse(&format_cluster_file(&join_response("b")), path).unwrap();
        assert_eq!(cluster.seed.cluster, "demo");
        assert_eq!(cluster.node_named("n7").unwrap().zone.0, 2);
        assert!(
            ValidatedClusterFile::parse(&format_cluster_file(&join_response("c")), path).is_err()
        );
    }

    #[test]
    fn zone_added_after_others_were_removed_keeps_its_id() {
        let later = JoinResponse {
            zone_ids: vec![1, 4],
            ..join_response("b")
        };
        let cluster =
            ValidatedClusterFile::parse(&format_cluster_file(&later), Path::new("cluster.toml"))
                .unwrap();
        assert_eq!(cluster.node_named("n7").unwrap().zone.0, 4);
    }

    #[test]
    fn cluster_file_emptied_by_a_power_loss_counts_as_not_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data/cluster.toml");
        assert!(!is_saved(&path));
        save(&path, "cluster = \"demo\"\n").unwrap();
        assert!(is_saved(&path));
        for lost in ["", "\0\0\0"] {
            fs::write(&path, lost).unwrap();
            assert!(!is_saved(&path));
        }
    }

    #[test]
    fn unavailability_is_transient_but_a_rejection_is_not() {
        assert!(is_transient(&Status::unavailable("no majority")));
        assert!(!is_transient(&Status::permission_denied(
            "node n4 was not added"
        )));
    }
}
