//! Checks that a version that loses a last-writer-wins conflict (an LWW loser) is kept for the
//! configured retention period, measured from the time at which it lost.
//!
//! The checker has only a lower bound for that time: a version cannot become a loser before an
//! operator requests last-writer-wins. It also does not know which of the operator's requests took
//! effect, so a removal passes if any one of them allows it.

use bytes::Bytes;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::time::cluster_clock::CLOCK_SKEW_MS_MAX;

use crate::violation::{CheckerResult, Violation};

/// How long before the end of its retention period the losing version of a last-writer-wins
/// conflict may be removed. This allows for the skew between correct clocks and for the latency of
/// a message.
const EARLY_MS_MAX: u64 = 1_500;

/// The part of [`EARLY_MS_MAX`] that allows for clock skew.
const CORRECT_CLOCKS_SPREAD_MS: u64 = 1_000;

/// Detects when the losing version of a last-writer-wins conflict is removed too early. Stores the
/// time and the retention period, both in milliseconds, of each request to enable last-writer-wins.
#[derive(Debug, Default)]
pub(super) struct LwwLoserChecker {
    requests: Vec<(u64, u64)>,
}

impl LwwLoserChecker {
    /// Records a requested change of the conflict policy, which sets how long last-writer-wins
    /// retains losing versions.
    ///
    /// Retention is measured on the cluster clock, which is the median of the wall clocks that a
    /// node has recently received. It may therefore shift by as much as those clocks differ, up to
    /// the tolerance within which they count as agreeing.
    pub(super) fn record_policy(
        &mut self,
        now_ms: u64,
        conflicts: ConflictPolicy,
        clock_spread_ms: u64,
    ) {
        if let ConflictPolicy::Newest { keep_ms } = conflicts {
            let shift_ms = clock_spread_ms
                .min(CLOCK_SKEW_MS_MAX)
                .saturating_sub(CORRECT_CLOCKS_SPREAD_MS);
            self.requests
                .push((now_ms, keep_ms.saturating_sub(shift_ms)));
        }
    }

    /// Checks that the losing version of a last-writer-wins conflict, which the store has just
    /// removed from `key`, was kept for its retention period.
    pub(super) fn check_removal(&self, now: u64, now_ms: u64, key: &Bytes) -> CheckerResult {
        let has_elapsed =
            |(since_ms, keep_ms): &(u64, u64)| since_ms + keep_ms <= now_ms + EARLY_MS_MAX;
        if self.requests.is_empty() || self.requests.iter().any(has_elapsed) {
            return Ok(());
        }
        let message = format!(
            "key {key:?}: the losing value of a last-writer-wins conflict was removed before its retention period ended: {:?}",
            self.requests
        );
        Err(Violation::new("losers", now, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_removal_is_detected_regardless_of_the_age_of_the_version() {
        let key = Bytes::from_static(b"k");
        let mut losers = LwwLoserChecker::default();
        let can_remove_at =
            |losers: &LwwLoserChecker, now_ms| losers.check_removal(0, now_ms, &key).is_ok();
        losers.record_policy(100_000, ConflictPolicy::Newest { keep_ms: 60_000 }, 600);
        assert!(!can_remove_at(&losers, 101_000) && can_remove_at(&losers, 160_000));
        losers.record_policy(110_000, ConflictPolicy::Newest { keep_ms: 500 }, 600);
        assert!(can_remove_at(&losers, 111_000));
    }

    #[test]
    fn allowance_for_skew_is_limited_to_the_cluster_clock_tolerance() {
        let mut losers = LwwLoserChecker::default();
        losers.record_policy(100_000, ConflictPolicy::Newest { keep_ms: 60_000 }, 40_000);
        let can_remove_at = |now_ms| losers.check_removal(0, now_ms, &"k".into()).is_ok();
        assert!(!can_remove_at(154_000) && can_remove_at(155_000));
    }
}
