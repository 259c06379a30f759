//! An in-memory index from an op id (a write's idempotency key) to the log entry that recorded it.
//!
//! Op id records are stored per log entry, in arrival order, which adds almost no cost to a write.
//! This index finds the entry that contains a given op id. Almost every write has a new op id, and
//! the index establishes that by reading one CPU cache line per segment.
//!
//! Each segment holds the op ids of consecutive log entries. Op ids are evicted in log order, and a
//! segment is dropped once its last entry is evicted. A segment has a blocked Bloom filter, in
//! which all bits of an op id are in one cache line (Putze, Sanders, Singler: Cache-, Hash- and
//! Space-Efficient Bloom Filters, 2007). It also lists a 16-bit fingerprint and the log entry of
//! each op id, in order. The fingerprints are searched only for op ids that pass the filter: every
//! retry, and two in a thousand new op ids.
//!
//! The index can return false positives, so the caller must read the stored op ids of each entry
//! returned.
//!
//! Invariant: the index returns the entry of every retained op id. Op ids are inserted when their
//! entry is applied, and by [`OpIdIndex::load`].

use std::collections::VecDeque;
use std::ops::ControlFlow;

use meridian_storage::Read;

use crate::error::Error;
use crate::store::keys::{LogEntryOpsKey, ShardPrefix};
use crate::store::meta::ShardMeta;

/// The capacity of the first segment, in op ids. Each further segment has four times the capacity
/// of the previous one.
const FIRST_SEGMENT_IDS: usize = 1 << 10;
/// The maximum capacity of a segment, in op ids, each of which takes 8 bytes.
///
/// A segment is dropped as a whole, so this bounds the number of evicted op ids that a shard keeps
/// in memory. A smaller value would give more segments, and every write checks all of them: the
/// million op ids of a busy shard would need 16 segments of 2^16.
const SEGMENT_IDS_MAX: usize = 1 << 18;
/// The number of op ids that one Bloom filter block is sized for.
const IDS_PER_BLOCK: usize = 32;
/// The number of bits that an op id sets in its Bloom filter block.
const BITS_PER_ID: u32 = 6;

/// One block of a Bloom filter, the size of a CPU cache line.
type FilterBlock = [u64; 8];

/// Maps an op id (a write's idempotency key) to the log entries that may have recorded it.
#[derive(Clone, Debug, Default)]
pub(super) struct OpIdIndex {
    segments: VecDeque<OpIdSegment>,
    /// The largest timestamp of all op ids that were inserted.
    pub(super) stamp_ms_max: u64,
    /// The total size of the stored records of the retained op ids.
    stored_bytes: usize,
}

/// One segment of the index: the op ids (idempotency keys) of a run of consecutive log entries,
/// with a Bloom filter over them.
///
/// Invariant: `fingerprints` and `offsets` describe the same op ids, in log order.
#[derive(Clone, Debug)]
struct OpIdSegment {
    first_index: u64,
    last_index: u64,
    blocks: Vec<FilterBlock>,
    fingerprints: Vec<u16>,
    /// The log index of each op id's entry, relative to `first_index`.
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
        let fits = |segment: &OpIdSegment| {
            segment.id_count() < segment.capacity() && segment.offset_of(index).is_some()
        };
        if !self.segments.back().is_some_and(fits) {
            let capacity = self.segments.back().map_or(FIRST_SEGMENT_IDS, |segment| {
                segment.capacity().saturating_mul(4)
            });
            self.segments.push_back(OpIdSegment::with_capacity(
                capacity.min(SEGMENT_IDS_MAX),
                index,
            ));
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
        let fingerprint = hash.fingerprint;
        let segments = self.segments.iter().rev();
        segments
            .filter(move |segment| segment.may_contain(&hash))
            .flat_map(move |segment| segment.candidates(fingerprint))
    }
}

impl OpIdSegment {
    fn with_capacity(capacity: usize, first_index: u64) -> Self {
        Self {
            first_index,
            last_index: first_index,
            blocks: vec![[0; 8]; capacity.div_ceil(IDS_PER_BLOCK)],
            fingerprints: Vec::new(),
            offsets: Vec::new(),
        }
    }

    fn id_count(&self) -> usize {
        self.fingerprints.len()
    }

    fn capacity(&self) -> usize {
        self.blocks.len().saturating_mul(IDS_PER_BLOCK)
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
        self.last_index = index;
        let bits = OpIdHash::new(id);
        let block_index = self.block_index(&bits);
        if let Some(block) = self.blocks.get_mut(block_index) {
            for (word, bits) in block.iter_mut().zip(bits.mask) {
                *word |= bits;
            }
        }
        self.fingerprints.push(bits.fingerprint);
        self.offsets.push(offset);
    }

    fn may_contain(&self, bits: &OpIdHash) -> bool {
        let block = self.blocks.get(self.block_index(bits));
        block.is_some_and(|block| {
            let mut words = block.iter().zip(bits.mask);
            words.all(|(word, bits)| word & bits == bits)
        })
    }

    fn candidates(&self, fingerprint: u16) -> impl Iterator<Item = u64> + '_ {
        let pairs = self.fingerprints.iter().zip(&self.offsets);
        pairs
            .filter(move |(stored, _)| **stored == fingerprint)
            .map(|(_, offset)| self.first_index.saturating_add(u64::from(*offset)))
    }

    fn block_index(&self, id_hash: &OpIdHash) -> usize {
        let blocks = u128::try_from(self.blocks.len()).unwrap_or(0);
        usize::try_from(u128::from(id_hash.hash).saturating_mul(blocks) >> 64).unwrap_or(0)
    }
}

/// The hash values that represent an op id in the index.
struct OpIdHash {
    /// The hash whose upper bits select the op id's Bloom filter block.
    hash: u64,
    /// The bits that the op id sets in its Bloom filter block.
    mask: FilterBlock,
    fingerprint: u16,
}

impl OpIdHash {
    fn new(id: u128) -> Self {
        let [high, low] =
            [id >> 64, id & u128::from(u64::MAX)].map(|half| u64::try_from(half).unwrap_or(0));
        let hash = mix(mix(high) ^ low);
        let mut mask = [0; 8];
        let mut bits = mix(hash);
        let [.., upper, lower] = mix(bits).to_be_bytes();
        for _ in 0..BITS_PER_ID {
            if let Some(word) = mask.get_mut(usize::try_from(bits & 7).unwrap_or(0)) {
                *word |= 1 << ((bits >> 3) & 63);
            }
            bits >>= 9;
        }
        Self {
            hash,
            mask,
            fingerprint: u16::from_be_bytes([upper, lower]),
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
        let index = build_index(0..200_000);
        let sample = || ids(0..200_000).step_by(997);
        assert!(sample().all(|pair| has_candidate(&index, pair)));
        let false_positives: usize = ids(200_000..300_000)
            .map(|(_, id)| index.candidates(id).count())
            .sum();
        assert!(
            false_positives < 600,
            "{false_positives} entries would be read for nothing"
        );
        let passed = ids(200_000..300_000);
        let passes = |id| {
            let bits = OpIdHash::new(id);
            index
                .segments
                .iter()
                .any(|segment| segment.may_contain(&bits))
        };
        let passed = passed.filter(|(_, id)| passes(*id));
        let (passed, segments) = (passed.count(), index.segments.len());
        assert!(passed < 1_500, "{passed} of 100,000 pass {segments} parts");
    }

    #[test]
    fn segment_is_dropped_only_when_its_last_entry_is_evicted() {
        let mut index = build_index(0..5_000);
        index.evict_before(1_023);
        assert!(
            ids(1_023..5_000)
                .step_by(7)
                .all(|pair| has_candidate(&index, pair))
        );
        assert_eq!(index.segments.len(), 2);
        index.evict_before(1_024);
        assert_eq!(index.segments.len(), 1);
        assert!(
            ids(1_024..5_000)
                .step_by(7)
                .all(|pair| has_candidate(&index, pair))
        );
        index.evict_before(5_000);
        assert!(index.segments.is_empty());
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
