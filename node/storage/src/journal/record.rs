//! The encoding of the changes in a frame.
//!
//! ```text
//! change  0 (put) or 1 (put of a stream record), key, record
//!         2 (delete), key
//!         3 (delete a range), key, key
//! key     length varint, bytes
//! record  pieces, 0
//! piece   length × 2 varint, bytes
//!         length × 2 + 1 varint, offset of the bytes in this segment u32, their CRC-32C u32
//! ```

use az::SaturatingAs;
use bytes::{Buf, BufMut};

pub(super) const PUT: u8 = 0;
pub(super) const PUT_STREAM: u8 = 1;
pub(super) const DELETE: u8 = 2;
pub(super) const DELETE_RANGE: u8 = 3;

/// A part of a record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Piece<'a> {
    Bytes(&'a [u8]),
    Reference {
        offset: u32,
        len: usize,
        checksum: u32,
    },
}

impl Piece<'_> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Bytes([]) => {}
            Self::Bytes(bytes) => {
                put_varint(out, bytes.len() * 2);
                out.put_slice(bytes);
            }
            Self::Reference {
                offset,
                len,
                checksum,
            } => {
                put_varint(out, len * 2 + 1);
                out.put_u32(offset);
                out.put_u32(checksum);
            }
        }
    }
}

pub(super) fn end_record(out: &mut Vec<u8>) {
    out.put_u8(0);
}

pub(super) fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    put_varint(out, key.len());
    out.put_slice(key);
}

fn put_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.put_u8((number & 0x7f).saturating_as::<u8>() | 0x80);
        number >>= 7;
    }
    out.put_u8(number.saturating_as());
}

fn take_varint(input: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for shift in (0..35).step_by(7) {
        let byte = input.try_get_u8().ok()?;
        number |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

pub(super) fn take_key<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_varint(input)?;
    input.split_off(..len)
}

/// Decodes a record, and passes its pieces to `visit`. Returns `None` if `visit` does, or if the
/// encoding is invalid.
pub(super) fn take_record<'a>(
    input: &mut &'a [u8],
    mut visit: impl FnMut(Piece<'a>) -> Option<()>,
) -> Option<()> {
    loop {
        let tag = take_varint(input)?;
        visit(match (tag / 2, tag % 2) {
            (0, 0) => return Some(()),
            (len, 0) => Piece::Bytes(input.split_off(..len)?),
            (len, _) => Piece::Reference {
                offset: input.try_get_u32().ok()?,
                len,
                checksum: input.try_get_u32().ok()?,
            },
        })?;
    }
}
