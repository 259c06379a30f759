//! Delays client access until the bootstrap of a new cluster has finished.
//!
//! A cluster bootstraps at the first feature level and raises the level shortly afterwards. In
//! between, it would reject all newer features with an error about an unfinished upgrade. An
//! initial member therefore does not present itself to clients as a member until the level has been
//! raised.

use std::time::Duration;

use meridian_core::catalog::level::{Announcement, Level};
use tokio::time::{Instant, sleep};

use crate::calls::Calls;

/// How long to wait for the feature level to be raised. A node that fails during the bootstrap
/// blocks the raise, and the other nodes then serve at the first level.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between checks of the bootstrap's progress.
const POLL: Duration = Duration::from_millis(5);

/// Admits clients once the feature level has been raised or no raise is imminent, and the voters of
/// the control group are in place. The node must already have a catalog.
pub(super) async fn finish(calls: &Calls) {
    let (shared, began) = (&calls.shared, Instant::now());
    let rises = || {
        let others = calls.links.announced.all();
        is_about_to_rise(shared.catalog().level, shared.announcement, &others)
    };
    // A cluster that reports itself ready must survive the loss of a zone.
    let is_unfinished = || rises() || shared.catalog().is_moving_control_voters();
    while shared.is_founding() && began.elapsed() < TIMEOUT && is_unfinished() {
        sleep(POLL).await;
    }
    shared.end_founding();
}

/// Returns whether the feature level is about to be raised, for a node that started with an empty
/// store or during an unfinished bootstrap.
fn is_about_to_rise(level: Level, own: Announcement, others: &[Announcement]) -> bool {
    let agrees = |said: &Announcement| said.level >= own.level && !said.by_hand;
    level == Level::FIRST && agrees(&own) && others.iter().all(agrees)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Announcement = Announcement {
        level: Level::NEWEST,
        by_hand: false,
    };

    #[test]
    fn founders_that_are_all_new_wait_until_they_have_risen() {
        assert!(is_about_to_rise(Level::FIRST, NEW, &[]));
        assert!(is_about_to_rise(Level::FIRST, NEW, &[NEW, NEW]));
        assert!(!is_about_to_rise(Level::NEWEST, NEW, &[NEW, NEW]));
    }

    #[test]
    fn nobody_waits_for_an_older_node_or_for_an_operator() {
        let level = Level::COUNTS;
        let old = Announcement { level, ..NEW };
        let by_hand = Announcement {
            by_hand: true,
            ..NEW
        };
        assert!(!is_about_to_rise(Level::FIRST, NEW, &[NEW, old]));
        assert!(!is_about_to_rise(Level::FIRST, NEW, &[by_hand, NEW]));
        assert!(!is_about_to_rise(Level::FIRST, by_hand, &[NEW]));
    }

    #[test]
    fn a_new_disk_in_a_cluster_that_is_being_upgraded_does_not_wait() {
        assert!(!is_about_to_rise(Level::COUNTS, NEW, &[NEW, NEW]));
    }
}
