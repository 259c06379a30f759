//! Partial records: records that can be read although some of their values are damaged.
//!
//! A writer that replaces a value needs the rest of the record, but not the value itself. A damaged
//! value is therefore read as a *stand-in*: placeholder bytes of the same length that depend only
//! on the value's checksum. A writer that keeps the value writes a [`PartialRecord`] back. The new
//! record points to the same damaged bytes, so reading it still fails and a stand-in is never
//! stored.

use std::ops::Range;
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;

use super::pointer::{ExternalValue, ValuePointer};
use super::value_files::ValueFile;
use crate::StorageError;

/// Computes the checksum (CRC-32C) that detects corruption of a value in a value file.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

/// A value that could not be read, and its position in a record.
#[derive(Clone, Debug)]
pub struct DamagedValue {
    pub(super) external: ExternalValue,
    /// A handle that keeps the value's file from being deleted while a writer may still store a
    /// record that points to it. `None` if the file is missing.
    pub(super) file: Option<Arc<ValueFile>>,
}

impl PartialEq for DamagedValue {
    fn eq(&self, other: &Self) -> bool {
        self.external == other.external
    }
}

impl Eq for DamagedValue {}

impl DamagedValue {
    /// Returns the byte range in the record of the placeholder bytes that replace this value.
    pub fn range(&self) -> Range<usize> {
        self.external.range().unwrap_or_default()
    }

    /// Returns `true` if `value` has the length and the checksum of the damaged value.
    pub fn matches(&self, value: &[u8]) -> bool {
        value.len() == self.range().len() && checksum(value) == self.external.pointer.checksum
    }

    /// Writes `value` over the damaged bytes, which repairs every record that points to them. Returns
    /// `false` and writes nothing if `value` does not match, or if the file is missing.
    ///
    /// # Errors
    /// Returns disk errors. The value may then still be damaged.
    pub fn repair(&self, value: &[u8]) -> Result<bool, StorageError> {
        let Some(file) = self.file.as_ref().filter(|_| self.matches(value)) else {
            return Ok(false);
        };
        file.overwrite(self.external.pointer, value)?;
        Ok(true)
    }

    /// Returns the same damaged value, positioned at offset `start` of a new record with the same
    /// key.
    #[must_use]
    pub fn moved_to(&self, start: usize) -> Self {
        let mut moved = self.clone();
        moved.external.start = start.saturating_as::<u32>();
        moved
    }
}

/// A record in which each damaged value is replaced by a stand-in (placeholder bytes of the same
/// length).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialRecord {
    /// The bytes of the record, with placeholder bytes in place of each damaged value.
    pub bytes: Bytes,
    /// The damaged values, in ascending order of position. Empty if the record is intact.
    pub damaged: Vec<DamagedValue>,
}

impl PartialRecord {
    /// Wraps a record that has no damaged values.
    pub const fn intact(bytes: Bytes) -> Self {
        Self {
            bytes,
            damaged: Vec::new(),
        }
    }

    /// Returns the [`checksum`] that the record would have if none of its values were damaged.
    pub fn checksum(&self) -> u32 {
        let (mut sum, mut from) = (0, 0);
        for value in &self.damaged {
            let range = value.range();
            let before = self.bytes.get(from..range.start).unwrap_or_default();
            sum = crc32c::crc32c_append(sum, before);
            sum = crc32c::crc32c_combine(sum, value.external.pointer.checksum, range.len());
            from = range.end;
        }
        crc32c::crc32c_append(sum, self.bytes.get(from..).unwrap_or_default())
    }

    /// Returns a copy in which the damaged values that are readable again, for example because
    /// their file was restored, replace their placeholders. Garbage collection may have moved such
    /// a value in the meantime, so its old pointer must not be written back.
    pub(super) fn with_restored_values(&self) -> Self {
        let mut bytes = self.bytes.to_vec();
        let mut damaged = self.damaged.clone();
        damaged.retain(|value| {
            let target = value.file.as_ref().zip(bytes.get_mut(value.range()));
            target.is_none_or(|(file, into)| file.read(value.external.pointer, into).is_err())
        });
        for value in &damaged {
            let into = bytes.get_mut(value.range()).unwrap_or_default();
            write_stand_in(value.external.pointer, into);
        }
        let bytes = Bytes::from(bytes);
        Self { bytes, damaged }
    }
}

/// Fills `into` with the stand-in for an unreadable value: `0xff` bytes, then the value's checksum.
pub(super) fn write_stand_in(pointer: ValuePointer, into: &mut [u8]) {
    into.fill(0xff);
    write_checksum(pointer, into);
}

/// Writes the checksum of a value to the end of `into`.
pub(super) fn write_checksum(pointer: ValuePointer, into: &mut [u8]) {
    let checksum = pointer.checksum.to_le_bytes();
    for (byte, checksum_byte) in into.iter_mut().rev().zip(checksum) {
        *byte = checksum_byte;
    }
}
