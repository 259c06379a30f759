//! Announces that the node is ready, and then starts `monitors::health`.
//!
//! A node is ready when the cluster has bootstrapped and admitted it, its store is valid, and its
//! groups have leaders or the wait for leaders has timed out.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::store_validity::StoreValidity;
use meridian_node_server::cluster::access_rules::ClusterPolicy;
use meridian_node_server::config::NodeConfig;
use meridian_node_server::connections::tls::NodeTls;
use meridian_node_server::core_client::CoreClient;
use meridian_node_server::monitors;
use meridian_node_server::monitors::grpc_health::{READY_SERVICES, set_health};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic_health::ServingStatus;

use super::bootstrap;
use super::servers::ServerHandles;

/// How long a starting node waits for all its Raft groups to have leaders before it reports itself
/// ready. Without leaders, it can still serve eventually consistent reads.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which a starting node checks whether all its Raft groups have leaders.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The timeout of one check whether all Raft groups on this node have leaders.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Spawns a task that waits until the node is ready, and then announces this in the health service,
/// in the log, and with one line on standard output.
pub(super) fn announce(
    config: &NodeConfig,
    calls: &Arc<CoreClient>,
    tls: &Arc<NodeTls>,
    servers: &ServerHandles,
) -> JoinHandle<()> {
    let (calls, health) = (Arc::clone(calls), servers.health.clone());
    let (status, tls) = (servers.status.clone(), Arc::clone(tls));
    let line = format!(
        "READY zone={} node={} addr={}",
        config.zone_name, config.node.name, config.node.addr
    );
    tokio::spawn(async move {
        let mut rules = calls.cluster.watch_access_rules();
        let joined = rules.wait_for(|rules| rules.policy != ClusterPolicy::Unknown);
        if joined.await.is_err() {
            return;
        }
        bootstrap::finish(&calls).await;
        let mut validity = calls.status.store.watch_validity();
        let validated = validity.wait_for(|validity| *validity == StoreValidity::Valid);
        if validated.await.is_err() {
            return;
        }
        let started = Instant::now();
        while started.elapsed() < LEADERS_TIMEOUT && !all_groups_have_leaders(&calls).await {
            sleep(POLL_INTERVAL).await;
        }
        if calls.status.lifecycle.is_draining() {
            return;
        }
        set_health(&health, &READY_SERVICES, ServingStatus::Serving).await;
        print_ready_line(&line);
        tokio::join!(
            monitors::health::run(&calls, &tls, &health),
            monitors::catch_up::wait(&calls, &status)
        );
    })
}

fn print_ready_line(line: &str) {
    let mut out = std::io::stdout().lock();
    if let Err(error) = writeln!(out, "{line}").and_then(|()| out.flush()) {
        tracing::warn!(%error, "cannot write the READY line to standard output");
    }
    tracing::info!("{line}");
}

async fn all_groups_have_leaders(calls: &CoreClient) -> bool {
    let groups = calls.group_statuses(TIMEOUT).await;
    groups.is_some_and(|groups| {
        !groups.is_empty() && groups.iter().all(|group| group.leader.is_some())
    })
}
