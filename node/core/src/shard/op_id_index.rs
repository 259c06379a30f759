//! An in-memory index from an op id to the log entry that recorded it.
//!
//! Op id records are stored per log entry, in arrival order, which adds almost no cost to a write.
//! This index finds the entry that contains a given op id. Almost every write has a new op id, and
//! the index establishes that by reading about one CPU cache line per segment.
//!
//! Each segment holds the op ids of consecutive log entries. Op ids are evicted in log order, and a
//! segment is dropped once its last entry is evicted. A segment is a hash table with linear probing,
//! which stores a 16-bit fingerprint and the log entry of each op id.
//!
//! The index can return false positives, so the caller must read the stored op ids of each entry
//! returned.
//!
//! Invariant: the index returns the entry of every retained op id. Op ids are inserted when their
//! entry is applied, and by [`OpIdIndex::load`].

use std::collections::VecDeque;
use std::ops::ControlFlow;

use az::{SaturatingAs, WrappingAs};
use meridian_storage::Read;

use crate::error::Error;
use crate::store::keys::{LogEntryOpsKey, ShardPrefix};
use crate::store::meta::ShardMeta;

/// The minimum capacity of a segment, in op ids.
const SEGMENT_IDS_MIN: usize = 1 << 10;
/// The maximum capacity of a segment, in op ids, each of which takes 8 bytes.
///
/// A segment is dropped as a whole, so this bounds the number of evicted op ids that a shard keeps
/// in memory. A smaller value would give more segments, and every write checks all of them: the
/// million op ids of a busy shard would need 16 segments of 2^16.
const SEGMENT_IDS_MAX: usize = 1 << 18;
/// The fingerprint of an unused slot.
const EMPTY: u16 = 0;

/// Maps an op id to the log entries that may have recorded it.
#[derive(Clone, Debug, Default)]
pub(super) struct OpIdIndex {
    segments: VecDeque<OpIdSegment>,
    /// The largest timestamp of all op ids that were inserted.
    pub(super) stamp_ms_max: u64,
    /// The total size of the stored records of the retained op ids.
    stored_bytes: usize,
}

/// One segment of the index: the op ids of a run of consecutive log entries.
///
/// Invariant: at least a quarter of the slots are unused, so a search passes about eight on average.
#[derive(Clone, Debug)]
struct OpIdSegment {
    first_index: u64,
    last_index: u64,
    id_count: usize,
    /// The fingerprint in each slot. The search for a new op id reads nothing else.
    fingerprints: Vec<u16>,
    /// The log index in each slot, relative to `first_index`.
    offsets: Vec<u32>,
}

impl OpIdIndex {
    /// Builds the index from the op ids that the shard has stored for each log entry.
    pub(super) fn load(
        read: &dyn Read,
        prefix: ShardPrefix,
        meta: &ShardMeta,
    ) -> Result<Self, Error> {
        let mut loaded = Self::default();
        if meta.op_count == 0 {
            return Ok(loaded);
        }
        let (from, to) = LogEntryOpsKey::range(prefix, meta.op_first_index, meta.applied);
        let mut outcome = Ok(());
        read.scan(
            &from,
            &to,
            &mut |store_key, record| match LogEntryOpsKey::parse_record(store_key, record) {
                Ok((header, order)) => {
                    loaded.stamp_ms_max = loaded.stamp_ms_max.max(order.stamp_ms_max);
                    loaded.resize_record(0, record.len());
                    for (id, _) in order.operations {
                        loaded.insert(header.index, id);
                    }
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    outcome = Err(error);
                    ControlFlow::Break(())
                }
            },
        )?;
        outcome.map(|()| loaded)
    }

    /// Returns the total size of the stored records of the retained op ids.
    pub(super) const fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// Records that the stored record of a log entry's op ids has changed its size. An absent record
    /// has the size 0.
    pub(super) const fn resize_record(&mut self, old_bytes: usize, new_bytes: usize) {
        let others = self.stored_bytes.saturating_sub(old_bytes);
        self.stored_bytes = others.saturating_add(new_bytes);
    }

    /// Inserts an op id that the entry at `index` recorded. `index` must not be less than in
    /// earlier calls.
    pub(super) fn insert(&mut self, index: u64, id: u128) {
        let fits = |segment: &OpIdSegment| segment.has_room() && segment.offset_of(index).is_some();
        if !self.segments.back().is_some_and(fits) {
            let retained: usize = self.segments.iter().map(|segment| segment.id_count).sum();
            let capacity = retained.clamp(SEGMENT_IDS_MIN, SEGMENT_IDS_MAX);
            self.segments
                .push_back(OpIdSegment::with_capacity(capacity, index));
        }

        if let Some(segment) = self.segments.back_mut() {
            segment.insert(index, id);
        }
    }

    /// Drops the segments that contain only entries before `first_index`, which have been evicted.
    pub(super) fn evict_before(&mut self, first_index: u64) {
        while self
            .segments
            .front()
            .is_some_and(|segment| segment.last_index < first_index)
        {
            self.segments.pop_front();
        }
    }

    /// Returns the log indexes of the entries that may have recorded `id`, newest segment first.
    /// Some of them may already be evicted.
    pub(super) fn candidates(&self, id: u128) -> impl Iterator<Item = u64> + '_ {
        let hash = OpIdHash::new(id);
        let segments = self.segments.iter().rev();
        segments.flat_map(move |segment| segment.candidates(hash))
    }
}

impl OpIdSegment {
    fn with_capacity(capacity: usize, first_index: u64) -> Self {
        let slots = (capacity * 4).div_ceil(3);
        Self {
            first_index,
            last_index: first_index,
            id_count: 0,
            fingerprints: vec![EMPTY; slots],
            offsets: vec![0; slots],
        }
    }

    fn has_room(&self) -> bool {
        self.id_count < self.fingerprints.len() * 3 / 4
    }

    /// Returns `index` relative to the start of this segment, or `None` if the offset does not fit
    /// in a `u32`.
    fn offset_of(&self, index: u64) -> Option<u32> {
        u32::try_from(index.checked_sub(self.first_index)?).ok()
    }

    fn insert(&mut self, index: u64, id: u128) {
        assert!(index >= self.last_index, "log indexes must increase");
        let Some(offset) = self.offset_of(index) else {
            return;
        };

        let hash = OpIdHash::new(id);
        let slot =
            (self.first_slot(hash) + self.used_slots(hash).count()) % self.fingerprints.len();
        if let Some(stored) = self
            .fingerprints
            .get_mut(slot)
            .zip(self.offsets.get_mut(slot))
        {
            (*stored.0, *stored.1) = (hash.fingerprint, offset);
        }
        self.last_index = index;
        self.id_count += 1;
    }

    /// Returns the entries of an op id in log order, among false positives.
    fn candidates(&self, hash: OpIdHash) -> impl Iterator<Item = u64> + '_ {
        self.used_slots(hash)
            .filter(move |(_, stored)| *stored == hash.fingerprint)
            .filter_map(|(slot, _)| self.offsets.get(slot))
            .map(|offset| self.first_index.saturating_add(u64::from(*offset)))
    }

    /// Returns the slots that may hold an op id, with their fingerprints.
    fn used_slots(&self, hash: OpIdHash) -> impl Iterator<Item = (usize, u16)> + '_ {
        let first = self.first_slot(hash);
        (first..self.fingerprints.len())
            .chain(0..first)
            .map_while(|slot| {
                let stored = *self.fingerprints.get(slot)?;
                (stored != EMPTY).then_some((slot, stored))
            })
    }

    fn first_slot(&self, hash: OpIdHash) -> usize {
        let slots = self.fingerprints.len().saturating_as::<u64>();
        ((u64::from(hash.position) * slots) >> 32).saturating_as()
    }
}

/// The hash values that represent an op id in the index.
#[derive(Clone, Copy)]
struct OpIdHash {
    /// Where a search starts, as a fraction of the slots.
    position: u32,
    fingerprint: u16,
}

impl OpIdHash {
    fn new(id: u128) -> Self {
        let hash = mix(mix((id >> 64).wrapping_as()) ^ id.wrapping_as::<u64>());
        Self {
            position: (hash >> 32).wrapping_as(),
            fingerprint: hash.wrapping_as::<u16>().max(EMPTY + 1),
        }
    }
}

/// Hashes a word with the splitmix64 finalizer (Steele, Lea, Flood 2014). The function is fixed so
/// that simulations are reproducible.
const fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(range: std::ops::Range<u64>) -> impl Iterator<Item = (u64, u128)> {
        range.map(|n| (n, u128::from(mix(n)) << 64 | u128::from(mix(n ^ 0x5555))))
    }

    fn build_index(range: std::ops::Range<u64>) -> OpIdIndex {
        let mut index = OpIdIndex::default();
        for (entry, id) in ids(range) {
            index.insert(entry, id);
        }
        index
    }

    fn has_candidate(index: &OpIdIndex, (entry, id): (u64, u128)) -> bool {
        index.candidates(id).any(|candidate| candidate == entry)
    }

    #[test]
    fn inserted_op_ids_are_found_with_few_false_positives() {
        let index = build_index(0..600_000);
        assert!(
            ids(0..600_000)
                .step_by(7)
                .all(|pair| has_candidate(&index, pair))
        );

        let false_positives: usize = ids(600_000..700_000)
            .map(|(_, id)| index.candidates(id).count())
            .sum();
        assert!(
            false_positives < 200,
            "{false_positives} entries would be read for nothing"
        );
    }

    #[test]
    fn colliding_op_ids_wrap_around_a_full_segment_in_log_order() {
        for id in 0..10 {
            let mut index = OpIdIndex::default();
            (0..1_024).for_each(|entry| index.insert(entry, id));
            assert!(index.candidates(id).eq(0..1_024));
        }
    }

    #[test]
    fn segment_is_dropped_only_when_its_last_entry_is_evicted() {
        let mut index = build_index(0..2_000);
        for (first, segments) in [(1_023, 2), (1_024, 1), (2_000, 0)] {
            index.evict_before(first);
            assert_eq!(index.segments.len(), segments);
            assert!(ids(first..2_000).all(|pair| has_candidate(&index, pair)));
        }
    }

    #[test]
    fn memory_follows_the_retained_op_ids() {
        let mut index = OpIdIndex::default();
        for (entry, id) in ids(0..100_000) {
            index.insert(entry, id);
            index.evict_before(entry.saturating_sub(2_000));
        }
        let slots: usize = index
            .segments
            .iter()
            .map(|segment| segment.offsets.len())
            .sum();
        assert!(slots < 12_000, "{slots}");
    }

    #[test]
    fn op_id_inserted_at_two_distant_indexes_is_found_in_both_segments() {
        let mut index = OpIdIndex::default();
        let far = 7 + (1 << 40);
        for entry in [7, far] {
            index.insert(entry, 1);
        }
        assert_eq!(index.candidates(1).collect::<Vec<_>>(), [far, 7]);
    }

    #[test]
    fn empty_index_has_no_candidates() {
        assert_eq!(OpIdIndex::default().candidates(0).count(), 0);
    }
}
