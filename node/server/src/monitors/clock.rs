//! Recomputes the cluster clock (the wall-clock time that the nodes agree on) several times per
//! second, and logs the nodes whose clocks are skewed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::ids::NodeId;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::ClusterState;
use crate::support::task::AbortOnDrop;

/// The interval at which the wall-clock time that the nodes agree on is recomputed. It is short so
/// that a jump of the system clock is detected quickly.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the task that monitors the nodes' clocks. It runs until the returned handle is dropped.
pub fn spawn(cluster: &Arc<ClusterState>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(Arc::clone(cluster))))
}

async fn poll(cluster: Arc<ClusterState>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut reported = BTreeSet::new();
    loop {
        ticks.tick().await;
        cluster.clock.recompute();
        reported = log_skew_changes(&cluster, &reported);
    }
}

/// Logs the nodes whose clocks have become skewed or have recovered, and returns the nodes that are
/// skewed now. `reported` is the result of the previous call.
fn log_skew_changes(cluster: &ClusterState, reported: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let skewed = cluster.clock.skewed_nodes();
    let name = |node| cluster.served_by_node(node).map(|served_by| served_by.node);
    for (node, ahead_ms) in skewed.iter().filter(|(node, _)| !reported.contains(node)) {
        tracing::warn!(
            node = name(*node),
            ahead_ms,
            "a node's clock differs from the clocks of the other nodes; check its time synchronization"
        );
    }
    let skewed: BTreeSet<NodeId> = skewed.into_iter().map(|(node, _)| node).collect();
    for node in reported.difference(&skewed) {
        tracing::info!(
            node = name(*node),
            "a node's clock agrees with the other nodes again"
        );
    }
    skewed
}
