//! Back references: an index from each value file to the keys of the records that point to it.
//!
//! An index entry is written in the same batch as its records, so that garbage collection finds
//! every record that points to a file. The key of an entry is `[0xff][file u32 BE][number u64 BE]`,
//! and its value is `[length u16 BE][key]` for each record. Entries can be stale: a record may
//! since have been changed or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes};

use super::ApartEngine;
use super::place::{Part, corrupt};
use crate::{Batch, Durability, StorageError};

/// The first byte of every index key. Callers of the engine do not use such keys, and reads do not
/// return them.
const OWN: u8 = 0xff;
const PREFIX_BYTES: usize = 1 + 4;

/// For each value file, the concatenated, length-prefixed keys of the records that point to it.
pub(super) type Named = BTreeMap<u32, Vec<u8>>;

/// Assigns sequence numbers to index entries. The numbers restart at zero whenever the engine is
/// opened, because a file gets entries only during the run that created it.
#[derive(Debug, Default)]
pub(super) struct Owners {
    noted: AtomicU64,
}

pub(super) fn is_own(key: &[u8]) -> bool {
    key.first() == Some(&OWN)
}

/// Adds `key` to `keys_by_file` for each file that contains one of the record's external values.
pub(super) fn note(named: &mut Named, key: &[u8], parts: &[Part]) {
    let files: BTreeSet<u32> = parts.iter().map(|part| part.place.file).collect();
    for file in files {
        let keys = named.entry(file).or_default();
        keys.put_u16(u16::try_from(key.len()).unwrap_or(u16::MAX));
        keys.extend_from_slice(key);
    }
}

impl Owners {
    /// Adds one index entry per file to the batch that writes the records.
    pub(super) fn put(&self, named: Named, batch: &mut Batch) {
        for (file, keys) in named {
            let mut key = prefix(file);
            key.put_u64(self.noted.fetch_add(1, Ordering::Relaxed));
            batch.put(key, keys);
        }
    }
}

fn prefix(file: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(PREFIX_BYTES + 8);
    key.put_u8(OWN);
    key.put_u32(file);
    key
}

fn file_of(key: &[u8]) -> Option<u32> {
    let (&[_, a, b, c, d], _) = key.split_first_chunk::<PREFIX_BYTES>()?;
    Some(u32::from_be_bytes([a, b, c, d]))
}

impl ApartEngine {
    /// Returns the keys of all records that have ever pointed to `file`.
    pub(super) fn owners(&self, file: u32) -> Result<BTreeSet<Bytes>, StorageError> {
        let (from, mut keys, mut is_whole) = (prefix(file), BTreeSet::new(), true);
        let mut add = |_: &[u8], mut noted: &[u8]| {
            while !noted.is_empty() && is_whole {
                let len = noted.try_get_u16().map_or(usize::MAX, usize::from);
                is_whole = noted.len() >= len;
                let (key, rest) = noted.split_at(len.min(noted.len()));
                keys.insert(Bytes::copy_from_slice(key));
                noted = rest;
            }
            ControlFlow::Continue(())
        };
        let to = crate::prefix_end(&from);
        self.records.scan(&from, &to, &mut add)?;
        if is_whole {
            return Ok(keys);
        }
        Err(corrupt(format!(
            "cannot decode the index of records that refer to value file {file}"
        )))
    }

    /// Deletes the index entries of `file`.
    pub(super) fn drop_owners(&self, file: u32) -> Result<(), StorageError> {
        let (from, mut batch) = (prefix(file), Batch::new());
        let to = crate::prefix_end(&from);
        self.records.scan(&from, &to, &mut |key, _| {
            batch.delete(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        self.records.write(&batch, Durability::Buffered)
    }

    /// Checks, at startup, the files that are in the index but not on disk.
    ///
    /// A crash can leave behind the index entries of a garbage-collected file, and such entries are
    /// deleted. If a record still refers to a missing file, this fails without writing anything, so
    /// that the operator can put the file back.
    pub(super) fn check_missing_files(&self) -> Result<(), StorageError> {
        let pinned = self.files.pin();
        let mut absent = self.indexed_files()?;
        absent.retain(|file| !pinned.contains_key(file));
        let mut files = Vec::new();
        for file in &absent {
            if self.is_referenced(*file)? {
                files.push(*file);
            }
        }
        if !files.is_empty() {
            return Err(StorageError::MissingValueFiles { files });
        }
        absent.iter().try_for_each(|file| self.drop_owners(*file))
    }

    /// Returns the numbers of the files that have index entries.
    fn indexed_files(&self) -> Result<Vec<u32>, StorageError> {
        let (mut files, mut next) = (Vec::new(), Some(0));
        let end = crate::prefix_end(&[OWN]);
        while let Some(from) = next.take() {
            self.records.scan(&prefix(from), &end, &mut |key, _| {
                next = file_of(key);
                ControlFlow::Break(())
            })?;
            files.extend(next);
            next = next.and_then(|file| file.checked_add(1));
        }
        Ok(files)
    }

    fn is_referenced(&self, file: u32) -> Result<bool, StorageError> {
        for key in self.owners(file)? {
            if !self.named(&key, file)?.1.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
