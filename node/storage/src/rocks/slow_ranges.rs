//! Finds the key ranges in which scans step over many deleted records.
//!
//! A deletion stays in the store until a compaction takes it to the bottom level. A range is compacted once
//! scans have wasted as much time in it as that takes, which at most doubles the cost in the worst case.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::options::KIND_AND_SHARD_BYTES;

/// A scan that skips fewer deletions takes well below a millisecond, and is not recorded.
pub(super) const SKIPS_MIN: u64 = 256;

/// The bytes that a compaction processes in the time in which a scan skips a deletion and its record.
const BYTES_PER_SKIP: u64 = 64;

/// The maximum number of ranges. They are all forgotten when there are more, as most belong to erased shards.
const RANGES_MAX: usize = 4_096;

/// Counts the deletions that iterators on this thread skip. A scan inside another ends the outer count.
pub(super) struct SkipCounter {
    context: PerfContext,
    before: u64,
}

impl SkipCounter {
    pub(super) fn start() -> Self {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let context = PerfContext::default();
        Self {
            before: context.metric(PerfMetric::InternalDeleteSkippedCount),
            context,
        }
    }

    pub(super) fn stop(self) -> u64 {
        set_perf_stats(PerfStatsLevel::Disable);
        self.context.metric(PerfMetric::InternalDeleteSkippedCount) - self.before
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlowRange {
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
    skips: u64,
}

/// One range for each record kind and shard.
#[derive(Debug, Default)]
pub(super) struct SlowRanges(Mutex<BTreeMap<Vec<u8>, SlowRange>>);

impl SlowRanges {
    pub(super) fn record(&self, from: &[u8], to: &[u8], skips: u64) {
        let mut ranges = self.0.lock();
        if ranges.len() >= RANGES_MAX {
            ranges.clear();
        }

        let prefix = from.get(..KIND_AND_SHARD_BYTES).unwrap_or(from);
        let range = ranges.entry(prefix.to_vec()).or_insert_with(|| SlowRange {
            from: from.to_vec(),
            to: to.to_vec(),
            skips: 0,
        });
        range.from = from.min(&range.from).to_vec();
        range.to = to.max(&range.to).to_vec();
        range.skips += skips;
    }

    /// Removes and returns the range with the most skips, if they have cost as much as rewriting `cost_bytes`.
    pub(super) fn take_due(&self, cost_bytes: impl FnOnce(&SlowRange) -> u64) -> Option<SlowRange> {
        let mut ranges = self.0.lock();
        let (prefix, worst) = ranges.iter().max_by_key(|(_, range)| range.skips)?;
        let prefix = (worst.skips.saturating_mul(BYTES_PER_SKIP) >= cost_bytes(worst))
            .then(|| prefix.clone())?;
        ranges.remove(&prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_due_only_once_scans_have_paid_for_its_compaction() {
        let ranges = SlowRanges::default();
        let take = || {
            ranges
                .take_due(|_| 1_000 * BYTES_PER_SKIP)
                .map(|range| (range.from, range.to))
        };

        ranges.record(b"shard-1c", b"shard-1d", 600);
        ranges.record(b"shard-2a", b"shard-2z", 600);
        assert_eq!(take(), None);

        ranges.record(b"shard-1a", b"shard-1b", 600);
        assert_eq!(take(), Some((b"shard-1a".to_vec(), b"shard-1d".to_vec())));
        assert_eq!(take(), None);
    }
}
