//! Joins an existing cluster. A node without a cluster file requests the contents of that file from
//! a member.
//!
//! The response is saved as the cluster file `cluster.toml` in the data directory. A node that
//! already has this file sends no request, because its own catalog records all later changes.
//!
//! Transient failures are retried:
//! * If the member is not up yet, or a machine that has just booted cannot resolve names yet, the
//!   node retries for only 30 seconds, because the address may be wrong.
//! * If the cluster has no quorum, the node retries indefinitely.
//!
//! An error that only an operator can fix makes the node exit.
//!
//! Invariant: a joining node never bootstraps a cluster, regardless of the response that it
//! receives.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{JoinRequest, JoinResponse};
use meridian_storage::create_folder;
use meridian_tls::{Dial, Keeper};
use thiserror::Error;
use tonic::{Code, Status};

use crate::config::{Args, Cluster, ConfigError, Joining};
use crate::links::connect_to;

/// The timeout for one join attempt.
const TIMEOUT: Duration = Duration::from_secs(15);

/// How long to retry while no attempt has been able to connect. The node then exits, and its
/// supervisor restarts it.
const UNANSWERED: Duration = Duration::from_secs(30);

/// The initial and the maximum delay between attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// An error from joining a cluster.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The configuration is incomplete or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The member rejected the request or could not be reached.
    #[error("cannot join the cluster through {address}: {reason}")]
    Refused {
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
    let Some(joining) = Joining::of(&args)? else {
        return Ok(args);
    };
    let path = joining.data.join("cluster.toml");
    if !is_kept(&path) {
        let text = written(&answer(&joining)?);
        // Validate the response in the same way as a cluster file that an operator wrote.
        Cluster::parse(&text, &path)?;
        keep(&path, &text)?;
    }
    args.cluster = Some(path);
    args.join = Some(joining.through);
    Ok(args)
}

fn answer(joining: &Joining) -> Result<JoinResponse, JoinError> {
    let refused = |reason: String| JoinError::Refused {
        address: joining.through.clone(),
        reason,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| refused(error.to_string()))?;
    let answer = runtime.block_on(ask_until_answered(joining));
    answer.map_err(|status| refused(status.message().to_owned()))
}

async fn ask_until_answered(joining: &Joining) -> Result<JoinResponse, Status> {
    let (mut pause, longest) = PAUSES;
    let begun = Instant::now();
    let mut is_reached = false;
    loop {
        let asked = tokio::time::timeout(TIMEOUT, ask(joining, &mut is_reached)).await;
        let late = |_elapsed| Err(Status::deadline_exceeded("the request timed out"));
        let status = match asked.unwrap_or_else(late) {
            Ok(answer) => return Ok(answer),
            Err(status) if may_pass(&status) && (is_reached || begun.elapsed() < UNANSWERED) => {
                status
            }
            Err(status) => return Err(status),
        };
        let (address, reason) = (&joining.through, status.message());
        tracing::warn!(address, reason, "waiting to join the cluster");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(longest);
    }
}

fn may_pass(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// Sends one join request. Sets `has_connected` as soon as a connection is established.
async fn ask(joining: &Joining, is_reached: &mut bool) -> Result<JoinResponse, Status> {
    let files = joining.tls.files.clone();
    let keeper = files.map(Keeper::open).transpose();
    let keeper = keeper.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let dial = keeper.map(|keeper| Dial {
        keeper: Arc::new(keeper),
        node: None,
    });
    let channel = connect_to(&joining.through, dial, joining.tls.mode).await?;
    *is_reached = true;
    let request = JoinRequest {
        node: joining.node.clone(),
        zone: joining.zone.clone(),
        addr: joining.addr.clone(),
        peer_addr: joining.peer_addr.clone(),
    };
    let answer = PeerClient::new(channel).join(request).await?;
    Ok(answer.into_inner())
}

/// Formats a join response as a cluster file.
fn written(cluster: &JoinResponse) -> String {
    let mut text = format!("cluster = {:?}\n", cluster.cluster);
    for (place, zone) in (1..).zip(&cluster.zones) {
        // Writing to a string cannot fail.
        let _written = write!(text, "\n[[zone]]\nname = {zone:?}\n");
        let id = cluster.zone_ids.get(place - 1).copied();
        if let Some(id) = id.filter(|id| usize::try_from(*id) != Ok(place)) {
            let _written = writeln!(text, "id = {id}");
        }
    }
    for node in &cluster.nodes {
        let _written = write!(
            text,
            "\n[[node]]\nname = {:?}\nid = {}\nzone = {:?}\naddr = {:?}\npeer_addr = {:?}\n",
            node.name, node.id, node.zone, node.addr, node.peer_addr
        );
    }
    text
}

/// Returns whether a cluster file has been saved at `path`. A file that is empty or contains only
/// zeros does not count: earlier releases did not fsync the file, so a power loss could leave it in
/// that state.
fn is_kept(path: &Path) -> bool {
    let found = fs::read(path);
    found.map_or(path.exists(), |bytes| bytes.iter().any(|byte| *byte != 0))
}

/// Writes the cluster file atomically and durably, so that a power loss cannot leave a partial
/// file.
fn keep(path: &Path, text: &str) -> Result<(), JoinError> {
    let folder = path.parent().unwrap_or(path);
    let write = || {
        create_folder(folder)?;
        let next = path.with_extension("next");
        let mut file = File::create(&next)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&next, path)?;
        File::open(folder)?.sync_all()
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

    fn answer(zone: &str) -> JoinResponse {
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
    fn what_a_node_is_told_reads_back_as_a_cluster_file() {
        let path = Path::new("cluster.toml");
        let cluster = Cluster::parse(&written(&answer("b")), path).unwrap();
        assert_eq!(cluster.seed.cluster, "demo");
        assert_eq!(cluster.node_named("n7").unwrap().zone.0, 2);
        assert!(Cluster::parse(&written(&answer("c")), path).is_err());
    }

    #[test]
    fn a_zone_that_came_after_others_had_gone_keeps_its_number() {
        let later = JoinResponse {
            zone_ids: vec![1, 4],
            ..answer("b")
        };
        let cluster = Cluster::parse(&written(&later), Path::new("cluster.toml")).unwrap();
        assert_eq!(cluster.node_named("n7").unwrap().zone.0, 4);
    }

    #[test]
    fn an_answer_that_a_power_loss_has_taken_is_asked_for_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data/cluster.toml");
        assert!(!is_kept(&path));
        keep(&path, "cluster = \"demo\"\n").unwrap();
        assert!(is_kept(&path));
        for lost in ["", "\0\0\0"] {
            fs::write(&path, lost).unwrap();
            assert!(!is_kept(&path));
        }
    }

    #[test]
    fn what_may_pass_is_waited_for_and_a_refusal_is_not() {
        assert!(may_pass(&Status::unavailable("no majority")));
        assert!(!may_pass(&Status::permission_denied(
            "node n4 was not added"
        )));
    }
}
