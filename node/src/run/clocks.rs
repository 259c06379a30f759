//! Recomputes the cluster clock several times per second, and logs the nodes whose clocks are
//! skewed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::ids::NodeId;
use tokio::time::{MissedTickBehavior, interval};

use crate::shared::Shared;
use crate::task::AbortOnDrop;

/// The polling interval. It is short so that a step of the system clock is detected quickly.
const EVERY: Duration = Duration::from_millis(100);

/// Starts the polling task, which runs until the returned handle is dropped.
pub(super) fn watch(shared: &Arc<Shared>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(look(Arc::clone(shared))))
}

async fn look(shared: Arc<Shared>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut told = BTreeSet::new();
    loop {
        ticks.tick().await;
        shared.clock.look();
        told = tell(&shared, &told);
    }
}

/// Logs the nodes whose clocks became skewed or recovered since `reported`, and returns the nodes
/// that are skewed now.
fn tell(shared: &Shared, told: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let apart = shared.clock.apart();
    let name = |node| shared.served_by_node(node).map(|known| known.node);
    for (node, ahead_ms) in apart.iter().filter(|(node, _)| !told.contains(node)) {
        tracing::warn!(
            node = name(*node),
            ahead_ms,
            "a node's clock differs from the clocks of the other nodes; check its time synchronization"
        );
    }
    let apart: BTreeSet<NodeId> = apart.into_iter().map(|(node, _)| node).collect();
    for node in told.difference(&apart) {
        tracing::info!(
            node = name(*node),
            "a node's clock agrees with the other nodes again"
        );
    }
    apart
}
