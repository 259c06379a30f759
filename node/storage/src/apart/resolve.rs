//! Resolves the pointers of a stored record by reading its values from the value files. Records
//! with damaged values are added to the damage list.

use bytes::Bytes;

use super::damage::DamageList;
use super::files::{self, Pinned};
use super::partial::{DamagedValue, PartialRecord, write_checksum, write_stand_in};
use super::place;
use crate::StorageError;

/// Reads the external values of records from a fixed set of pinned files.
#[derive(Clone, Copy)]
pub(super) struct Resolver<'a> {
    pub(super) files: &'a Pinned,
    pub(super) damage: &'a DamageList,
}

/// A record with its values filled in. If values are damaged, it contains stand-ins and the error
/// of the first damaged value.
pub(super) struct Resolved {
    pub(super) record: PartialRecord,
    error: Option<StorageError>,
}

impl Resolved {
    /// Wraps a record that has no values in value files.
    pub(super) const fn inline(record: Bytes) -> Self {
        Self {
            record: PartialRecord::intact(record),
            error: None,
        }
    }

    /// Returns the record, or an error if one of its values is damaged.
    pub(super) fn intact(self) -> Result<Bytes, StorageError> {
        self.error.map_or(Ok(self.record.bytes), Err)
    }
}

impl Resolver<'_> {
    /// Returns `true` if every file that `record` points to is in the pinned set. The record must
    /// have a pointer header.
    pub(super) fn has_files_of(self, record: &[u8]) -> Result<bool, StorageError> {
        let (parts, _) = place::parts(record)?;
        let mut files = parts.iter().map(|part| part.place.file);
        Ok(files.all(|file| self.files.contains_key(&file)))
    }

    /// Reads the external values of a record with a pointer header, and returns the complete
    /// record.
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
