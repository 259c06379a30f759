//! A few write times of a sequence whose entries have been discarded.
//!
//! The replication lag is the age of the oldest write that a zone is missing, even if the outbox or
//! the Raft log no longer has that write.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::WRITE_TIME_SAMPLES_MAX;

/// The wall-clock times of some positions in a sequence whose times never decrease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteTimes(BTreeMap<u64, u64>);

impl WriteTimes {
    /// Records that the entry at `position` was written at `wall_ms`.
    pub(crate) fn insert(&mut self, position: u64, wall_ms: u64) {
        self.0.insert(position, wall_ms);
    }

    /// Returns a time that is not later than that of `position`, if one is known.
    pub(crate) fn earliest_ms(&self, position: u64) -> Option<u64> {
        self.sample_for(position).map(|(_, wall_ms)| wall_ms)
    }

    /// Drops all but the newest samples and those that give the times of `needed`.
    pub(crate) fn prune(&mut self, needed: impl Iterator<Item = u64>) {
        let newest = self.0.iter().rev().take(WRITE_TIME_SAMPLES_MAX);
        let newest = newest.map(|(position, wall_ms)| (*position, *wall_ms));
        let needed = needed.filter_map(|position| self.sample_for(position));
        self.0 = newest.chain(needed).collect();
    }

    fn sample_for(&self, position: u64) -> Option<(u64, u64)> {
        let (position, wall_ms) = self.0.range(..=position).next_back()?;
        Some((*position, *wall_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_keeps_the_needed_times_and_never_makes_a_write_younger() {
        let mut times = WriteTimes::default();
        for position in (10..10_000).step_by(10) {
            times.insert(position, position);
            times.prune([25].into_iter());
        }

        assert_eq!(times.0.len(), WRITE_TIME_SAMPLES_MAX + 1);
        assert_eq!(times.earliest_ms(25), Some(20));
        assert_eq!(times.earliest_ms(5_000), Some(20));
        assert_eq!(times.earliest_ms(9_985), Some(9_980));
        assert_eq!(times.earliest_ms(19), None);
    }
}
