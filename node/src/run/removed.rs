//! Stops serving clients once peers report that this node was removed from the cluster, which they
//! do when they reject its links.
//!
//! The report counts only while no peer accepts a link, because a misconfigured address may lead to
//! another cluster.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::clearance::Denial;
use tokio::time::{MissedTickBehavior, interval};

use crate::calls::Calls;
use crate::task::AbortOnDrop;

/// The polling interval. It is shorter than the time after which a starting node serves without
/// having reached a peer.
const EVERY: Duration = Duration::from_millis(500);

/// Starts the polling task, which runs until the returned handle is dropped.
pub(super) fn watch(calls: &Arc<Calls>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(look(Arc::clone(calls))))
}

async fn look(calls: Arc<Calls>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !calls.links.say_removed() {
        ticks.tick().await;
    }
    calls.cores.deny(Denial::Removed);
}
