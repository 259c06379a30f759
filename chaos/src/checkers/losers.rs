//! Where the newest version counts, what has lost is kept for as long as the operator said, from when it lost.
//!
//! When a version lost is known here only from one side: not before an operator asked for the newest. Which of his requests took effect
//! is not known either, so any of them may excuse that a version goes.

use bytes::Bytes;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::time::clocks::APART_MS;

use crate::sim::violation::{Checked, Violation};

/// What clocks that are right differ by, and a message's latency.
const EARLY_MS_MAX: u64 = 1_500;

/// The part of [`EARLY_MS_MAX`] that covers the clocks.
const CORRECT_CLOCKS_SPREAD_MS: u64 = 1_000;

/// When the newest version was asked for, and for how long others are kept then, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Losers {
    asked: Vec<(u64, u64)>,
}

impl Losers {
    /// Records a change of the policy.
    ///
    /// Losers are timed by the agreed clock. That is the median of the wall clocks that a node has recently received, so it may shift by
    /// as much as they differ, up to the tolerance within which they count as agreeing.
    pub(super) fn shows(&mut self, now_ms: u64, conflicts: Conflicts, clock_spread_ms: u64) {
        if let Conflicts::Newest { keep_ms } = conflicts {
            let shift_ms = clock_spread_ms
                .min(APART_MS)
                .saturating_sub(CORRECT_CLOCKS_SPREAD_MS);
            self.asked.push((now_ms, keep_ms.saturating_sub(shift_ms)));
        }
    }

    /// A version went from this key, and no client had asked for that.
    pub(super) fn dropped(&self, now: u64, now_ms: u64, key: &Bytes) -> Checked {
        let may_go = |(asked_ms, keep_ms): &(u64, u64)| asked_ms + keep_ms <= now_ms + EARLY_MS_MAX;
        if self.asked.is_empty() || self.asked.iter().any(may_go) {
            return Ok(());
        }
        let message = format!(
            "key {key:?}: the losing value of a last-writer-wins conflict was removed before its retention period ended: {:?}",
            self.asked
        );
        Err(Violation::new("losers", now, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_that_goes_before_its_time_is_found_however_old_it_is() {
        let key = Bytes::from_static(b"k");
        let mut losers = Losers::default();
        let goes_at = |losers: &Losers, now_ms| losers.dropped(0, now_ms, &key).is_ok();
        losers.shows(100_000, Conflicts::Newest { keep_ms: 60_000 }, 600);
        assert!(!goes_at(&losers, 101_000) && goes_at(&losers, 160_000));
        losers.shows(110_000, Conflicts::Newest { keep_ms: 500 }, 600);
        assert!(goes_at(&losers, 111_000));
    }

    #[test]
    fn skewed_clocks_excuse_no_more_than_the_tolerance_of_the_agreed_clock() {
        let mut losers = Losers::default();
        losers.shows(100_000, Conflicts::Newest { keep_ms: 60_000 }, 40_000);
        let goes_at = |now_ms| losers.dropped(0, now_ms, &"k".into()).is_ok();
        assert!(!goes_at(154_000) && goes_at(155_000));
    }
}
