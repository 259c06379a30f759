//! A set-associative, write-through cache of recently written version records.
//!
//! Every write of a key first reads its record, and a record that has been flushed to disk must be
//! looked up in several SST files. The cache keeps the records that each turn writes, up to its
//! capacity. A miss falls back to the engine, so results do not depend on the cache's contents.
//!
//! Client reads do not populate the cache, and large records are not cached.
//!
//! Invariants:
//! * A cached record equals the record in the engine after the last turn. Every batch of the core
//!   passes through [`RecordCache::apply_batch`], and nothing else writes the records of its
//!   shards.
//! * The cache never exceeds its configured size.

use bytes::Bytes;
use meridian_storage::{Batch, Op, PartialRecord, PartialVisitor, Read, StorageError, Visitor};

use crate::limits::{CACHED_RECORD_BYTES_MAX, RECORD_CACHE_SLOT_BYTES};
use crate::store::keys::Kind;

/// The number of slots in a set, which are the slots that can hold a given key.
const WAYS: usize = 4;
/// The size of a slot, excluding its key and record.
const SLOT_BYTES: usize = size_of::<Slot>();

/// A cached key and its record. The tag is a part of the key's hash and is compared first, because
/// reading the key itself almost always causes a CPU cache miss.
#[derive(Debug)]
struct Entry {
    tag: u32,
    key_bytes: u32,
    /// The key, followed by the record.
    bytes: Box<[u8]>,
}

type Slot = Option<Entry>;

/// A bounded cache of the version records that a core has recently written.
#[derive(Debug, Default)]
pub(crate) struct RecordCache {
    /// The sets of slots. Their number is a power of two, or zero.
    sets: Vec<[Slot; WAYS]>,
    bytes: usize,
    bytes_max: usize,
    /// The position at which the next eviction starts.
    hand: usize,
}

impl RecordCache {
    /// Creates an empty cache that uses at most `bytes_max` bytes. If that is too small for one
    /// set, nothing is cached.
    pub(crate) fn of_bytes(bytes_max: u64) -> Self {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let wanted = bytes_max / (WAYS * RECORD_CACHE_SLOT_BYTES);
        let count = wanted.checked_ilog2().map_or(0, |log| 1_usize << log);
        let sets: Vec<[Slot; WAYS]> = (0..count).map(|_| [const { None }; WAYS]).collect();
        Self {
            bytes: count * WAYS * SLOT_BYTES,
            sets,
            bytes_max,
            hand: 0,
        }
    }

    /// Returns the cached record of `key`, if any.
    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let (set, tag) = self.place_of(key)?;
        let here = self.sets.get(set)?.iter().flatten();
        here.filter(|entry| entry.tag == tag)
            .find_map(|entry| entry.record_of(key))
    }

    /// Updates the cache with a batch that is being written to the engine.
    pub(crate) fn follow(&mut self, batch: &Batch) {
        if self.sets.is_empty() {
            return;
        }
        for op in batch {
            match op {
                Op::Put { key, value } if is_cached(key) => self.put(key, value),
                Op::Delete { key } | Op::PutPartial { key, .. } if is_cached(key) => {
                    self.forget(key);
                }
                Op::DeleteRange { from, to } if is_of_records(from, to) => self.clear(),
                Op::Put { .. }
                | Op::PutPartial { .. }
                | Op::Delete { .. }
                | Op::DeleteRange { .. } => {}
            }
        }
        assert!(
            self.bytes <= self.bytes_max,
            "internal error: the record cache exceeds its size limit"
        );
    }

    fn put(&mut self, key: &[u8], record: &[u8]) {
        let Some((set, tag)) = self.place_of(key) else {
            return;
        };
        let own = key.len() + record.len();
        let here = self.way_of(set, tag, key);
        if let Some(way) = here {
            let entry = self.sets.get_mut(set).and_then(|set| set.get_mut(way));
            let entry = entry.and_then(Option::as_mut);
            if entry.is_some_and(|entry| entry.takes(key, record)) {
                return;
            }
            self.empty(set, way);
        }
        let Some(key_bytes) = fitting(key, record) else {
            return;
        };
        let free = || self.sets.get(set).and_then(free_way);
        let way = here.or_else(free).unwrap_or(self.hand % WAYS);
        self.hand = self.hand.wrapping_add(1);
        self.empty(set, way);
        self.make_room(own);
        if let Some(slot) = self.sets.get_mut(set).and_then(|set| set.get_mut(way)) {
            *slot = Some(Entry {
                tag,
                key_bytes,
                bytes: [key, record].concat().into_boxed_slice(),
            });
            self.bytes = self.bytes.saturating_add(own);
        }
    }

    fn forget(&mut self, key: &[u8]) {
        if let Some((set, tag)) = self.place_of(key)
            && let Some(way) = self.way_of(set, tag, key)
        {
            self.empty(set, way);
        }
    }

    fn clear(&mut self) {
        *self = Self::of_bytes(u64::try_from(self.bytes_max).unwrap_or(u64::MAX));
    }

    /// Evicts entire sets, starting at the eviction cursor, until `entry_bytes` more bytes fit.
    fn make_room(&mut self, own: usize) {
        let mut visited = 0;
        while self.bytes.saturating_add(own) > self.bytes_max && visited < self.sets.len() {
            let set = self.hand % self.sets.len();
            (0..WAYS).for_each(|way| self.empty(set, way));
            self.hand = self.hand.wrapping_add(1);
            visited += 1;
        }
    }

    fn empty(&mut self, set: usize, way: usize) {
        let slot = self.sets.get_mut(set).and_then(|set| set.get_mut(way));
        if let Some(entry) = slot.and_then(Option::take) {
            self.bytes = self.bytes.saturating_sub(entry.bytes.len());
        }
    }

    fn way_of(&self, set: usize, tag: u32, key: &[u8]) -> Option<usize> {
        let is_here = |slot: &Slot| {
            let entry = slot.as_ref().filter(|entry| entry.tag == tag);
            entry.is_some_and(|entry| entry.record_of(key).is_some())
        };
        self.sets.get(set)?.iter().position(is_here)
    }

    /// Returns the set index and the tag of a key, which are the low and the high bits of its hash.
    fn place_of(&self, key: &[u8]) -> Option<(usize, u32)> {
        let last = u64::try_from(self.sets.len()).ok()?.checked_sub(1)?;
        let hash = spread(key);
        let tag = u32::try_from(hash >> 32).ok()?;
        Some((usize::try_from(hash & last).ok()?, tag))
    }
}

impl Entry {
    fn record_of(&self, key: &[u8]) -> Option<&[u8]> {
        let (own, record) = self.bytes.split_at_checked(self.key_len())?;
        (own == key).then_some(record)
    }

    /// Overwrites the record in place if the new one has the same length. Returns whether it did.
    fn takes(&mut self, key: &[u8], record: &[u8]) -> bool {
        let place = self.bytes.get_mut(key.len()..);
        let place = place.filter(|place| place.len() == record.len());
        place.map(|place| place.copy_from_slice(record)).is_some()
    }

    fn key_len(&self) -> usize {
        usize::try_from(self.key_bytes).unwrap_or(usize::MAX)
    }
}

/// Returns the length of the key, or `None` if the key and its record are too large to cache.
fn fitting(key: &[u8], record: &[u8]) -> Option<u32> {
    let all = key.len().saturating_add(record.len());
    let key_bytes = u32::try_from(key.len()).ok();
    key_bytes.filter(|_| all <= CACHED_RECORD_BYTES_MAX)
}

fn free_way(set: &[Slot; WAYS]) -> Option<usize> {
    set.iter().position(Option::is_none)
}

fn is_cached(key: &[u8]) -> bool {
    key.first() == Some(&(Kind::Version as u8))
}

fn is_of_records(from: &[u8], to: &[u8]) -> bool {
    let first = Kind::Version as u8;
    from < &[first + 1][..] && to > &[first][..]
}

/// Hashes a key. The function is fixed, so that simulations are reproducible. It does not resist
/// deliberate collisions, which can only reduce performance here.
fn spread(key: &[u8]) -> u64 {
    let (words, rest) = key.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    let rest = rest.iter().map(|byte| u64::from(*byte));
    let mixed = words.chain(rest).fold(0_u64, |state, word| {
        let state = (state ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        state ^ (state >> 29)
    });
    mixed ^ (mixed >> 32)
}

/// Reads from the record cache, and from the engine on a miss.
pub(crate) struct Recent<'a> {
    engine: &'a dyn Read,
    records: &'a RecordCache,
}

impl<'a> Recent<'a> {
    /// Creates a reader. `cache` must have been updated with every batch that this core has written
    /// to `engine`.
    pub(crate) fn of(engine: &'a dyn Read, records: &'a RecordCache) -> Self {
        Self { engine, records }
    }
}

impl Recent<'_> {
    fn cached(&self, key: &[u8]) -> Option<Bytes> {
        let here = Some(key).filter(|key| is_cached(key));
        here.and_then(|key| self.records.get(key))
            .map(Bytes::copy_from_slice)
    }
}

impl Read for Recent<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.cached(key) {
            Some(record) => Ok(Some(record)),
            None => self.engine.get(key),
        }
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        match self.cached(key) {
            Some(record) => Ok(Some(PartialRecord::intact(record))),
            None => self.engine.get_partial(key),
        }
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.cached(key) {
            Some(record) => Ok(Some(record)),
            None => self.engine.get_without_values(key),
        }
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialVisitor<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan_partial(from, to, visit)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        self.engine.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan_back(from, to, visit)
    }
}

#[cfg(test)]
mod tests {
    use meridian_storage::{Durability, Engine, MemoryEngine};
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Vec<u8> {
        vec![Kind::Version as u8, number]
    }

    #[derive(Clone, Debug)]
    enum Change {
        /// Puts a record with the given key number, length and fill byte.
        Put(u8, usize, u8),
        Delete(u8),
        DeleteRange(u8, u8),
        Other(u8),
    }

    fn any_batches() -> impl Strategy<Value = Vec<Vec<Change>>> {
        let change = prop_oneof![
            4 => (any::<u8>(), 0..400_usize, any::<u8>()).prop_map(|(key, len, fill)| Change::Put(key, len, fill)),
            // An overwritten record usually keeps its length.
            4 => (any::<u8>(), any::<u8>()).prop_map(|(key, fill)| Change::Put(key, 100, fill)),
            1 => any::<u8>().prop_map(|key| Change::Put(key, CACHED_RECORD_BYTES_MAX, 0)),
            3 => any::<u8>().prop_map(Change::Delete),
            1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Change::DeleteRange(a, b)),
            1 => any::<u8>().prop_map(Change::Other),
        ];
        prop::collection::vec(prop::collection::vec(change, 0..40), 0..12)
    }

    fn batch(changes: &[Change]) -> Batch {
        let mut batch = Batch::new();
        for change in changes {
            match change {
                Change::Put(number, len, fill) => batch.put(key(*number), vec![*fill; *len]),
                Change::Delete(number) => batch.delete(key(*number)),
                Change::DeleteRange(from, to) => batch.delete_range(key(*from), key(*to)),
                Change::Other(number) => batch.put(vec![Kind::OpOrder as u8, *number], vec![1]),
            }
        }
        batch
    }

    fn filled(records: &mut RecordCache, changes: &[Change]) {
        records.follow(&batch(changes));
    }

    proptest! {
        #[test]
        fn what_is_read_is_what_the_engine_holds(batches in any_batches(), bytes_max in 0..40_000_u64) {
            let engine = MemoryEngine::new();
            let mut records = RecordCache::of_bytes(bytes_max);
            for changes in batches {
                let batch = batch(&changes);
                engine.write(&batch, Durability::Buffered).unwrap();
                records.follow(&batch);
                for number in 0..=u8::MAX {
                    let seen = Recent::of(&engine, &records).get(&key(number)).unwrap();
                    prop_assert_eq!(seen, engine.get(&key(number)).unwrap());
                }
            }
        }
    }

    #[test]
    fn a_record_that_was_written_is_here_until_it_is_deleted() {
        let mut records = RecordCache::of_bytes(1 << 20);
        filled(&mut records, &[Change::Put(1, 3, 0), Change::Put(2, 4, 0)]);
        assert_eq!(records.get(&key(1)).map(<[u8]>::len), Some(3));
        filled(&mut records, &[Change::Put(1, 5, 0), Change::Delete(2)]);
        assert_eq!(records.get(&key(1)).map(<[u8]>::len), Some(5));
        assert_eq!(records.get(&key(2)), None);
    }

    #[test]
    fn a_record_as_long_as_the_one_before_takes_its_place() {
        let mut records = RecordCache::of_bytes(1 << 20);
        filled(&mut records, &[Change::Put(1, 3, 7), Change::Put(2, 3, 7)]);
        let bytes = records.bytes;
        filled(&mut records, &[Change::Put(1, 3, 8)]);
        assert_eq!(records.get(&key(1)), Some(&[8; 3][..]));
        assert_eq!(records.get(&key(2)), Some(&[7; 3][..]));
        assert_eq!(records.bytes, bytes);
    }

    #[test]
    fn a_dropped_range_takes_its_records_and_one_of_other_kinds_none() {
        let mut records = RecordCache::of_bytes(1 << 20);
        filled(&mut records, &[Change::Put(1, 3, 0)]);
        let mut trim = Batch::new();
        trim.delete_range(vec![Kind::Outbox as u8], vec![Kind::Outbox as u8 + 1]);
        records.follow(&trim);
        assert!(records.get(&key(1)).is_some());
        filled(&mut records, &[Change::DeleteRange(0, 2)]);
        assert_eq!(records.get(&key(1)), None);
    }

    #[test]
    fn a_large_record_is_not_kept_nor_is_what_it_replaces() {
        let mut records = RecordCache::of_bytes(1 << 20);
        filled(&mut records, &[Change::Put(1, 3, 0)]);
        filled(&mut records, &[Change::Put(1, CACHED_RECORD_BYTES_MAX, 0)]);
        assert_eq!(records.get(&key(1)), None);
    }

    #[test]
    fn it_stays_within_its_bytes_and_keeps_what_came_last() {
        let mut records = RecordCache::of_bytes(8_192);
        for number in 0..=u8::MAX {
            filled(&mut records, &[Change::Put(number, 900, 0)]);
            assert!(records.get(&key(number)).is_some());
        }
        assert!(records.bytes <= 8_192);
    }

    #[test]
    fn without_bytes_nothing_is_kept() {
        let mut records = RecordCache::of_bytes(100);
        filled(&mut records, &[Change::Put(1, 3, 0)]);
        assert_eq!(records.get(&key(1)), None);
    }
}
