//! Resolves the pointers of a stored record by reading its values from the value files. Records
//! with damaged values are added to the damage list.

use bytes::Bytes;

use super::damage::DamageList;
use super::files::{self, PinnedFiles};
use super::partial::{DamagedValue, PartialRecord, write_checksum, write_stand_in};
use super::pointer;
use crate::StorageError;

/// Reads the external values of records from a fixed set of pinned files.
#[derive(Clone, Copy)]
pub(super) struct Resolver<'a> {
    pub(super) files: &'a PinnedFiles,
    pub(super) damage: &'a DamageList,
}

/// A record with its values filled in. If values are damaged, it contains stand-ins and the error
/// of the first damaged value.
pub(super) struct ResolvedRecord {
    pub(super) record: PartialRecord,
    error: Option<StorageError>,
}

impl ResolvedRecord {
    /// Wraps a record that has no values in value files.
    pub(super) const fn inline(record: Bytes) -> Self {
        Self {
            record: PartialRecord::intact(record),
            error: None,
        }
    }

    /// Returns the record, or an error if one of its values is damaged.
    pub(super) fn into_intact(self) -> Result<Bytes, StorageError> {
        self.error.map_or(Ok(self.record.bytes), Err)
    }
}

impl Resolver<'_> {
    /// Returns `true` if every file that `record` points to is in the pinned set. The record must
    /// have a pointer header.
    pub(super) fn has_all_files(self, record: &[u8]) -> Result<bool, StorageError> {
        let (externals, _) = pointer::decode(record)?;
        let mut files = externals.iter().map(|external| external.pointer.file);
        Ok(files.all(|file| self.files.contains_key(&file)))
    }

    /// Reads the external values of a record with a pointer header, and returns the complete
    /// record.
    pub(super) fn resolve(self, key: &[u8], record: &[u8]) -> Result<ResolvedRecord, StorageError> {
        let (mut damaged, mut first_error) = (Vec::new(), None);
        let bytes = pointer::reassemble(record, |external, into| {
            match files::read_value(self.files, external.pointer, into) {
                Err(error @ StorageError::Corruption { .. }) => {
                    self.damage.add(key, external.pointer.file, &error);
                    first_error.get_or_insert(error);
                    write_stand_in(external.pointer, into);
                    let file = self.files.get(&external.pointer.file).cloned();
                    damaged.push(DamagedValue { external, file });
                    Ok(())
                }
                other => other,
            }
        })?;
        let bytes = Bytes::from(bytes);
        Ok(ResolvedRecord {
            record: PartialRecord { bytes, damaged },
            error: first_error,
        })
    }
}

/// Returns a stored record with a stand-in for each value that is in a value file.
pub(super) fn with_stand_ins(record: Bytes) -> Result<Bytes, StorageError> {
    if !pointer::has_header(&record) {
        return Ok(record);
    }
    let bytes = pointer::reassemble(&record, |external, into| {
        // The other bytes stay zero, which costs nothing for a large allocation.
        write_checksum(external.pointer, into);
        Ok(())
    });
    bytes.map(Bytes::from)
}
