//! Back references: an index from each value file to the keys of the records that point to it.
//!
//! An index entry is written in the same batch as its records, so that garbage collection finds
//! every record that points to a file. The key of an entry is `[0xff][file u32 BE][number u64 BE]`,
//! and its value is `[length u16 BE][key]` for each record. Entries can be stale: a record may
//! since have been changed or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use az::SaturatingAs;
use bytes::{Buf, BufMut, Bytes};

use super::ValueLogEngine;
use super::pointer::{ExternalValue, corruption_error};
use crate::{Batch, Durability, KeyRange, StorageError};

/// The first byte of every key in the index from value files to records. Callers of the engine do
/// not use such keys, and reads do not return them.
const INDEX_TAG: u8 = 0xff;
const PREFIX_BYTES: usize = 1 + 4;

/// For each value file, the concatenated, length-prefixed keys of the records that point to it.
pub(super) type KeysByFile = BTreeMap<u32, Vec<u8>>;

/// Writes the entries of the index from value files to records, and assigns each a sequence number.
/// The numbers restart at zero whenever the engine is opened, because a file gets entries only
/// during the run that created it.
#[derive(Debug, Default)]
pub(super) struct BackReferenceWriter {
    next_sequence: AtomicU64,
}

pub(super) fn is_index_key(key: &[u8]) -> bool {
    key.first() == Some(&INDEX_TAG)
}

/// Adds a record's `key` to `keys_by_file`, once for each value file that holds one of its values.
pub(super) fn add_record(keys_by_file: &mut KeysByFile, key: &[u8], externals: &[ExternalValue]) {
    let files: BTreeSet<u32> = externals
        .iter()
        .map(|external| external.pointer.file)
        .collect();
    for file in files {
        let keys = keys_by_file.entry(file).or_default();
        keys.put_u16(key.len().saturating_as::<u16>());
        keys.extend_from_slice(key);
    }
}

impl BackReferenceWriter {
    /// Adds to `batch` one index entry per value file, which lists the keys of the batch's records
    /// that point to that file.
    pub(super) fn add_to_batch(&self, keys_by_file: KeysByFile, batch: &mut Batch) {
        for (file, keys) in keys_by_file {
            let mut key = file_prefix(file);
            key.put_u64(self.next_sequence.fetch_add(1, Ordering::Relaxed));
            batch.put(key, keys);
        }
    }
}

fn file_prefix(file: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(PREFIX_BYTES + 8);
    key.put_u8(INDEX_TAG);
    key.put_u32(file);
    key
}

fn parse_file_number(key: &[u8]) -> Option<u32> {
    let (&[_, a, b, c, d], _) = key.split_first_chunk::<PREFIX_BYTES>()?;
    Some(u32::from_be_bytes([a, b, c, d]))
}

impl ValueLogEngine {
    /// Returns the range of the index in the underlying engine. Its entries contain the keys of records.
    pub fn back_reference_range() -> KeyRange {
        (vec![INDEX_TAG], crate::prefix_end(&[INDEX_TAG]))
    }

    /// Returns the keys of all records that have ever pointed to `file`.
    pub(super) fn referencing_keys(&self, file: u32) -> Result<BTreeSet<Bytes>, StorageError> {
        let (from, mut keys, mut is_valid) = (file_prefix(file), BTreeSet::new(), true);
        let mut add = |_: &[u8], mut encoded: &[u8]| {
            while !encoded.is_empty() && is_valid {
                let len = encoded.try_get_u16().map_or(usize::MAX, usize::from);
                is_valid = encoded.len() >= len;
                let (key, rest) = encoded.split_at(len.min(encoded.len()));
                keys.insert(Bytes::copy_from_slice(key));
                encoded = rest;
            }
            ControlFlow::Continue(())
        };
        let to = crate::prefix_end(&from);
        self.records.scan(&from, &to, &mut add)?;
        if is_valid {
            return Ok(keys);
        }
        Err(corruption_error(format!(
            "cannot decode the index of records that refer to value file {file}"
        )))
    }

    /// Deletes the back references of `file`: the index entries that list the records that have
    /// pointed to it.
    pub(super) fn delete_back_refs(&self, file: u32) -> Result<(), StorageError> {
        let (from, mut batch) = (file_prefix(file), Batch::new());
        let to = crate::prefix_end(&from);
        self.records.scan(&from, &to, &mut |key, _| {
            batch.delete(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        self.records.write(&batch, Durability::Buffered)
    }

    /// Checks at startup for value files that records have pointed to, but that are not on disk.
    ///
    /// A crash can leave behind the index entries of a garbage-collected file, and such entries are
    /// deleted. If a record still refers to a missing file, this fails without writing anything, so
    /// that the operator can put the file back.
    pub(super) fn check_missing_files(&self) -> Result<(), StorageError> {
        let pinned = self.files.pin();
        let mut absent = self.indexed_files()?;
        absent.retain(|file| !pinned.contains_key(file));
        self.check_unreferenced(&absent)?;
        absent
            .iter()
            .try_for_each(|file| self.delete_back_refs(*file))
    }

    /// Fails if a record refers to one of the `absent` files.
    pub(super) fn check_unreferenced(&self, absent: &[u32]) -> Result<(), StorageError> {
        let mut files = Vec::new();
        for file in absent {
            if self.is_referenced(*file)? {
                files.push(*file);
            }
        }
        if !files.is_empty() {
            return Err(StorageError::MissingValueFiles { files });
        }
        Ok(())
    }

    /// Returns the numbers of the value files that appear in the index from files to records.
    fn indexed_files(&self) -> Result<Vec<u32>, StorageError> {
        let (mut files, mut next) = (Vec::new(), Some(0));
        let end = crate::prefix_end(&[INDEX_TAG]);
        while let Some(from) = next.take() {
            self.records.scan(&file_prefix(from), &end, &mut |key, _| {
                next = parse_file_number(key);
                ControlFlow::Break(())
            })?;
            files.extend(next);
            next = next.and_then(|file| file.checked_add(1));
        }
        Ok(files)
    }

    fn is_referenced(&self, file: u32) -> Result<bool, StorageError> {
        for key in self.referencing_keys(file)? {
            if !self.read_values_in_file(&key, file)?.1.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
