//! A set-associative, write-through cache of recently written version records (the stored siblings
//! of a key) and pages of member indexes.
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

use std::cell::RefCell;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Subkey, SubkeyKind};
use meridian_storage::{
    Batch, Op, PartialRecord, PartialScanCallback, Read, ScanCallback, StorageError,
};

use crate::limits::{CACHED_RECORD_BYTES_MAX, RECORD_CACHE_SLOT_BYTES};
use crate::store::keys::{RecordKind, VersionKey};

/// The cache's associativity: the number of slots in a set. A key can be cached only in the slots
/// of one set.
const WAYS: usize = 4;
/// The size of a slot, excluding its key and record.
const SLOT_BYTES: usize = size_of::<CacheSlot>();

/// A cached key and its record. The tag is a part of the key's hash and is compared first, because
/// reading the key itself almost always causes a CPU cache miss.
#[derive(Debug)]
struct CachedRecord {
    tag: u32,
    key_bytes: u32,
    /// The key, followed by the record.
    bytes: Box<[u8]>,
}

type CacheSlot = Option<CachedRecord>;

/// A bounded cache of the version records that a core has recently written.
#[derive(Debug, Default)]
pub(crate) struct RecordCache {
    /// The sets of this set-associative cache. Their number is a power of two, or zero.
    sets: Vec<[CacheSlot; WAYS]>,
    bytes: usize,
    bytes_max: usize,
    /// The position at which the next eviction starts.
    eviction_cursor: usize,
}

impl RecordCache {
    /// Creates an empty cache that uses at most `bytes_max` bytes. If that is too small for one
    /// set, nothing is cached.
    pub(crate) fn with_capacity(bytes_max: u64) -> Self {
        let bytes_max = bytes_max.saturating_as::<usize>();
        let max_sets = bytes_max / (WAYS * RECORD_CACHE_SLOT_BYTES);
        let count = max_sets.checked_ilog2().map_or(0, |log| 1_usize << log);
        let sets: Vec<[CacheSlot; WAYS]> = (0..count).map(|_| [const { None }; WAYS]).collect();
        Self {
            bytes: count * WAYS * SLOT_BYTES,
            sets,
            bytes_max,
            eviction_cursor: 0,
        }
    }

    /// Returns the cached record of `key`, if any.
    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let (set, tag) = self.set_and_tag(key)?;
        let entries = self.sets.get(set)?.iter().flatten();
        entries
            .filter(|entry| entry.tag == tag)
            .find_map(|entry| entry.record_for(key))
    }

    /// Updates the cache with a batch that is being written to the engine.
    pub(crate) fn apply_batch(&mut self, batch: &Batch) {
        if self.sets.is_empty() {
            return;
        }
        for op in batch {
            match op {
                Op::Put { key, value } if is_cached_kind(key) => self.put(key, value),
                Op::Delete { key } | Op::PutPartial { key, .. } if is_cached_kind(key) => {
                    self.remove(key);
                }
                Op::DeleteRange { from, to } if overlaps_cached_kinds(from, to) => {
                    self.remove_range(from, to);
                }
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
        let Some((set, tag)) = self.set_and_tag(key) else {
            return;
        };
        let entry_bytes = key.len() + record.len();
        let existing_way = self.find_way(set, tag, key);
        if let Some(way) = existing_way {
            let entry = self.sets.get_mut(set).and_then(|set| set.get_mut(way));
            let entry = entry.and_then(Option::as_mut);
            if entry.is_some_and(|entry| entry.try_overwrite(key, record)) {
                return;
            }
            self.clear_slot(set, way);
        }
        let Some(key_bytes) = key_len_if_cacheable(key, record) else {
            return;
        };
        let free = || self.sets.get(set).and_then(free_way);
        let way = existing_way
            .or_else(free)
            .unwrap_or(self.eviction_cursor % WAYS);
        self.eviction_cursor = self.eviction_cursor.wrapping_add(1);
        self.clear_slot(set, way);
        self.evict_until_fits(entry_bytes);
        if let Some(slot) = self.sets.get_mut(set).and_then(|set| set.get_mut(way)) {
            *slot = Some(CachedRecord {
                tag,
                key_bytes,
                bytes: [key, record].concat().into_boxed_slice(),
            });
            self.bytes = self.bytes.saturating_add(entry_bytes);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((set, tag)) = self.set_and_tag(key)
            && let Some(way) = self.find_way(set, tag, key)
        {
            self.clear_slot(set, way);
        }
    }

    fn remove_range(&mut self, from: &[u8], to: &[u8]) {
        let is_within = |entry: &mut CachedRecord| {
            entry
                .bytes
                .get(..entry.key_len())
                .is_some_and(|key| (from..to).contains(&key))
        };
        for entry in self
            .sets
            .iter_mut()
            .flatten()
            .filter_map(|slot| slot.take_if(is_within))
        {
            self.bytes = self.bytes.strict_sub(entry.bytes.len());
        }
    }

    /// Evicts entire sets, starting at the eviction cursor, until `entry_bytes` more bytes fit.
    fn evict_until_fits(&mut self, entry_bytes: usize) {
        let mut visited = 0;
        while self.bytes.saturating_add(entry_bytes) > self.bytes_max && visited < self.sets.len() {
            let set = self.eviction_cursor % self.sets.len();
            (0..WAYS).for_each(|way| self.clear_slot(set, way));
            self.eviction_cursor = self.eviction_cursor.wrapping_add(1);
            visited += 1;
        }
    }

    fn clear_slot(&mut self, set: usize, way: usize) {
        let slot = self.sets.get_mut(set).and_then(|set| set.get_mut(way));
        if let Some(entry) = slot.and_then(Option::take) {
            self.bytes = self.bytes.strict_sub(entry.bytes.len());
        }
    }

    fn find_way(&self, set: usize, tag: u32, key: &[u8]) -> Option<usize> {
        let holds_key = |slot: &CacheSlot| {
            let entry = slot.as_ref().filter(|entry| entry.tag == tag);
            entry.is_some_and(|entry| entry.record_for(key).is_some())
        };
        self.sets.get(set)?.iter().position(holds_key)
    }

    /// Returns the set index and the tag of a key, which are the low and the high bits of its hash.
    fn set_and_tag(&self, key: &[u8]) -> Option<(usize, u32)> {
        let mask = u64::try_from(self.sets.len()).ok()?.checked_sub(1)?;
        let hash = hash_key(key);
        let tag = u32::try_from(hash >> 32).ok()?;
        Some((usize::try_from(hash & mask).ok()?, tag))
    }
}

impl CachedRecord {
    fn record_for(&self, key: &[u8]) -> Option<&[u8]> {
        let (cached_key, record) = self.bytes.split_at_checked(self.key_len())?;
        (cached_key == key).then_some(record)
    }

    /// Overwrites the record in place if the new one has the same length. Returns whether it did.
    fn try_overwrite(&mut self, key: &[u8], record: &[u8]) -> bool {
        let target = self.bytes.get_mut(key.len()..);
        let target = target.filter(|target| target.len() == record.len());
        target
            .map(|target| target.copy_from_slice(record))
            .is_some()
    }

    fn key_len(&self) -> usize {
        self.key_bytes.saturating_as::<usize>()
    }
}

/// Returns the length of the key, or `None` if the key and its record are too large to cache.
fn key_len_if_cacheable(key: &[u8], record: &[u8]) -> Option<u32> {
    let total = key.len().saturating_add(record.len());
    let key_bytes = u32::try_from(key.len()).ok();
    key_bytes.filter(|_| total <= CACHED_RECORD_BYTES_MAX)
}

fn free_way(set: &[CacheSlot; WAYS]) -> Option<usize> {
    set.iter().position(Option::is_none)
}

const CACHED_KINDS: [u8; 2] = [RecordKind::Version as u8, RecordKind::MemberIndex as u8];

fn is_cached_kind(key: &[u8]) -> bool {
    key.first().is_some_and(|kind| CACHED_KINDS.contains(kind))
}

fn overlaps_cached_kinds(from: &[u8], to: &[u8]) -> bool {
    CACHED_KINDS
        .into_iter()
        .any(|kind| from < &[kind + 1][..] && to > &[kind][..])
}

fn is_expiry_subkey(store_key: &[u8]) -> bool {
    let is_version = store_key.first() == Some(&(RecordKind::Version as u8));
    let name = is_version
        .then(|| VersionKey::user_key(store_key).ok())
        .flatten();
    name.and_then(Subkey::parse)
        .is_some_and(|subkey| subkey.kind == SubkeyKind::Expiry)
}

/// Hashes a key. The function is fixed, so that simulations are reproducible. It does not resist
/// deliberate collisions, which can only reduce performance here.
fn hash_key(key: &[u8]) -> u64 {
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
pub(crate) struct CachedReader<'a> {
    engine: &'a dyn Read,
    cache: &'a RecordCache,
    /// The last key and the last expiry time of a map that the engine did not have. A write asks for each several times.
    absent: RefCell<[Vec<u8>; 2]>,
}

impl<'a> CachedReader<'a> {
    /// Creates a reader. `cache` must have been updated with every batch that this core has written
    /// to `engine`.
    pub(crate) fn new(engine: &'a dyn Read, cache: &'a RecordCache) -> Self {
        Self {
            engine,
            cache,
            absent: RefCell::default(),
        }
    }
}

impl CachedReader<'_> {
    fn cached(&self, key: &[u8]) -> Option<Bytes> {
        let key = Some(key).filter(|key| is_cached_kind(key))?;
        self.cache.get(key).map(Bytes::copy_from_slice)
    }

    fn read_missed<T>(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<T>, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let is_remembered = is_cached_kind(key);
        if is_remembered && self.absent.borrow().iter().any(|absent| absent == key) {
            return Ok(None);
        }

        let found = read()?;
        if found.is_none() && is_remembered {
            let [other, expiry] = &mut *self.absent.borrow_mut();
            key.clone_into(if is_expiry_subkey(key) { expiry } else { other });
        }
        Ok(found)
    }
}

impl Read for CachedReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.cached(key) {
            Some(record) => Ok(Some(record)),
            None => self.read_missed(key, || self.engine.get(key)),
        }
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        match self.cached(key) {
            Some(record) => Ok(Some(PartialRecord::intact(record))),
            None => self.read_missed(key, || self.engine.get_partial(key)),
        }
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.cached(key) {
            Some(record) => Ok(Some(record)),
            None => self.read_missed(key, || self.engine.get_without_values(key)),
        }
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan_partial(from, to, visit)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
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
        vec![RecordKind::Version as u8, number]
    }

    #[derive(Clone, Debug)]
    enum TestBatchOp {
        /// Puts a record with the given key number, length and fill byte.
        Put(u8, usize, u8),
        Delete(u8),
        DeleteRange(u8, u8),
        Other(u8),
    }

    fn any_batches() -> impl Strategy<Value = Vec<Vec<TestBatchOp>>> {
        let change = prop_oneof![
            4 => (any::<u8>(), 0..400_usize, any::<u8>()).prop_map(|(key, len, fill)| TestBatchOp::Put(key, len, fill)),
            // An overwritten record usually keeps its length.
            4 => (any::<u8>(), any::<u8>()).prop_map(|(key, fill)| TestBatchOp::Put(key, 100, fill)),
            1 => any::<u8>().prop_map(|key| TestBatchOp::Put(key, CACHED_RECORD_BYTES_MAX, 0)),
            3 => any::<u8>().prop_map(TestBatchOp::Delete),
            1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| TestBatchOp::DeleteRange(a, b)),
            1 => any::<u8>().prop_map(TestBatchOp::Other),
        ];
        prop::collection::vec(prop::collection::vec(change, 0..40), 0..12)
    }

    fn batch(changes: &[TestBatchOp]) -> Batch {
        let mut batch = Batch::new();
        for change in changes {
            match change {
                TestBatchOp::Put(number, len, fill) => batch.put(key(*number), vec![*fill; *len]),
                TestBatchOp::Delete(number) => batch.delete(key(*number)),
                TestBatchOp::DeleteRange(from, to) => batch.delete_range(key(*from), key(*to)),
                TestBatchOp::Other(number) => {
                    batch.put(vec![RecordKind::OpOrder as u8, *number], vec![1]);
                }
            }
        }
        batch
    }

    fn apply_changes(cache: &mut RecordCache, changes: &[TestBatchOp]) {
        cache.apply_batch(&batch(changes));
    }

    proptest! {
        #[test]
        fn cached_reads_match_the_engine(batches in any_batches(), bytes_max in 0..40_000_u64) {
            let engine = MemoryEngine::new();
            let mut records = RecordCache::with_capacity(bytes_max);
            for changes in batches {
                let batch = batch(&changes);
                engine.write(&batch, Durability::Buffered).unwrap();
                records.apply_batch(&batch);
                for number in 0..=u8::MAX {
                    let seen = CachedReader::new(&engine, &records).get(&key(number)).unwrap();
                    prop_assert_eq!(seen, engine.get(&key(number)).unwrap());
                }
            }
        }
    }

    #[test]
    fn written_record_is_cached_until_it_is_deleted() {
        let mut cache = RecordCache::with_capacity(1 << 20);
        apply_changes(
            &mut cache,
            &[TestBatchOp::Put(1, 3, 0), TestBatchOp::Put(2, 4, 0)],
        );
        assert_eq!(cache.get(&key(1)).map(<[u8]>::len), Some(3));
        apply_changes(
            &mut cache,
            &[TestBatchOp::Put(1, 5, 0), TestBatchOp::Delete(2)],
        );
        assert_eq!(cache.get(&key(1)).map(<[u8]>::len), Some(5));
        assert_eq!(cache.get(&key(2)), None);
    }

    #[test]
    fn record_of_equal_length_is_overwritten_in_place() {
        let mut cache = RecordCache::with_capacity(1 << 20);
        apply_changes(
            &mut cache,
            &[TestBatchOp::Put(1, 3, 7), TestBatchOp::Put(2, 3, 7)],
        );
        let bytes = cache.bytes;
        apply_changes(&mut cache, &[TestBatchOp::Put(1, 3, 8)]);
        assert_eq!(cache.get(&key(1)), Some(&[8; 3][..]));
        assert_eq!(cache.get(&key(2)), Some(&[7; 3][..]));
        assert_eq!(cache.bytes, bytes);
    }

    #[test]
    fn range_delete_removes_only_the_records_that_it_covers() {
        let mut cache = RecordCache::with_capacity(1 << 20);
        apply_changes(&mut cache, &[TestBatchOp::Put(1, 3, 0)]);
        let mut trim = Batch::new();
        trim.delete_range(
            vec![RecordKind::Outbox as u8],
            vec![RecordKind::Outbox as u8 + 1],
        );
        cache.apply_batch(&trim);
        assert!(cache.get(&key(1)).is_some());
        apply_changes(&mut cache, &[TestBatchOp::DeleteRange(0, 2)]);
        assert_eq!(cache.get(&key(1)), None);
    }

    #[test]
    fn large_record_is_not_cached_and_evicts_its_predecessor() {
        let mut cache = RecordCache::with_capacity(1 << 20);
        apply_changes(&mut cache, &[TestBatchOp::Put(1, 3, 0)]);
        apply_changes(
            &mut cache,
            &[TestBatchOp::Put(1, CACHED_RECORD_BYTES_MAX, 0)],
        );
        assert_eq!(cache.get(&key(1)), None);
    }

    #[test]
    fn cache_stays_within_capacity_and_keeps_the_latest_record() {
        let mut cache = RecordCache::with_capacity(8_192);
        for number in 0..=u8::MAX {
            apply_changes(&mut cache, &[TestBatchOp::Put(number, 900, 0)]);
            assert!(cache.get(&key(number)).is_some());
        }
        assert!(cache.bytes <= 8_192);
    }

    #[test]
    fn undersized_cache_stores_nothing() {
        let mut cache = RecordCache::with_capacity(100);
        apply_changes(&mut cache, &[TestBatchOp::Put(1, 3, 0)]);
        assert_eq!(cache.get(&key(1)), None);
    }
}
