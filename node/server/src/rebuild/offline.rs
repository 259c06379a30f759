//! Requests a rebuild from the other nodes, for a node that cannot run from its store.

use std::time::{Duration, Instant};

use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{JoinResponse, RebuildRequest};
use meridian_tls::Dialer;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::config::NodeConfig;
use crate::connections::tls::NodeTls;
use crate::convert::cluster_file::format_cluster_file;
use crate::links::connect_to;
use crate::status::rebuild_files::RebuildFiles;

/// How long to retry. It covers the elections after this node's stop. The node then exits, and tries
/// again when its supervisor restarts it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Obtains the grant and schedules the rebuild for the next start, or returns the obstacle.
pub async fn request_from_peers(config: &NodeConfig, tls: &NodeTls) -> Result<(), String> {
    if !config.scrub.rebuild {
        return Err("scrub.rebuild is off".to_owned());
    }
    let (files, started) = (RebuildFiles::new(&config.data), Instant::now());
    files.check_space()?;

    // The cluster file may list only this node, if the others have joined later.
    let listed = config.cluster.nodes.iter().map(|node| &node.peer_addr);
    let mut peers = config.join_peers.clone();
    peers.extend(
        listed
            .filter(|peer| !config.join_peers.contains(peer))
            .cloned(),
    );
    peers.retain(|peer| *peer != config.node.peer_addr);

    let mut obstacle = "the cluster file lists no other node, and `join` is not set".to_owned();
    for (attempts, peer) in peers.iter().cycle().enumerate() {
        if attempts >= peers.len() && started.elapsed() >= RETRY_TIMEOUT {
            break;
        }
        let attempt = timeout(ATTEMPT_TIMEOUT, request(config, tls, peer)).await;
        match attempt.unwrap_or_else(|_elapsed| Err(Status::unavailable("the request timed out"))) {
            Ok(members) => {
                let scheduled = files.schedule(&format_cluster_file(&members));
                return scheduled
                    .map_err(|error| format!("cannot write to the data directory: {error}"));
            }
            Err(status) if status.code() == Code::FailedPrecondition => {
                return Err(status.message().to_owned());
            }
            Err(status) => obstacle = format!("{} (from {peer})", status.message()),
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(obstacle)
}

async fn request(config: &NodeConfig, tls: &NodeTls, peer: &str) -> Result<JoinResponse, Status> {
    let any_node = tls.dialer("").map(|dialer| Dialer {
        node: None,
        ..dialer
    });
    let channel = connect_to(peer, any_node, tls.mode).await?;
    let request = RebuildRequest {
        cluster: config.cluster.cluster.clone(),
        node: config.node.name.clone(),
    };
    Ok(PeerClient::new(channel)
        .rebuild(request)
        .await?
        .into_inner())
}
