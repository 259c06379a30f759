//! The encoding of records whose large values are replaced by pointers into value files. This
//! module performs no I/O.
//!
//! ```text
//! record  MARKER, format u8, number of entries u16, the entries, the record's inline bytes
//! entry   offset in the record u32, file u32, offset in the file u32, length u32, CRC-32C u32
//! ```
//!
//! The part before the inline bytes is the *pointer header*, with one entry per external value. All
//! numbers are big-endian. A record without external values is stored unchanged, unless it begins
//! with the marker byte: it then gets a header without entries.

use std::ops::Range;

use az::SaturatingAs;
use bytes::{Buf, BufMut, Bytes};

use crate::StorageError;

/// The first byte of a stored record that begins with pointers into value files. No record that the
/// node passes to the engine begins with this byte.
const MARKER: u8 = 0xff;
const FORMAT: u8 = 1;
const HEADER_PREFIX_BYTES: usize = 1 + 1 + 2;
const ENTRY_BYTES: usize = 5 * 4;

/// The maximum number of values of one record that are stored in value files. Any further values
/// stay inline.
pub(super) const EXTERNAL_VALUES_MAX: usize = 1 << 12;

/// The location, length and checksum of a value in a value file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ValuePointer {
    pub(super) file: u32,
    /// The offset of the value in the file.
    pub(super) offset: u32,
    pub(super) len: u32,
    pub(super) checksum: u32,
}

/// A value that is stored in a value file, together with its offset in the complete record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExternalValue {
    pub(super) start: u32,
    pub(super) pointer: ValuePointer,
}

impl ExternalValue {
    /// Returns the byte range that the value occupies in its record once all values are filled in.
    pub(super) fn range(self) -> Option<Range<usize>> {
        let start = usize::try_from(self.start).ok()?;
        Some(start..start.checked_add(usize::try_from(self.pointer.len).ok()?)?)
    }
}

/// Returns `true` if a stored record begins with a pointer header (the list of its values that are
/// in value files), judging by its first byte.
pub(super) fn has_header(record: &[u8]) -> bool {
    record.first() == Some(&MARKER)
}

/// Encodes a record's pointer header into a buffer that has capacity for `inline_len` more bytes.
fn encode_header(externals: &[ExternalValue], inline_len: usize) -> Vec<u8> {
    let mut record =
        Vec::with_capacity(HEADER_PREFIX_BYTES + externals.len() * ENTRY_BYTES + inline_len);
    record.put_u8(MARKER);
    record.put_u8(FORMAT);
    record.put_u16(externals.len().saturating_as::<u16>());
    for ExternalValue { start, pointer } in externals {
        for number in [
            *start,
            pointer.file,
            pointer.offset,
            pointer.len,
            pointer.checksum,
        ] {
            record.put_u32(number);
        }
    }
    record
}

/// Encodes a stored record from the pointers to its values in value files, and the bytes that stay
/// inline.
pub(super) fn encode(externals: &[ExternalValue], inline_bytes: &[u8]) -> Bytes {
    let mut record = encode_header(externals, inline_bytes.len());
    record.extend_from_slice(inline_bytes);
    Bytes::from(record)
}

/// Returns the stored form of `record`, in which each value in `externals` is replaced by a pointer
/// into its value file. The values must be in ascending order and must not overlap.
pub(super) fn strip_values(record: &[u8], externals: &[ExternalValue]) -> Bytes {
    let ranges = || externals.iter().filter_map(|external| external.range());
    let external_bytes: usize = ranges().map(|range| range.len()).sum();
    let mut stripped = encode_header(externals, record.len().saturating_sub(external_bytes));
    let mut from = 0;
    for range in ranges() {
        stripped.extend_from_slice(record.get(from..range.start).unwrap_or_default());
        from = range.end;
    }
    stripped.extend_from_slice(record.get(from..).unwrap_or_default());
    Bytes::from(stripped)
}

/// Splits a stored record that begins with pointers into value files into those pointers and its
/// inline bytes.
pub(super) fn decode(record: &[u8]) -> Result<(Vec<ExternalValue>, &[u8]), StorageError> {
    let damaged = || {
        corruption_error(
            "a stored record is corrupt: cannot decode its references to values in value files",
        )
    };
    let (prefix, mut inline_bytes) = record
        .split_at_checked(HEADER_PREFIX_BYTES)
        .ok_or_else(damaged)?;
    let &[MARKER, FORMAT, high, low] = prefix else {
        return Err(damaged());
    };
    let count = usize::from(u16::from_be_bytes([high, low]));
    let (mut entries, after_entries) = inline_bytes
        .split_at_checked(count * ENTRY_BYTES)
        .ok_or_else(damaged)?;
    inline_bytes = after_entries;
    let externals = (0..count).map(|_| ExternalValue {
        start: entries.get_u32(),
        pointer: ValuePointer {
            file: entries.get_u32(),
            offset: entries.get_u32(),
            len: entries.get_u32(),
            checksum: entries.get_u32(),
        },
    });
    Ok((externals.collect(), inline_bytes))
}

/// Rebuilds the original record from a stored record that points into value files. `read` fills in
/// each value that it points to.
pub(super) fn reassemble(
    record: &[u8],
    mut read: impl FnMut(ExternalValue, &mut [u8]) -> Result<(), StorageError>,
) -> Result<Vec<u8>, StorageError> {
    let (externals, mut inline_bytes) = decode(record)?;
    let damaged = || {
        corruption_error(
            "a stored record is corrupt: two of its references to values in value files overlap",
        )
    };
    let value_bytes: usize = externals
        .iter()
        .map(|external| external.range().map_or(0, |range| range.len()))
        .sum();
    let (mut complete, mut filled) = (vec![0; value_bytes + inline_bytes.len()], 0);
    for external in externals {
        let range = external.range().ok_or_else(damaged)?;
        let gap = complete.get_mut(filled..range.start).ok_or_else(damaged)?;
        gap.copy_from_slice(inline_bytes.split_off(..gap.len()).ok_or_else(damaged)?);
        filled = range.end;
        read(external, complete.get_mut(range).ok_or_else(damaged)?)?;
    }
    // The values and gaps so far are in bounds and do not overlap, so the remaining inline bytes
    // fit exactly.
    complete
        .get_mut(filled..)
        .ok_or_else(damaged)?
        .copy_from_slice(inline_bytes);
    Ok(complete)
}

pub(super) fn corruption_error(detail: impl Into<String>) -> StorageError {
    StorageError::Corruption {
        detail: detail.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Splits a record at the offsets in `cuts`, and describes every second piece as a value that
    /// is stored in a value file.
    fn split_into_externals(record: &[u8], mut cuts: Vec<usize>) -> Vec<ExternalValue> {
        for cut in &mut cuts {
            *cut %= record.len() + 1;
        }
        cuts.sort_unstable();
        let number = |number: usize| u32::try_from(number).unwrap();
        let pointer = |range: &Range<usize>| ValuePointer {
            file: 7,
            offset: number(range.start),
            len: number(range.len()),
            checksum: 0,
        };
        let (pairs, _) = cuts.as_chunks::<2>();
        let ranges = pairs.iter().map(|[from, to]| *from..*to);
        let external = |range: Range<usize>| ExternalValue {
            start: number(range.start),
            pointer: pointer(&range),
        };
        ranges.map(external).collect()
    }

    proptest! {
        #[test]
        fn stripped_record_reassembles_to_the_original(record: Vec<u8>, cuts in prop::collection::vec(any::<usize>(), 0..9)) {
            let parts = split_into_externals(&record, cuts);
            let left = strip_values(&record, &parts);
            let whole = reassemble(&left, |part, value| {
                let at = usize::try_from(part.pointer.offset).unwrap();
                value.copy_from_slice(&record[at..at + value.len()]);
                Ok(())
            });
            prop_assert_eq!(whole, Ok(record));
        }

        #[test]
        fn arbitrary_bytes_never_panic(mut record: Vec<u8>) {
            let read = |record: &[u8]| reassemble(record, |_, _| Err(corruption_error("no file")));
            let _read_or_refused = read(&record).is_ok();
            record.splice(0..0, [MARKER, FORMAT, 0]);
            let _read_or_refused = read(&record).is_ok();
        }
    }
}
