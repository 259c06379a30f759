//! Delays client access until the bootstrap of a new cluster has finished.
//!
//! A new cluster starts at the lowest feature level, and raises the level shortly afterwards. In
//! between, it would reject all newer features with an error about an unfinished upgrade. An
//! initial member therefore does not present itself to clients as a member until the level has been
//! raised.

use std::time::Duration;

use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_node_server::core_client::CoreClient;
use tokio::time::{Instant, sleep};

/// How long a node waits for a new cluster to raise its feature level. A node that fails during the
/// bootstrap blocks the raise, and the other nodes then serve at the lowest level.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between checks of the bootstrap's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits for a new cluster to finish its bootstrap, for at most `TIMEOUT`, and then admits clients.
///
/// The bootstrap has finished when no raise of the feature level is imminent, and the Raft group
/// that stores the cluster metadata has all its voters in place. The node must already have
/// received that metadata.
pub(super) async fn finish(calls: &CoreClient) {
    let started = Instant::now();
    let is_raising = || {
        let others = calls.links.peer_versions.all();
        is_raise_imminent(
            calls.cluster.catalog().level,
            calls.cluster.local.announcement,
            &others,
        )
    };
    // A cluster that reports itself ready must survive the loss of a zone.
    let is_unfinished = || is_raising() || calls.cluster.catalog().is_moving_control_voters();
    while calls.status.lifecycle.is_bootstrapping()
        && started.elapsed() < TIMEOUT
        && is_unfinished()
    {
        sleep(POLL_INTERVAL).await;
    }
    calls.status.lifecycle.end_bootstrap();
}

/// Returns whether a new cluster is about to raise its feature level from the initial one. Applies
/// to a node that started with an empty store or during an unfinished bootstrap.
fn is_raise_imminent(
    level: FeatureLevel,
    own: VersionAnnouncement,
    others: &[VersionAnnouncement],
) -> bool {
    let allows_raise =
        |announced: &VersionAnnouncement| announced.level >= own.level && !announced.manual_upgrade;
    level == FeatureLevel::FIRST && allows_raise(&own) && others.iter().all(allows_raise)
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::grant_policy::GrantPolicy;

    use super::*;

    const NEW: VersionAnnouncement = VersionAnnouncement {
        level: FeatureLevel::NEWEST,
        manual_upgrade: false,
        grants: GrantPolicy::ByCertificate,
    };

    #[test]
    fn initial_members_on_the_newest_release_wait_for_the_raise() {
        assert!(is_raise_imminent(FeatureLevel::FIRST, NEW, &[]));
        assert!(is_raise_imminent(FeatureLevel::FIRST, NEW, &[NEW, NEW]));
        assert!(!is_raise_imminent(FeatureLevel::NEWEST, NEW, &[NEW, NEW]));
    }

    #[test]
    fn no_wait_if_a_node_is_older_or_the_raise_is_manual() {
        let level = FeatureLevel::COUNTERS;
        let old = VersionAnnouncement { level, ..NEW };
        let manual = VersionAnnouncement {
            manual_upgrade: true,
            ..NEW
        };
        assert!(!is_raise_imminent(FeatureLevel::FIRST, NEW, &[NEW, old]));
        assert!(!is_raise_imminent(FeatureLevel::FIRST, NEW, &[manual, NEW]));
        assert!(!is_raise_imminent(FeatureLevel::FIRST, manual, &[NEW]));
    }

    #[test]
    fn node_with_a_new_disk_does_not_wait_during_an_upgrade() {
        assert!(!is_raise_imminent(FeatureLevel::COUNTERS, NEW, &[NEW, NEW]));
    }
}
