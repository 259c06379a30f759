//! A cluster is founded at the first feature level, and rises a moment later. In between it would refuse all that is newer, and ask for an
//! upgrade to be finished: so to its clients a founder is no member until then.

use std::time::Duration;

use meridian_core::catalog::level::{Announcement, Level};
use tokio::time::{Instant, sleep};

use crate::calls::Calls;

/// How long the rise is waited for: a node that dies just then keeps it from the others, which serve without.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How often is looked.
const POLL: Duration = Duration::from_millis(5);

/// Of a node that has a catalog: lets clients in, once the cluster has risen or is not about to, and its control voters are in place.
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

/// Whether the raise is imminent, for a node that started with an empty store or in an unfinished bootstrap.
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
