//! Which records name a file: noted in the batch that writes them, so that whoever empties the file finds them.
//!
//! `[0xff][file u32 BE][number u64 BE]` to, for each record, `[length u16 BE][key]`. A record may have been changed since, or be gone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes};

use super::ApartEngine;
use super::place::{Part, corrupt};
use crate::{Batch, Durability, StorageError};

/// First byte of these keys. Nobody above has such ones or sees these.
const OWN: u8 = 0xff;
const PREFIX_BYTES: usize = 1 + 4;

/// Keys of records, one behind the other, for each file that they name.
pub(super) type Named = BTreeMap<u32, Vec<u8>>;

/// Numbers what is noted. A file is only noted by the start that has made it, so each start begins anew.
#[derive(Debug, Default)]
pub(super) struct Owners {
    noted: AtomicU64,
}

pub(super) fn is_own(key: &[u8]) -> bool {
    key.first() == Some(&OWN)
}

/// A record names these places.
pub(super) fn note(named: &mut Named, key: &[u8], parts: &[Part]) {
    let files: BTreeSet<u32> = parts.iter().map(|part| part.place.file).collect();
    for file in files {
        let keys = named.entry(file).or_default();
        keys.put_u16(u16::try_from(key.len()).unwrap_or(u16::MAX));
        keys.extend_from_slice(key);
    }
}

impl Owners {
    /// Puts what was noted into the batch that brings the records.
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
    /// The keys of all records that have named a file.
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

    /// Forgets who has named a file.
    pub(super) fn drop_owners(&self, file: u32) -> Result<(), StorageError> {
        let (from, mut batch) = (prefix(file), Batch::new());
        let to = crate::prefix_end(&from);
        self.records.scan(&from, &to, &mut |key, _| {
            batch.delete(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        self.records.write(&batch, Durability::Buffered)
    }

    /// Checks, at a start, the files that are in the index but not on disk. A crash can leave the index entries of a collected file, and
    /// those are dropped. If a record still refers to such a file, nothing is written, so that the operator can put the file back.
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

    /// The numbers of the files that have index entries.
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
