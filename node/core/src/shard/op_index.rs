//! An in-memory index from an op id to the log entry that recorded it.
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
//! The index can return false positives, so the caller must read the order record of each entry
//! returned.
//!
//! Invariant: the index returns the entry of every retained op id. Op ids are inserted when their
//! entry is applied, and by [`OpIndex::load`].

use std::collections::VecDeque;
use std::ops::ControlFlow;

use meridian_storage::Read;

use crate::error::Error;
use crate::store::keys::{OpOrderKey, Place};
use crate::store::meta::ShardMeta;

/// The capacity of the first segment, in op ids. Each further segment has four times the capacity
/// of the previous one.
const FIRST_PART_IDS: usize = 1 << 10;
/// The maximum capacity of a segment, in op ids, each of which takes 8 bytes.
///
/// A segment is dropped as a whole, so this bounds the number of evicted op ids that a shard keeps
/// in memory. A smaller value would give more segments, and every write checks all of them: the
/// million op ids of a busy shard would need 16 segments of 2^16.
const PART_IDS_MAX: usize = 1 << 18;
/// The number of op ids that one filter block is sized for.
const LINE_IDS: usize = 32;
/// The number of bits that an op id sets in its filter block.
const BITS: u32 = 6;

/// One block of a Bloom filter, the size of a CPU cache line.
type Line = [u64; 8];

/// Maps an op id to the log entries that may have recorded it.
#[derive(Clone, Debug, Default)]
pub(super) struct OpIndex {
    parts: VecDeque<Part>,
    /// The largest timestamp of all op ids that were inserted.
    pub(super) stamp_ms_max: u64,
}

/// The op ids of a run of consecutive log entries.
///
/// Invariant: `fingerprints` and `offsets` describe the same op ids, in log order.
#[derive(Clone, Debug)]
struct Part {
    first_index: u64,
    last_index: u64,
    lines: Vec<Line>,
    marks: Vec<u16>,
    /// The log index of each op id's entry, relative to `first_index`.
    entries: Vec<u32>,
}

impl OpIndex {
    /// Builds the index from a shard's stored order records.
    pub(super) fn load(read: &dyn Read, place: Place, meta: &ShardMeta) -> Result<Self, Error> {
        let mut loaded = Self::default();
        if meta.op_count == 0 {
            return Ok(loaded);
        }
        let (from, to) = OpOrderKey::range(place, meta.op_first_index, meta.applied);
        let mut outcome = Ok(());
        read.scan(
            &from,
            &to,
            &mut |stored, record| match OpOrderKey::open_record(stored, record) {
                Ok((header, order)) => {
                    loaded.stamp_ms_max = loaded.stamp_ms_max.max(order.stamp_ms_max);
                    for (id, _) in order.operations {
                        loaded.enter(header.index, id);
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

    /// Inserts an op id that the entry at `index` recorded. `index` must not be less than in
    /// earlier calls.
    pub(super) fn enter(&mut self, index: u64, id: u128) {
        let fits = |part: &Part| part.ids() < part.room() && part.entry(index).is_some();
        if !self.parts.back().is_some_and(fits) {
            let room = self
                .parts
                .back()
                .map_or(FIRST_PART_IDS, |part| part.room().saturating_mul(4));
            self.parts
                .push_back(Part::of_ids(room.min(PART_IDS_MAX), index));
        }
        if let Some(part) = self.parts.back_mut() {
            part.enter(index, id);
        }
    }

    /// Drops the segments that contain only entries before `first_index`, which have been evicted.
    pub(super) fn forget_before(&mut self, first_index: u64) {
        while self
            .parts
            .front()
            .is_some_and(|part| part.last_index < first_index)
        {
            self.parts.pop_front();
        }
    }

    /// Returns the log indexes of the entries that may have recorded `id`, newest segment first.
    /// Some of them may already be evicted.
    pub(super) fn entries(&self, id: u128) -> impl Iterator<Item = u64> + '_ {
        let bits = Bits::of(id);
        let mark = bits.mark;
        let parts = self.parts.iter().rev();
        parts
            .filter(move |part| part.may_hold(&bits))
            .flat_map(move |part| part.entries(mark))
    }
}

impl Part {
    fn of_ids(ids: usize, first_index: u64) -> Self {
        Self {
            first_index,
            last_index: first_index,
            lines: vec![[0; 8]; ids.div_ceil(LINE_IDS)],
            marks: Vec::new(),
            entries: Vec::new(),
        }
    }

    fn ids(&self) -> usize {
        self.marks.len()
    }

    fn room(&self) -> usize {
        self.lines.len().saturating_mul(LINE_IDS)
    }

    /// Returns `index` relative to the start of this segment, or `None` if the offset does not fit
    /// in a `u32`.
    fn entry(&self, index: u64) -> Option<u32> {
        u32::try_from(index.checked_sub(self.first_index)?).ok()
    }

    fn enter(&mut self, index: u64, id: u128) {
        assert!(index >= self.last_index, "log indexes must increase");
        let Some(entry) = self.entry(index) else {
            return;
        };
        self.last_index = index;
        let bits = Bits::of(id);
        let place = self.line_of(&bits);
        if let Some(line) = self.lines.get_mut(place) {
            for (word, bits) in line.iter_mut().zip(bits.mask) {
                *word |= bits;
            }
        }
        self.marks.push(bits.mark);
        self.entries.push(entry);
    }

    fn may_hold(&self, bits: &Bits) -> bool {
        let line = self.lines.get(self.line_of(bits));
        line.is_some_and(|line| {
            let mut words = line.iter().zip(bits.mask);
            words.all(|(word, bits)| word & bits == bits)
        })
    }

    fn entries(&self, mark: u16) -> impl Iterator<Item = u64> + '_ {
        let marked = self.marks.iter().zip(&self.entries);
        marked
            .filter(move |(own, _)| **own == mark)
            .map(|(_, entry)| self.first_index.saturating_add(u64::from(*entry)))
    }

    fn line_of(&self, bits: &Bits) -> usize {
        let lines = u128::try_from(self.lines.len()).unwrap_or(0);
        usize::try_from(u128::from(bits.hash).saturating_mul(lines) >> 64).unwrap_or(0)
    }
}

/// The hash values that represent an op id in the index.
struct Bits {
    /// The hash whose upper bits select the filter block.
    hash: u64,
    /// The bits that the op id sets in its filter block.
    mask: Line,
    mark: u16,
}

impl Bits {
    fn of(id: u128) -> Self {
        let [high, low] =
            [id >> 64, id & u128::from(u64::MAX)].map(|half| u64::try_from(half).unwrap_or(0));
        let hash = mixed(mixed(high) ^ low);
        let mut mask = [0; 8];
        let mut bits = mixed(hash);
        let [.., upper, lower] = mixed(bits).to_be_bytes();
        for _ in 0..BITS {
            if let Some(word) = mask.get_mut(usize::try_from(bits & 7).unwrap_or(0)) {
                *word |= 1 << ((bits >> 3) & 63);
            }
            bits >>= 9;
        }
        Self {
            hash,
            mask,
            mark: u16::from_be_bytes([upper, lower]),
        }
    }
}

/// Hashes a word with the splitmix64 finalizer (Steele, Lea, Flood 2014). The function is fixed so
/// that simulations are reproducible.
const fn mixed(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(range: std::ops::Range<u64>) -> impl Iterator<Item = (u64, u128)> {
        range.map(|n| {
            (
                n,
                u128::from(mixed(n)) << 64 | u128::from(mixed(n ^ 0x5555)),
            )
        })
    }

    fn index_of(range: std::ops::Range<u64>) -> OpIndex {
        let mut index = OpIndex::default();
        for (entry, id) in ids(range) {
            index.enter(entry, id);
        }
        index
    }

    fn names(index: &OpIndex, (entry, id): (u64, u128)) -> bool {
        index.entries(id).any(|named| named == entry)
    }

    #[test]
    fn what_has_entered_is_named_and_little_else() {
        let index = index_of(0..200_000);
        let some = || ids(0..200_000).step_by(997);
        assert!(some().all(|one| names(&index, one)));
        let vain: usize = ids(200_000..300_000)
            .map(|(_, id)| index.entries(id).count())
            .sum();
        assert!(vain < 600, "{vain} entries would be read for nothing");
        let passed = ids(200_000..300_000);
        let passes = |id| {
            let bits = Bits::of(id);
            index.parts.iter().any(|part| part.may_hold(&bits))
        };
        let passed = passed.filter(|(_, id)| passes(*id));
        let (passed, parts) = (passed.count(), index.parts.len());
        assert!(passed < 1_500, "{passed} of 100,000 pass {parts} parts");
    }

    #[test]
    fn a_part_goes_with_its_last_entry_and_not_before() {
        let mut index = index_of(0..5_000);
        index.forget_before(1_023);
        assert!(ids(1_023..5_000).step_by(7).all(|one| names(&index, one)));
        assert_eq!(index.parts.len(), 2);
        index.forget_before(1_024);
        assert_eq!(index.parts.len(), 1);
        assert!(ids(1_024..5_000).step_by(7).all(|one| names(&index, one)));
        index.forget_before(5_000);
        assert!(index.parts.is_empty());
    }

    #[test]
    fn an_id_that_comes_twice_is_named_with_both_entries_and_far_ones_have_parts_of_their_own() {
        let mut index = OpIndex::default();
        let far = 7 + (1 << 40);
        for entry in [7, far] {
            index.enter(entry, 1);
        }
        assert_eq!(index.entries(1).collect::<Vec<_>>(), [far, 7]);
    }

    #[test]
    fn an_empty_index_names_nothing() {
        assert_eq!(OpIndex::default().entries(0).count(), 0);
    }
}
