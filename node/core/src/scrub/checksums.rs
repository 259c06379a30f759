//! Reads all records of a store in bounded slices. The engine verifies the checksums of everything
//! that it reads, and lists the records whose values are damaged.

use std::ops::ControlFlow;

use meridian_storage::{Read, StorageError, prefix_end};

use crate::limits::SCRUB_RECORD_BYTES;

/// The result of reading one slice of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedSlice {
    /// The first key of the next slice, or `None` at the end of the store.
    pub next: Option<Vec<u8>>,
    /// The cost of the slice, in bytes.
    pub bytes: u64,
    /// The number of records in the slice that have a damaged value.
    pub damaged: u64,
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
    fn damaged_table_is_an_error() {
        let store = store();
        store.corrupt(&[0x90]);
        let result = verify_slice(&store, &[], u64::MAX);
        assert!(matches!(result, Err(StorageError::Corruption { .. })));
    }
}
