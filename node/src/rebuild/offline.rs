//! Requests a rebuild from the other nodes, for a node that cannot run from its store.

use std::time::{Duration, Instant};

use meridian_core::config::NodeSeed;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{JoinResponse, RebuildRequest};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::files::RebuildFiles;
use crate::config::NodeConfig;
use crate::join::format_cluster_file;
use crate::links::connect_to;
use crate::tls::NodeTls;

/// How long to retry. It covers the elections after this node's stop. The node then exits, and tries
/// again when its supervisor restarts it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Obtains the grant and schedules the rebuild for the next start, or returns the obstacle.
pub(crate) async fn request_from_peers(config: &NodeConfig, tls: &NodeTls) -> Result<(), String> {
    if !config.scrub.rebuild {
        return Err("scrub.rebuild is off".to_owned());
    }
    let (files, started) = (RebuildFiles::new(&config.data), Instant::now());
    files.check_space()?;
    let peers = config
        .cluster
        .nodes
        .iter()
        .filter(|node| node.id != config.node.id);
    let mut obstacle = "the cluster file lists no other node".to_owned();
    for peer in peers
        .cycle()
        .take_while(|_| started.elapsed() < RETRY_TIMEOUT)
    {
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
            Err(status) => obstacle = format!("{} (from node {})", status.message(), peer.name),
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(obstacle)
}

async fn request(
    config: &NodeConfig,
    tls: &NodeTls,
    peer: &NodeSeed,
) -> Result<JoinResponse, Status> {
    let channel = connect_to(&peer.peer_addr, tls.dialer(&peer.name), tls.mode).await?;
    let request = RebuildRequest {
        cluster: config.cluster.cluster.clone(),
        node: config.node.name.clone(),
    };
    Ok(PeerClient::new(channel)
        .rebuild(request)
        .await?
        .into_inner())
}
