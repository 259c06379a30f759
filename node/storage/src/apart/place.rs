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

use bytes::{Buf, BufMut, Bytes};

use crate::StorageError;

/// The first byte of a pointer header. No record that the core writes begins with this byte.
const MARK: u8 = 0xff;
const FORMAT: u8 = 1;
const HEAD_BYTES: usize = 1 + 1 + 2;
const PART_BYTES: usize = 5 * 4;

/// The maximum number of external values in one record. Any further values stay inline.
pub(super) const PARTS_MAX: usize = 1 << 12;

/// The location, length and checksum of a value in a value file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) file: u32,
    /// The offset of the value in the file.
    pub(super) at: u32,
    pub(super) len: u32,
    pub(super) checksum: u32,
}

/// A value that is stored in a value file, together with its offset in the complete record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) start: u32,
    pub(super) place: Place,
}

impl Part {
    /// Returns the byte range of the value in the complete record.
    pub(super) fn range(self) -> Option<Range<usize>> {
        let start = usize::try_from(self.start).ok()?;
        Some(start..start.checked_add(usize::try_from(self.place.len).ok()?)?)
    }
}

/// Returns `true` if a record begins with the marker byte of a pointer header.
pub(super) fn is_marked(record: &[u8]) -> bool {
    record.first() == Some(&MARK)
}

/// Encodes a pointer header into a buffer that has capacity for `inline_len` more bytes.
fn begin(parts: &[Part], rest_bytes: usize) -> Vec<u8> {
    let mut record = Vec::with_capacity(HEAD_BYTES + parts.len() * PART_BYTES + rest_bytes);
    record.put_u8(MARK);
    record.put_u8(FORMAT);
    record.put_u16(u16::try_from(parts.len()).unwrap_or(u16::MAX));
    for Part { start, place } in parts {
        for number in [*start, place.file, place.at, place.len, place.checksum] {
            record.put_u32(number);
        }
    }
    record
}

/// Encodes a stored record from its external values and its inline bytes.
pub(super) fn rejoined(parts: &[Part], rest: &[u8]) -> Bytes {
    let mut record = begin(parts, rest.len());
    record.extend_from_slice(rest);
    Bytes::from(record)
}

/// Encodes a complete record, replacing `externals` by pointers. The external values must be in
/// ascending order and must not overlap.
pub(super) fn without(record: &[u8], parts: &[Part]) -> Bytes {
    let ranges = || parts.iter().filter_map(|part| part.range());
    let apart: usize = ranges().map(|range| range.len()).sum();
    let mut left = begin(parts, record.len().saturating_sub(apart));
    let mut from = 0;
    for range in ranges() {
        left.extend_from_slice(record.get(from..range.start).unwrap_or_default());
        from = range.end;
    }
    left.extend_from_slice(record.get(from..).unwrap_or_default());
    Bytes::from(left)
}

/// Decodes a record with a pointer header into its external values and its inline bytes.
pub(super) fn parts(record: &[u8]) -> Result<(Vec<Part>, &[u8]), StorageError> {
    let damaged = || {
        corrupt("a stored record is corrupt: cannot decode its references to values in value files")
    };
    let (head, mut rest) = record.split_at_checked(HEAD_BYTES).ok_or_else(damaged)?;
    let &[MARK, FORMAT, high, low] = head else {
        return Err(damaged());
    };
    let count = usize::from(u16::from_be_bytes([high, low]));
    let (mut numbers, left) = rest
        .split_at_checked(count * PART_BYTES)
        .ok_or_else(damaged)?;
    rest = left;
    let parts = (0..count).map(|_| Part {
        start: numbers.get_u32(),
        place: Place {
            file: numbers.get_u32(),
            at: numbers.get_u32(),
            len: numbers.get_u32(),
            checksum: numbers.get_u32(),
        },
    });
    Ok((parts.collect(), rest))
}

/// Rebuilds the complete record from a record with a pointer header. `read` fills in each external
/// value.
pub(super) fn whole(
    record: &[u8],
    mut read: impl FnMut(Part, &mut [u8]) -> Result<(), StorageError>,
) -> Result<Vec<u8>, StorageError> {
    let (parts, mut rest) = parts(record)?;
    let damaged = || {
        corrupt(
            "a stored record is corrupt: two of its references to values in value files overlap",
        )
    };
    let value_bytes: usize = parts
        .iter()
        .map(|part| part.range().map_or(0, |range| range.len()))
        .sum();
    let (mut whole, mut filled) = (vec![0; value_bytes + rest.len()], 0);
    for part in parts {
        let range = part.range().ok_or_else(damaged)?;
        let gap = whole.get_mut(filled..range.start).ok_or_else(damaged)?;
        gap.copy_from_slice(rest.split_off(..gap.len()).ok_or_else(damaged)?);
        filled = range.end;
        read(part, whole.get_mut(range).ok_or_else(damaged)?)?;
    }
    // The values and gaps so far are in bounds and do not overlap, so the remaining inline bytes
    // fit exactly.
    whole
        .get_mut(filled..)
        .ok_or_else(damaged)?
        .copy_from_slice(rest);
    Ok(whole)
}

pub(super) fn corrupt(detail: impl Into<String>) -> StorageError {
    StorageError::Corruption {
        detail: detail.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Splits a record at the offsets in `cuts`, and returns every second piece as an external
    /// value.
    fn pieces(record: &[u8], mut cuts: Vec<usize>) -> Vec<Part> {
        for cut in &mut cuts {
            *cut %= record.len() + 1;
        }
        cuts.sort_unstable();
        let number = |number: usize| u32::try_from(number).unwrap();
        let place = |range: &Range<usize>| Place {
            file: 7,
            at: number(range.start),
            len: number(range.len()),
            checksum: 0,
        };
        let (pairs, _) = cuts.as_chunks::<2>();
        let ranges = pairs.iter().map(|[from, to]| *from..*to);
        let part = |range: Range<usize>| Part {
            start: number(range.start),
            place: place(&range),
        };
        ranges.map(part).collect()
    }

    proptest! {
        #[test]
        fn a_record_is_whole_again_with_its_values(record: Vec<u8>, cuts in prop::collection::vec(any::<usize>(), 0..9)) {
            let parts = pieces(&record, cuts);
            let left = without(&record, &parts);
            let whole = whole(&left, |part, value| {
                let at = usize::try_from(part.place.at).unwrap();
                value.copy_from_slice(&record[at..at + value.len()]);
                Ok(())
            });
            prop_assert_eq!(whole, Ok(record));
        }

        #[test]
        fn foreign_bytes_never_panic(mut record: Vec<u8>) {
            let read = |record: &[u8]| whole(record, |_, _| Err(corrupt("no file")));
            let _read_or_refused = read(&record).is_ok();
            record.splice(0..0, [MARK, FORMAT, 0]);
            let _read_or_refused = read(&record).is_ok();
        }
    }
}
