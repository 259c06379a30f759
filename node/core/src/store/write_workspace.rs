//! The buffer for the writes of one turn. It is shared by all Raft groups of the core, and layered
//! over the storage engine.
//!
//! Reads go through the buffer. A log entry that is being applied sees the writes of all earlier
//! entries, whether they are already in the engine or belong to this turn. Its result therefore
//! does not depend on where a turn ends (invariant 10). Several writes to one record in a turn are
//! coalesced into one.
//!
//! A workspace never writes to the engine. The driver (the server or simulator that runs the core)
//! writes the batch that [`WriteWorkspace::into_batch`] returns.
//!
//! Invariants:
//! * In the batch, range deletions precede puts and deletes. A range deletion removes the earlier
//!   pending puts in its range from the batch.
//! * A scan returns exactly the records that the engine would return after writing the batch.
//!
//! A workspace implements [`meridian_storage::Read`].

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_storage::{
    Batch, DamagedValue, Op, PartialRecord, PartialScanCallback, Read, StorageError,
};

use super::keys::RecordKind;

/// The callback that a scan calls with each key and record.
type ScanVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// Buffers the writes of one turn until they go to the storage engine as one batch. Reads see these
/// writes on top of the engine's contents.
pub struct WriteWorkspace<'a> {
    engine: &'a dyn Read,
    /// The new record of each written key, or `None` if the key is deleted.
    pending: BTreeMap<Bytes, Option<Bytes>>,
    /// For each pending record that references values that are corrupt on disk, those values.
    damaged: BTreeMap<Bytes, Vec<DamagedValue>>,
    /// Whether a read has failed because stored bytes are damaged.
    has_read_damage: Cell<bool>,
    /// The disjoint ranges to delete from the engine, as a map from start to exclusive end.
    deleted_ranges: BTreeMap<Bytes, Bytes>,
    hash: Option<LogEntryWriteHash>,
    size_bytes: usize,
}

impl<'a> WriteWorkspace<'a> {
    /// Creates an empty write buffer over `engine`. If `observe` is set, it hashes the writes of
    /// each log entry, so that checkers can compare replicas.
    pub fn new(engine: &'a dyn Read, observe: bool) -> Self {
        Self {
            engine,
            pending: BTreeMap::new(),
            damaged: BTreeMap::new(),
            has_read_damage: Cell::new(false),
            deleted_ranges: BTreeMap::new(),
            hash: observe.then(LogEntryWriteHash::new),
            size_bytes: 0,
        }
    }

    /// Returns whether there are no pending writes.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.deleted_ranges.is_empty()
    }

    /// Returns the bytes put and deleted so far, including repeated writes of a key. This is used
    /// to limit how much one iteration of the event loop writes.
    pub const fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Sets the value of `key`.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_partial(key.into(), PartialRecord::intact(value.into()));
    }

    /// Sets the record of `key`. The record may reference values that are corrupt on disk.
    pub fn put_partial(&mut self, key: Bytes, record: PartialRecord) {
        if let Some(hash) = &mut self.hash {
            // A replica knows the checksum of a damaged value, so it still computes the same hash.
            let checksum = record.checksum();
            hash.add(b"put", &key, &checksum.to_be_bytes());
            hash.keys.insert(key.clone());
        }
        self.size_bytes += key.len() + record.bytes.len();
        if record.damaged.is_empty() {
            self.damaged.remove(&key);
        } else {
            self.damaged.insert(key.clone(), record.damaged);
        }
        self.pending.insert(key, Some(record.bytes));
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        let key = key.into();
        if let Some(hash) = &mut self.hash {
            hash.add(b"delete", &key, &[]);
            hash.keys.insert(key.clone());
        }
        self.size_bytes += key.len();
        self.damaged.remove(&key);
        self.pending.insert(key, None);
    }

    /// Removes every key in `[from, to)`, including pending writes. A range deletion is more
    /// expensive for the engine than a single delete, so it is meant for the replication backlog,
    /// logs and entire shards.
    pub fn delete_range(&mut self, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        let (mut from, mut to) = (from.into(), to.into());
        if from >= to {
            return;
        }
        if let Some(hash) = &mut self.hash {
            hash.add(b"range", &from, &to);
        }
        self.size_bytes += from.len() + to.len();
        self.discard_pending(&from, &to);
        while let Some((start, end)) = self.find_adjoining_range(&from, &to) {
            self.deleted_ranges.remove(&start);
            from = from.min(start);
            to = to.max(end);
        }
        self.deleted_ranges.insert(from, to);
    }

    /// Discards the buffered writes to `[from, to)`, so that they never reach the engine.
    pub fn discard(&mut self, from: &[u8], to: &[u8]) {
        self.discard_pending(from, to);
        self.deleted_ranges
            .retain(|start, _| !(from..to).contains(&start.as_ref()));
    }

    fn discard_pending(&mut self, from: &[u8], to: &[u8]) {
        let keys: Vec<Bytes> = self
            .pending_in(from, to)
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            self.pending.remove(&key);
            self.damaged.remove(&key);
        }
    }

    /// Returns whether a read has failed because stored bytes are damaged, as opposed to being in
    /// an unknown format.
    pub fn has_read_damage(&self) -> bool {
        self.has_read_damage.get()
    }

    fn track_damage<T>(&self, read: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(StorageError::Corruption { .. }) = read {
            self.has_read_damage.set(true);
        }
        read
    }

    /// Fails if the pending record of `key` references a damaged value.
    fn check_intact(&self, key: &[u8]) -> Result<(), StorageError> {
        if !self.damaged.contains_key(key) {
            return Ok(());
        }
        let detail = format!("a value of record {} is damaged", key.escape_ascii());
        self.track_damage(Err(StorageError::Corruption { detail }))
    }

    /// Runs a scan, and fails it if it reaches a pending record with a damaged value.
    fn scan_intact(
        &self,
        visit: &mut ScanVisitor<'_>,
        scan: impl FnOnce(&mut ScanVisitor<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut outcome = Ok(());
        let scanned = scan(&mut |key, record| {
            outcome = self.check_intact(key);
            if outcome.is_ok() {
                visit(key, record)
            } else {
                ControlFlow::Break(())
            }
        });
        self.track_damage(scanned).and(outcome)
    }

    /// Marks the start of the next log entry's writes. [`WriteWorkspace::entry_hash`] covers the
    /// writes from this point on.
    pub fn begin_entry(&mut self) {
        if let Some(hash) = &mut self.hash {
            *hash = LogEntryWriteHash::new();
        }
    }

    /// Returns the hash of all writes since [`WriteWorkspace::begin_entry`], or 0 if the buffer was
    /// created without `observe`.
    pub fn entry_hash(&self) -> u64 {
        self.hash.as_ref().map_or(0, |hash| hash.state)
    }

    /// Returns the individual keys put or deleted since [`WriteWorkspace::begin_entry`]. Empty if
    /// the buffer was created without `observe`.
    pub fn entry_keys(&self) -> Vec<Bytes> {
        let keys = self.hash.as_ref().map(|hash| &hash.keys);
        keys.into_iter().flatten().cloned().collect()
    }

    /// Converts the pending writes into a batch for the engine.
    pub fn into_batch(mut self) -> Batch {
        let mut batch = Batch::with_capacity(self.deleted_ranges.len() + self.pending.len());
        for (from, to) in self.deleted_ranges {
            batch.delete_range(from, to);
        }
        for (key, value) in self.pending {
            match (value, self.damaged.remove(&key)) {
                (Some(value), None) => batch.put(key, value),
                (Some(bytes), Some(damaged)) => {
                    let record = Box::new(PartialRecord { bytes, damaged });
                    batch.push(Op::PutPartial { key, record });
                }
                (None, _) => batch.delete(key),
            }
        }
        batch
    }

    fn pending_in(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Option<Bytes>)> + use<'_, 'a> {
        self.pending
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
    }

    /// Returns a deleted range that overlaps `[from, to)` or is adjacent to it.
    fn find_adjoining_range(&self, from: &[u8], to: &[u8]) -> Option<(Bytes, Bytes)> {
        let (start, end) = self
            .deleted_ranges
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(to)))
            .next_back()?;
        (end.as_ref() >= from).then(|| (start.clone(), end.clone()))
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        let before = self
            .deleted_ranges
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back();
        before.is_some_and(|(_, end)| key < end.as_ref())
    }

    /// Merges the pending writes into a scan of the engine that flags records with placeholder bytes.
    fn scan_flagged(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
        scan: impl Fn(&mut PartialScanCallback<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let is_stored_partial = Cell::new(false);
        let mut flagged = |key: &[u8], record: &[u8]| {
            let is_partial = if self.pending.contains_key(key) {
                self.damaged.contains_key(key)
            } else {
                is_stored_partial.get()
            };
            visit(key, record, is_partial)
        };

        let pending = self.pending_in(from, to);
        let scanned = self.merge_scan(pending, |a, b| a < b, &mut flagged, &mut |on_record| {
            scan(&mut |key, record, is_partial| {
                is_stored_partial.set(is_partial);
                on_record(key, record)
            })
        });
        self.track_damage(scanned)
    }

    /// Merges the pending writes into a scan of the engine. `precedes` defines the order of the
    /// scan.
    fn merge_scan<'p>(
        &'p self,
        pending: impl Iterator<Item = (&'p Bytes, &'p Option<Bytes>)>,
        precedes: fn(&[u8], &[u8]) -> bool,
        visit: &mut ScanVisitor<'_>,
        scan: &mut dyn FnMut(&mut ScanVisitor<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut pending = pending.peekable();
        let mut stopped = false;
        scan(&mut |key, value| {
            let mut flow = ControlFlow::Continue(());
            while let Some((pending_key, written)) =
                pending.next_if(|(pending_key, _)| flow.is_continue() && precedes(pending_key, key))
            {
                flow = visit_pending(pending_key, written.as_ref(), visit);
            }
            if flow.is_continue() {
                flow = match pending.next_if(|(pending_key, _)| pending_key.as_ref() == key) {
                    Some((pending_key, written)) => {
                        visit_pending(pending_key, written.as_ref(), visit)
                    }
                    None if self.is_deleted(key) => flow,
                    None => visit(key, value),
                };
            }
            stopped = flow.is_break();
            flow
        })?;
        if !stopped {
            for (pending_key, written) in pending {
                if visit_pending(pending_key, written.as_ref(), visit).is_break() {
                    break;
                }
            }
        }
        Ok(())
    }
}

fn visit_pending(
    key: &Bytes,
    written: Option<&Bytes>,
    visit: &mut ScanVisitor<'_>,
) -> ControlFlow<()> {
    written.map_or(ControlFlow::Continue(()), |value| visit(key, value))
}

impl Read for WriteWorkspace<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.pending.get(key) {
            Some(written) => self.check_intact(key).map(|()| written.clone()),
            None if self.is_deleted(key) => Ok(None),
            None => self.track_damage(self.engine.get(key)),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanVisitor<'_>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let pending = self.pending_in(from, to);
        self.scan_intact(visit, |visit| {
            self.merge_scan(pending, |a, b| a < b, visit, &mut |on_record| {
                self.engine.scan(from, to, on_record)
            })
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanVisitor<'_>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let pending = self.pending_in(from, to).rev();
        self.scan_intact(visit, |visit| {
            self.merge_scan(pending, |a, b| a > b, visit, &mut |on_record| {
                self.engine.scan_back(from, to, on_record)
            })
        })
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        match self.pending.get(key) {
            Some(written) => Ok(written.clone().map(|bytes| PartialRecord {
                bytes,
                damaged: self.damaged.get(key).cloned().unwrap_or_default(),
            })),
            None if self.is_deleted(key) => Ok(None),
            None => self.track_damage(self.engine.get_partial(key)),
        }
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.pending.get(key) {
            Some(written) => Ok(written.clone()),
            None if self.is_deleted(key) => Ok(None),
            None => self.track_damage(self.engine.get_without_values(key)),
        }
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.scan_flagged(from, to, visit, |on_record| {
            self.engine.scan_partial(from, to, on_record)
        })
    }

    fn scan_without_values(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.scan_flagged(from, to, visit, |on_record| {
            self.engine.scan_without_values(from, to, on_record)
        })
    }
}

/// A running hash of the writes that one log entry makes. It is fast and stable, because its
/// constants are fixed, but does not resist deliberate collisions.
struct LogEntryWriteHash {
    state: u64,
    keys: BTreeSet<Bytes>,
}

impl LogEntryWriteHash {
    const fn new() -> Self {
        Self {
            state: 0xcbf2_9ce4_8422_2325,
            keys: BTreeSet::new(),
        }
    }

    fn add(&mut self, op_name: &[u8], key: &[u8], value: &[u8]) {
        // A replica with a damaged value can write other index entries. The audit checks them instead.
        if key.first() == Some(&RecordKind::IndexEntry.number()) {
            return;
        }

        for part in [op_name, key, value] {
            self.mix_word(part.len().saturating_as::<u64>());
            let (words, rest) = part.as_chunks::<8>();
            for word in words {
                self.mix_word(u64::from_be_bytes(*word));
            }
            for byte in rest {
                self.mix_word(u64::from(*byte));
            }
        }
    }

    const fn mix_word(&mut self, word: u64) {
        self.state = (self.state ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.state ^= self.state >> 32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_storage::{Durability, Engine, MemoryEngine};
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum TestWrite {
        Put(u8, u8),
        Delete(u8),
        DeleteRange(u8, u8),
    }

    fn any_changes() -> impl Strategy<Value = Vec<TestWrite>> {
        let key = || 0..24_u8;
        let change = prop_oneof![
            4 => (key(), any::<u8>()).prop_map(|(key, value)| TestWrite::Put(key, value)),
            2 => key().prop_map(TestWrite::Delete),
            1 => (key(), key()).prop_map(|(from, to)| TestWrite::DeleteRange(from, to)),
        ];
        prop::collection::vec(change, 0..40)
    }

    fn apply_changes(work: &mut WriteWorkspace<'_>, changes: &[TestWrite]) {
        for change in changes {
            match change {
                TestWrite::Put(key, value) => work.put(vec![*key], vec![*value]),
                TestWrite::Delete(key) => work.delete(vec![*key]),
                TestWrite::DeleteRange(from, to) => work.delete_range(vec![*from], vec![*to]),
            }
        }
    }

    fn apply_to_model(map: &mut BTreeMap<u8, u8>, changes: &[TestWrite]) {
        for change in changes {
            match change {
                TestWrite::Put(key, value) => {
                    map.insert(*key, *value);
                }
                TestWrite::Delete(key) => {
                    map.remove(key);
                }
                TestWrite::DeleteRange(from, to) => map.retain(|key, _| key < from || key >= to),
            }
        }
    }

    fn engine_with(changes: &[TestWrite]) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let empty = MemoryEngine::new();
        let mut work = WriteWorkspace::new(&empty, false);
        apply_changes(&mut work, changes);
        engine
            .write(&work.into_batch(), Durability::Buffered)
            .unwrap();
        engine
    }

    /// Returns the first `count` keys and values of a scan.
    fn scan_first(
        read: &dyn Read,
        (from, to): (u8, u8),
        count: usize,
        is_reverse: bool,
    ) -> Vec<(u8, u8)> {
        let mut seen = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            seen.push((key[0], value[0]));
            if seen.len() < count {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let scanned = if is_reverse {
            read.scan_back(&[from], &[to], &mut visit)
        } else {
            read.scan(&[from], &[to], &mut visit)
        };
        scanned.unwrap();
        seen
    }

    proptest! {
        #[test]
        fn workspace_reads_match_the_engine_after_writing_the_batch(
            before in any_changes(), changes in any_changes(), from in 0..24_u8, to in 0..26_u8, count in 1..10_usize,
        ) {
            let mut expected = BTreeMap::new();
            apply_to_model(&mut expected, &before);
            apply_to_model(&mut expected, &changes);
            let engine = engine_with(&before);
            let mut work = WriteWorkspace::new(&engine, false);
            apply_changes(&mut work, &changes);
            let range: Vec<_> =
                expected.iter().map(|(k, v)| (*k, *v)).filter(|(k, _)| (from..to).contains(k)).collect();
            let forth: Vec<_> = range.iter().copied().take(count).collect();
            let back: Vec<_> = range.iter().rev().copied().take(count).collect();
            let check = |read: &dyn Read| {
                assert_eq!(scan_first(read, (from, to), count, false), forth);
                assert_eq!(scan_first(read, (from, to), count, true), back);
                for key in 0..24 {
                    let value = read.get(&[key]).unwrap();
                    assert_eq!(value.map(|value| value[0]), expected.get(&key).copied());
                }
            };
            check(&work);
            let batch = work.into_batch();
            engine.write(&batch, Durability::Buffered).unwrap();
            check(&engine);
        }
    }

    #[test]
    fn writes_to_one_record_are_coalesced() {
        let engine = MemoryEngine::new();
        let mut work = WriteWorkspace::new(&engine, false);
        assert!(work.is_empty());
        for n in 0..9_u8 {
            work.put(&b"k"[..], vec![n]);
        }
        assert_eq!(work.size_bytes(), 18);
        assert_eq!(work.into_batch().len(), 1);
    }

    #[test]
    fn entry_hash_covers_keys_values_kind_and_order_of_its_own_writes() {
        let engine = MemoryEngine::new();
        let hash = |action: &dyn Fn(&mut WriteWorkspace<'_>)| {
            let mut work = WriteWorkspace::new(&engine, true);
            work.put(&b"earlier"[..], &b"entry"[..]);
            work.begin_entry();
            action(&mut work);
            work.entry_hash()
        };
        let actions: [&dyn Fn(&mut WriteWorkspace<'_>); 7] = [
            &|_| {},
            &|work| work.put(&b"a"[..], &b"b"[..]),
            &|work| work.put(&b"ab"[..], &b""[..]),
            &|work| work.delete(&b"a"[..]),
            &|work| work.delete_range(&b"a"[..], &b"b"[..]),
            &|work| {
                work.delete(&b"a"[..]);
                work.delete(&b"b"[..]);
            },
            &|work| {
                work.delete(&b"b"[..]);
                work.delete(&b"a"[..]);
            },
        ];
        let mut hashes: Vec<_> = actions.iter().map(|action| hash(action)).collect();
        assert_eq!(
            hashes,
            actions
                .iter()
                .map(|action| hash(action))
                .collect::<Vec<_>>()
        );
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), actions.len());
        let mut unobserved = WriteWorkspace::new(&engine, false);
        unobserved.put(&b"a"[..], &b"b"[..]);
        assert_eq!(unobserved.entry_hash(), 0);
    }

    #[test]
    fn engine_error_fails_the_read() {
        let engine = engine_with(&[TestWrite::Put(1, 1)]);
        engine.corrupt(&[1]);
        let work = WriteWorkspace::new(&engine, false);
        assert!(work.get(&[1]).is_err());
        assert!(
            work.scan(&[0], &[9], &mut |_, _| ControlFlow::Continue(()))
                .is_err()
        );
    }
}
