//! Announces that the node is ready, and keeps its health status up to date afterwards.
//!
//! A node is ready when the cluster has bootstrapped and admitted it, its store is valid, and its
//! groups have leaders or the wait for leaders has timed out. From then on, its health status
//! reflects whether client requests are rejected.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::clearance::Clearance;
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::founding;
use super::servers::{CLIENTS, READS, READY, Servers, set_health};
use crate::availability::Liveness;
use crate::calls::Calls;
use crate::config::NodeConfig;
use crate::health::{self, Looks};

/// How long to wait for all groups to have leaders. Without leaders, the node can still serve
/// eventual reads.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between checks for leaders.
const POLL: Duration = Duration::from_millis(20);

/// The timeout of one check for leaders.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Spawns a task that waits until the node is ready, and then announces this in the health service,
/// in the log, and with one line on standard output.
pub(super) fn announce(
    config: &NodeConfig,
    calls: &Arc<Calls>,
    servers: &Servers,
) -> JoinHandle<()> {
    let (calls, health) = (Arc::clone(calls), servers.health.clone());
    let line = format!(
        "READY zone={} node={} addr={}",
        config.zone_name, config.node.name, config.node.addr
    );
    tokio::spawn(async move {
        let mut catalogs = calls.shared.watch_catalog();
        if catalogs
            .wait_for(|catalog| catalog.revision > 0)
            .await
            .is_err()
        {
            return;
        }
        founding::finish(&calls).await;
        let mut clearance = calls.shared.watch_clearance();
        let cleared = clearance.wait_for(|clearance| *clearance == Clearance::Given);
        if cleared.await.is_err() {
            return;
        }
        let began = Instant::now();
        while began.elapsed() < LEADERS_TIMEOUT && !all_led(&calls).await {
            sleep(POLL).await;
        }
        if calls.shared.is_draining() {
            return;
        }
        set_health(&health, &READY, ServingStatus::Serving).await;
        say(&line);
        watch(&calls, &health).await;
    })
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    if let Err(error) = writeln!(out, "{line}").and_then(|()| out.flush()) {
        tracing::warn!(%error, "cannot write the READY line to standard output");
    }
    tracing::info!("{line}");
}

/// Checks the node's health periodically and publishes the result. Never returns.
async fn watch(calls: &Calls, health: &HealthReporter) {
    let mut looks = Looks::default();
    let mut ticks = interval(health::EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let groups = calls.groups(health::TIMEOUT).await;
        let catalog = calls.shared.catalog();
        let liveness = liveness(calls, &catalog).await;
        let found = looks.look(&catalog, groups, &liveness, calls.shared.disk());
        let is_withheld = calls.shared.withheld().is_some();
        let status = |refuses: bool| {
            if refuses || is_withheld {
                ServingStatus::NotServing
            } else {
                ServingStatus::Serving
            }
        };
        set_health(health, &CLIENTS, status(found.refuses_here())).await;
        set_health(health, &[READS], status(found.refuses_reads())).await;
        calls.shared.learn_health(found);
    }
}

/// Determines which peers are down. A peer counts as down from its first missed heartbeat, because
/// the health check adds its own grace period.
async fn liveness(calls: &Calls, catalog: &Catalog) -> Liveness {
    let (shared, levels) = (&calls.shared, calls.links.announced.levels());
    let is_unresponsive = |node: &NodeId| {
        let level = levels.get(node).copied();
        shared.hearing.is_overdue(*node) || shared.hearing.silence(*node, level).is_some()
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
        && let Some(copies) = calls.copies(health::TIMEOUT).await
    {
        down.retain(|node| !copies.reached_by_peers.contains(node));
    }
    Liveness {
        zone: shared.zone,
        down,
    }
}

async fn all_led(calls: &Calls) -> bool {
    let groups = calls.groups(TIMEOUT).await;
    groups.is_some_and(|groups| {
        !groups.is_empty() && groups.iter().all(|group| group.leader.is_some())
    })
}
