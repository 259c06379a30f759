//! Stops serving clients once peers report that this node was removed from the cluster, which they
//! do when they reject its connections.
//!
//! The report counts only while no peer accepts a connection, because a misconfigured address may
//! lead to another cluster.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::store_validity::StoreRejection;
use tokio::time::{MissedTickBehavior, interval};

use crate::core_client::CoreClient;
use crate::support::task::AbortOnDrop;

/// The interval between checks whether peers report this node as removed. It is shorter than the
/// time after which a starting node serves clients without having reached a peer.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the task that checks whether this node was removed from the cluster. It runs until the
/// returned handle is dropped.
pub fn spawn(calls: &Arc<CoreClient>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(Arc::clone(calls))))
}

async fn poll(calls: Arc<CoreClient>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !calls.links.is_reported_removed() {
        ticks.tick().await;
    }
    calls.cores.stop_serving(StoreRejection::Removed);
}
