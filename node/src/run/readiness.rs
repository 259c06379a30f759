//! Announces that the node is ready, and keeps its health status up to date afterwards.
//!
//! A node is ready when the cluster has bootstrapped and admitted it, its store is valid, and its
//! groups have leaders or the wait for leaders has timed out. From then on, its health status
//! reflects whether client requests are rejected.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::store_validity::StoreValidity;
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::servers::{CLIENT_SERVICES, READS, READY_SERVICES, ServerHandles, set_health};
use super::{bootstrap, catch_up};
use crate::access_rules::ClusterPolicy;
use crate::availability::NodeLiveness;
use crate::config::NodeConfig;
use crate::core_client::CoreClient;
use crate::health::{self, ProblemDurations};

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
    servers: &ServerHandles,
) -> JoinHandle<()> {
    let (calls, health) = (Arc::clone(calls), servers.health.clone());
    let status = servers.status.clone();
    let line = format!(
        "READY zone={} node={} addr={}",
        config.zone_name, config.node.name, config.node.addr
    );
    tokio::spawn(async move {
        let mut rules = calls.shared.watch_access_rules();
        let joined = rules.wait_for(|rules| rules.policy != ClusterPolicy::Unknown);
        if joined.await.is_err() {
            return;
        }
        bootstrap::finish(&calls).await;
        let mut validity = calls.shared.watch_store_validity();
        let validated = validity.wait_for(|validity| *validity == StoreValidity::Valid);
        if validated.await.is_err() {
            return;
        }
        let started = Instant::now();
        while started.elapsed() < LEADERS_TIMEOUT && !all_groups_have_leaders(&calls).await {
            sleep(POLL_INTERVAL).await;
        }
        if calls.shared.is_draining() {
            return;
        }
        set_health(&health, &READY_SERVICES, ServingStatus::Serving).await;
        print_ready_line(&line);
        tokio::join!(
            monitor_health(&calls, &health),
            catch_up::wait(&calls, &status)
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

/// Checks the node's health periodically and publishes the result. Never returns.
async fn monitor_health(calls: &CoreClient, health: &HealthReporter) {
    let mut history = ProblemDurations::default();
    let mut ticks = interval(health::CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let groups = calls.group_statuses(health::CHECK_TIMEOUT).await;
        let catalog = calls.shared.catalog();
        let liveness = peer_liveness(calls, &catalog).await;
        let result = history.check(&catalog, groups, &liveness, calls.shared.disk_condition());
        let is_store_invalid = calls.shared.invalid_store_reason().is_some();
        let status = |is_rejecting: bool| {
            if is_rejecting || is_store_invalid {
                ServingStatus::NotServing
            } else {
                ServingStatus::Serving
            }
        };
        set_health(health, &CLIENT_SERVICES, status(result.is_out_of_service())).await;
        set_health(health, &[READS], status(result.is_rejecting_reads())).await;
        calls.shared.set_health(result);
    }
}

/// Determines which peers are down. A peer counts as down from its first missed heartbeat, because
/// the health check adds its own grace period.
async fn peer_liveness(calls: &CoreClient, catalog: &Catalog) -> NodeLiveness {
    let (shared, levels) = (&calls.shared, calls.links.peer_versions.levels());
    let is_unresponsive = |node: &NodeId| {
        let level = levels.get(node).copied();
        shared.reachability.is_overdue(*node)
            || shared.reachability.unreachable_for(*node, level).is_some()
    };
    let others = catalog
        .nodes
        .keys()
        .copied()
        .filter(|node| *node != shared.node);
    let mut down: BTreeSet<NodeId> = others.filter(is_unresponsive).collect();
    // If a peer still reaches a node, only a link is down. An unresponsive core is reported by the
    // health check itself.
    if !down.is_empty()
        && let Some(replicas) = calls.replica_health(health::CHECK_TIMEOUT).await
    {
        down.retain(|node| !replicas.reached_by_peers.contains(node));
    }
    NodeLiveness {
        zone: shared.zone,
        down,
    }
}

async fn all_groups_have_leaders(calls: &CoreClient) -> bool {
    let groups = calls.group_statuses(TIMEOUT).await;
    groups.is_some_and(|groups| {
        !groups.is_empty() && groups.iter().all(|group| group.leader.is_some())
    })
}
