//! Reads all records of a store in bounded slices. The engine verifies the checksums of everything
//! that it reads, and lists the records whose values are damaged.

use std::ops::ControlFlow;

use meridian_storage::{Read, StorageError, prefix_end};

use crate::limits::SCRUB_RECORD_BYTES;
use crate::store::keys::{RecordKind, ShardPrefix, VersionKey};

/// The result of reading one slice of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedSlice {
    /// The first key of the next slice, or `None` at the end of the store.
    pub next: Option<Vec<u8>>,
    /// The cost of the slice, in bytes.
    pub bytes: u64,
    /// The number of records in the slice that have a damaged value.
    pub damaged: u64,
    /// The size of the keys and values that the slice has of each shard, in key order.
    pub shard_bytes: Vec<(ShardPrefix, u64)>,
}

impl VerifiedSlice {
    fn add_to_shard(&mut self, key: &[u8], record: &[u8]) {
        let is_version = key.first() == Some(&RecordKind::Version.number());
        let Some(shard) = is_version
            .then(|| VersionKey::shard_prefix(key).ok())
            .flatten()
        else {
            return;
        };
        let bytes = key.len().saturating_add(record.len()) as u64;
        match self
            .shard_bytes
            .last_mut()
            .filter(|(last, _)| *last == shard)
        {
            Some((_, sum)) => *sum = sum.saturating_add(bytes),
            None => self.shard_bytes.push((shard, bytes)),
        }
    }
}

/// Returns the cost of reading a record, in bytes.
pub(super) const fn record_cost(key: &[u8], record: &[u8]) -> u64 {
    (key.len().saturating_add(record.len()) as u64).saturating_add(SCRUB_RECORD_BYTES)
}

/// Reads about `bytes_max` bytes of records, starting at the key `from`.
///
/// # Errors
/// Returns [`StorageError::Corruption`] if a table is damaged. A damaged value is only counted.
pub fn verify_slice(
    store: &dyn Read,
    from: &[u8],
    bytes_max: u64,
) -> Result<VerifiedSlice, StorageError> {
    let mut slice = VerifiedSlice::default();
    store.scan_partial(from, &prefix_end(&[]), &mut |key, record, is_damaged| {
        slice.bytes = slice.bytes.saturating_add(record_cost(key, record));
        slice.damaged = slice.damaged.saturating_add(u64::from(is_damaged));
        slice.add_to_shard(key, record);
        if slice.bytes < bytes_max {
            return ControlFlow::Continue(());
        }
        slice.next = Some([key, &[0]].concat());
        ControlFlow::Break(())
    })?;
    Ok(slice)
}

#[cfg(test)]
mod tests {
    use meridian_storage::{Batch, Durability, Engine, MemoryEngine};

    use super::*;

    fn store() -> MemoryEngine {
        let (engine, mut batch) = (MemoryEngine::new(), Batch::new());
        for first in [0x01_u8, 0x20, 0x81, 0x90] {
            batch.put(vec![first], vec![0; 9]);
        }
        engine.write(&batch, Durability::Synced).unwrap();
        engine
    }

    #[test]
    fn slices_cover_every_record_once() {
        let (store, mut from, mut bytes) = (store(), Some(Vec::new()), 0);
        while let Some(key) = from {
            let slice = verify_slice(&store, &key, 1).unwrap();
            (from, bytes) = (slice.next, bytes + slice.bytes);
        }
        assert_eq!(bytes, 4 * (10 + SCRUB_RECORD_BYTES));
    }

    #[test]
    fn slice_sums_the_versions_of_each_shard() {
        let (store, mut batch) = (MemoryEngine::new(), Batch::new());
        let prefix = |shard| ShardPrefix {
            keyspace: crate::ids::KeyspaceId::DEFAULT,
            shard: crate::ids::ShardId(shard),
        };
        for (shard, key) in [(0, b"a"), (0, b"b"), (1, b"c")] {
            batch.put(VersionKey::encode(prefix(shard), key), vec![0; 100]);
        }
        batch.put(vec![0x90], vec![0; 100]);
        store.write(&batch, Durability::Synced).unwrap();
        let one = VersionKey::encode(prefix(0), b"a").len() as u64 + 100;
        let slice = verify_slice(&store, &[], u64::MAX).unwrap();
        assert_eq!(slice.shard_bytes, [(prefix(0), 2 * one), (prefix(1), one)]);
    }

    #[test]
    fn damaged_table_is_an_error() {
        let store = store();
        store.corrupt(&[0x90]);
        let result = verify_slice(&store, &[], u64::MAX);
        assert!(matches!(result, Err(StorageError::Corruption { .. })));
    }
}
