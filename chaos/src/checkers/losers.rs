//! Checks that an LWW loser is kept for the configured retention period, measured from the time at
//! which it became a loser.
//!
//! The checker has only a lower bound for that time: a version cannot become a loser before an
//! operator requests last-writer-wins. It also does not know which of the operator's requests took
//! effect, so a removal passes if any one of them allows it.

use bytes::Bytes;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::time::clocks::APART_MS;

use crate::sim::violation::{Checked, Violation};

/// How early a loser may be removed. This allows for the skew between correct clocks and for the
/// latency of a message.
const EARLY_MS_MAX: u64 = 1_500;

/// The part of [`EARLY_MS_MAX`] that allows for clock skew.
const CORRECT_CLOCKS_SPREAD_MS: u64 = 1_000;

/// Records each request for last-writer-wins as its time and its retention period for losers, both
/// in milliseconds, and detects early removals.
#[derive(Debug, Default)]
pub(super) struct Losers {
    asked: Vec<(u64, u64)>,
}

impl Losers {
    /// Records a requested change of the conflict policy.
    ///
    /// Retention is measured on the cluster clock, which is the median of the wall clocks that a
    /// node has recently received. It may therefore shift by as much as those clocks differ, up to
    /// the tolerance within which they count as agreeing.
    pub(super) fn shows(&mut self, now_ms: u64, conflicts: Conflicts, clock_spread_ms: u64) {
        if let Conflicts::Newest { keep_ms } = conflicts {
            let shift_ms = clock_spread_ms
                .min(APART_MS)
                .saturating_sub(CORRECT_CLOCKS_SPREAD_MS);
            self.asked.push((now_ms, keep_ms.saturating_sub(shift_ms)));
        }
    }

    /// Checks that an LWW loser, which was removed from `key` without a client request, was kept
    /// long enough.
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
