//! Delays client access until a new cluster has finished its bootstrap, or an old one has reached the floor.

use std::time::Duration;

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_node_server::core_client::CoreClient;
use tokio::time::{Instant, sleep};

/// How long a node waits for the voters of a new cluster's control group. A node that fails during the bootstrap keeps
/// them from getting into place.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between checks of the bootstrap's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The interval between checks of the feature level. An operator may take hours to raise it.
const FLOOR_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until clients may use this node, which must already have a catalog.
pub(super) async fn finish(calls: &CoreClient) {
    // A cluster that reports itself ready must survive the loss of a zone.
    let (started, lifecycle) = (Instant::now(), &calls.status.lifecycle);
    while lifecycle.is_bootstrapping()
        && started.elapsed() < TIMEOUT
        && calls.cluster.catalog().is_moving_control_voters()
    {
        sleep(POLL_INTERVAL).await;
    }
    lifecycle.end_bootstrap();

    await_floor(calls).await;
}

async fn await_floor(calls: &CoreClient) {
    let (floor, level) = (&calls.status.floor, || calls.cluster.catalog().level);
    floor.set_waiting(level() < FeatureLevel::FLOOR);
    if let Some((problem, advice)) = floor.problem() {
        tracing::warn!(level = level().0, "{problem}. {advice}");
    }

    while level() < FeatureLevel::FLOOR {
        sleep(FLOOR_POLL_INTERVAL).await;
    }
    floor.set_waiting(false);
}
