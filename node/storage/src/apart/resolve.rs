//! Joins a stored record with its values from the value files, and lists the damage that it finds.

use bytes::Bytes;

use super::damage::DamageList;
use super::files::{self, Pinned};
use super::partial::{DamagedValue, PartialRecord, write_checksum, write_stand_in};
use super::place;
use crate::StorageError;

/// Reads values from a fixed set of files.
#[derive(Clone, Copy)]
pub(super) struct Resolver<'a> {
    pub(super) files: &'a Pinned,
    pub(super) damage: &'a DamageList,
}

/// A record with stand-ins, and the error of its first damaged value.
pub(super) struct Resolved {
    pub(super) record: PartialRecord,
    error: Option<StorageError>,
}

impl Resolved {
    /// A record that has no values in files.
    pub(super) const fn inline(record: Bytes) -> Self {
        Self {
            record: PartialRecord::intact(record),
            error: None,
        }
    }

    /// The record, or an error if one of its values is damaged.
    pub(super) fn intact(self) -> Result<Bytes, StorageError> {
        self.error.map_or(Ok(self.record.bytes), Err)
    }
}

impl Resolver<'_> {
    /// Whether every file that a marked record refers to is in the set.
    pub(super) fn has_files_of(self, record: &[u8]) -> Result<bool, StorageError> {
        let (parts, _) = place::parts(record)?;
        let mut files = parts.iter().map(|part| part.place.file);
        Ok(files.all(|file| self.files.contains_key(&file)))
    }

    /// Reads the values of a marked record.
    pub(super) fn resolve(self, key: &[u8], record: &[u8]) -> Result<Resolved, StorageError> {
        let (mut damaged, mut first_error) = (Vec::new(), None);
        let bytes = place::whole(record, |part, into| {
            match files::read_value(self.files, part.place, into) {
                Err(error @ StorageError::Corruption { .. }) => {
                    self.damage.add(key, part.place.file, &error);
                    first_error.get_or_insert(error);
                    write_stand_in(part.place, into);
                    let file = self.files.get(&part.place.file).cloned();
                    damaged.push(DamagedValue { part, file });
                    Ok(())
                }
                other => other,
            }
        })?;
        let bytes = Bytes::from(bytes);
        Ok(Resolved {
            record: PartialRecord { bytes, damaged },
            error: first_error,
        })
    }
}

/// Returns a stored record with a stand-in for each value that is in a value file.
pub(super) fn with_stand_ins(record: Bytes) -> Result<Bytes, StorageError> {
    if !place::is_marked(&record) {
        return Ok(record);
    }
    let bytes = place::whole(&record, |part, into| {
        // The other bytes stay zero, which costs nothing for a large allocation.
        write_checksum(part.place, into);
        Ok(())
    });
    bytes.map(Bytes::from)
}
