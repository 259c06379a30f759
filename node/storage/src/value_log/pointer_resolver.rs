//! Resolves the pointers of a stored record by reading its values from the value files. Records
//! with unreadable values are added to the engine's list of damaged records.

use bytes::Bytes;

use super::damage_list::DamageList;
use super::partial_record::{DamagedValue, PartialRecord, write_checksum, write_stand_in};
use super::pointer;
use super::value_files::{self, PinnedFiles};
use crate::StorageError;

/// Reads the values that records point to from a fixed set of value files, which cannot be deleted
/// meanwhile.
#[derive(Clone, Copy)]
pub(super) struct PointerResolver<'a> {
    pub(super) files: &'a PinnedFiles,
    pub(super) damage: &'a DamageList,
}

/// A record with its values filled in from the value files. If values are damaged, it contains
/// placeholder bytes for them, and the error of the first one.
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

impl PointerResolver<'_> {
    /// Returns `true` if this resolver has every value file that `record` points to. The record
    /// must begin with a header of pointers.
    pub(super) fn has_all_files(self, record: &[u8]) -> Result<bool, StorageError> {
        let (externals, _) = pointer::decode(record)?;
        let mut files = externals.iter().map(|external| external.pointer.file);
        Ok(files.all(|file| self.files.contains_key(&file)))
    }

    /// Reads the values that a stored record points to, and returns the record with them filled in.
    pub(super) fn resolve(self, key: &[u8], record: &[u8]) -> Result<ResolvedRecord, StorageError> {
        let (mut damaged, mut first_error) = (Vec::new(), None);
        let bytes = pointer::reassemble(record, |external, into| {
            match value_files::read_value(self.files, external.pointer, into) {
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

/// Expands a stored record without reading any value file: each value in such a file is replaced by
/// placeholder bytes of the same length.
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
