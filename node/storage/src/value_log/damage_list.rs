//! The list of records that were found to refer to a damaged value.
//!
//! Reads and garbage collection (GC) add records to the list. GC reads the listed records again,
//! and removes those that were replaced, deleted or restored. The list is kept in memory: after a
//! restart, damage is listed again when it is next read.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::StorageError;

/// The maximum number of damaged records in the list. A lost file can affect thousands of records;
/// the others are listed once the list has capacity again.
const RECORDS_MAX: usize = 1024;

/// A record that points to a value that is corrupt or missing in its value file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedRecord {
    /// The key of the record.
    pub key: Bytes,
    /// The number of the value file that holds the damaged value.
    pub file: u32,
    /// The error that reading the value returned.
    pub error: StorageError,
}

/// The damaged records of one engine, by key.
#[derive(Debug, Default)]
pub(super) struct DamageList {
    state: Mutex<DamageListState>,
}

#[derive(Debug, Default)]
struct DamageListState {
    records: BTreeMap<Bytes, DamagedRecord>,
    /// The last key that [`DamageList::next_keys`] returned.
    cursor: Option<Bytes>,
}

impl DamageList {
    pub(super) fn add(&self, key: &[u8], file: u32, error: &StorageError) {
        let mut state = self.state.lock();
        if state.records.len() < RECORDS_MAX || state.records.contains_key(key) {
            let record = DamagedRecord {
                key: Bytes::copy_from_slice(key),
                file,
                error: error.clone(),
            };
            state.records.insert(record.key.clone(), record);
        }
    }

    pub(super) fn remove(&self, key: &[u8]) {
        self.state.lock().records.remove(key);
    }

    pub(super) fn records(&self) -> Vec<DamagedRecord> {
        self.state.lock().records.values().cloned().collect()
    }

    /// Returns `true` if any record in the list points to a damaged value in `file`.
    pub(super) fn has_file(&self, file: u32) -> bool {
        let state = self.state.lock();
        state.records.values().any(|record| record.file == file)
    }

    /// Returns the keys of up to `count` damaged records to read again. Successive calls cycle
    /// through the whole list.
    pub(super) fn next_keys(&self, count: usize) -> Vec<Bytes> {
        let mut state = self.state.lock();
        let from = state
            .cursor
            .take()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let next = state.records.range((from, Bound::Unbounded)).take(count);
        let keys: Vec<Bytes> = next.map(|(key, _)| key.clone()).collect();
        state.cursor = keys.last().filter(|_| keys.len() == count).cloned();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_bounded_and_every_key_is_rechecked() {
        let list = DamageList::default();
        for key in 0..2 * RECORDS_MAX {
            list.add(&key.to_be_bytes(), 7, &StorageError::Poisoned);
        }
        assert_eq!(list.records().len(), RECORDS_MAX);
        let checked: Vec<Bytes> = (0..11).flat_map(|_| list.next_keys(100)).collect();
        assert_eq!(checked.len(), RECORDS_MAX);
        assert_eq!(list.next_keys(100), checked[..100]);
    }
}
