//! The measured age of the cuts that a mirror zone has served most recently (protocol rule 29).
//!
//! The *freshness* of a cut is a time on the local monotonic clock such that the cut contains every
//! write that was acknowledged before it.
//!
//! The cores of a node share the stored pointer, but each polls for the age separately. A core's
//! newest measurement may therefore be for the cut before or after the one in the pointer. The
//! freshness of an earlier cut also holds for a later one, because the coordinator accepts no cut
//! that may be less fresh than the current one.

use std::collections::BTreeMap;

/// The number of cuts whose freshness is kept: the one in the stored pointer, and those that the
/// coordinator may have switched to before this node stored its pointer.
const CUTS_MAX: usize = 4;

/// The freshness of the most recent cuts, by the timestamp of the cut.
#[derive(Default)]
pub(super) struct CutFreshness(BTreeMap<u64, u64>);

impl CutFreshness {
    /// Records a measurement. Each is a valid bound, so the best one for a cut is kept.
    pub(super) fn record(&mut self, cut_ms: u64, fresh_ns: u64) {
        let known_ns = self.0.entry(cut_ms).or_default();
        *known_ns = fresh_ns.max(*known_ns);
        if self.0.len() > CUTS_MAX {
            self.0.pop_first();
        }
    }

    /// Returns the freshness of the cut with the timestamp `cut_ms`, or `None` if neither it nor an
    /// earlier cut has been measured.
    pub(super) fn of(&self, cut_ms: u64) -> Option<u64> {
        let (_, fresh_ns) = self.0.range(..=cut_ms).next_back()?;
        Some(*fresh_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_without_a_measurement_gets_the_bound_of_the_previous_cut() {
        let mut freshness = CutFreshness::default();
        freshness.record(10, 100);
        freshness.record(30, 300);
        freshness.record(30, 290);
        assert_eq!(freshness.of(20), Some(100));
        assert_eq!(freshness.of(30), Some(300));
    }

    #[test]
    fn measurement_of_a_later_cut_is_no_bound() {
        let mut freshness = CutFreshness::default();
        freshness.record(30, 300);
        assert_eq!(freshness.of(20), None);
    }
}
