//! The format of a frame, which holds the batches that one fsync makes durable.
//!
//! ```text
//! frame   header, changes, zeros up to the next page
//! header  frame number u64, segment u32, offset u32, length of the changes u32, zero sectors u32,
//!         CRC-32C of the changes u32, CRC-32C of the preceding fields u32
//! ```
//!
//! A power loss leaves sectors of zeros. The header counts those that the frame was written with, so
//! that a value of zeros cannot make damage look like a power loss.

use std::ops::Range;

use az::SaturatingAs;
use bytes::{Buf, BufMut};
use crc32c::crc32c;

pub(super) const HEADER_BYTES: usize = 32;

const SECTORS_PER_PAGE: usize = 8;

/// The identity of a frame, and where it is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FramePlace {
    pub(super) number: u64,
    pub(super) segment: u32,
    pub(super) offset: u32,
}

/// A valid frame in a segment.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) number: u64,
    pub(super) changes: Range<usize>,
    pub(super) end: usize,
}

/// The reason why there is no valid frame at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The file ends too early, or sectors are zeros.
    Unwritten,
    /// The frame has other bytes than were written, or a later frame shows that it was synced.
    Damaged,
}

/// Fills in the header for which `frame` begins with space, and pads it.
pub(super) fn seal(frame: &mut Vec<u8>, place: FramePlace, page_bytes: usize) {
    let changes = frame.get(HEADER_BYTES..).unwrap_or_default();
    let (len, checksum) = (changes.len(), crc32c(changes));
    frame.resize(frame.len().next_multiple_of(page_bytes), 0);

    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.put_u64(place.number);
    header.put_u32(place.segment);
    header.put_u32(place.offset);
    header.put_u32(len.saturating_as());
    header.put_u32(zero_sectors(frame, page_bytes));
    header.put_u32(checksum);
    header.put_u32(crc32c(&header));
    frame.splice(..HEADER_BYTES, header);
}

/// Counts the sectors after the first that contain only zeros.
fn zero_sectors(frame: &[u8], page_bytes: usize) -> u32 {
    let sectors = frame.chunks(page_bytes / SECTORS_PER_PAGE).skip(1);
    let zeros = sectors.filter(|sector| is_zero(sector));
    zeros.count().saturating_as()
}

fn is_zero(bytes: &[u8]) -> bool {
    // Without an exit in the inner loop, the compiler uses vector instructions.
    let mut blocks = bytes.chunks(64);
    blocks.all(|block| block.iter().fold(0, |all, byte| all | byte) == 0)
}

struct Header {
    number: u64,
    len: usize,
    zero_sectors: u32,
    checksum: u32,
}

fn parse_header(file: &[u8], segment: u32, offset: usize) -> Option<Header> {
    let bytes = file.get(offset..)?.first_chunk::<HEADER_BYTES>()?;
    let (mut fields, checksum) = bytes.split_last_chunk()?;
    let is_intact = crc32c(fields) == u32::from_be_bytes(*checksum);

    let number = fields.get_u64();
    let is_in_place = (fields.get_u32(), fields.get_u32()) == (segment, offset.saturating_as());
    (is_intact && is_in_place).then(|| Header {
        number,
        len: fields.get_u32().saturating_as(),
        zero_sectors: fields.get_u32(),
        checksum: fields.get_u32(),
    })
}

/// Like [`parse`], but does not search the rest of the segment to explain an invalid header.
pub(super) fn parse_valid(
    file: &[u8],
    segment: u32,
    offset: usize,
    page_bytes: usize,
) -> Option<Frame> {
    parse_header(file, segment, offset)?;
    parse(file, segment, offset, page_bytes).ok()
}

/// Parses the frame at `offset` in the contents of a segment.
pub(super) fn parse(
    file: &[u8],
    segment: u32,
    offset: usize,
    page_bytes: usize,
) -> Result<Frame, Fault> {
    let Some(header) = parse_header(file, segment, offset) else {
        let mut later = (offset..file.len()).step_by(page_bytes);
        let sector = file.get(offset..offset + page_bytes / SECTORS_PER_PAGE);
        let is_unwritten = sector.is_none_or(is_zero)
            && !later.any(|offset| parse_header(file, segment, offset).is_some());
        return Err(if is_unwritten {
            Fault::Unwritten
        } else {
            Fault::Damaged
        });
    };

    let changes = offset + HEADER_BYTES..offset + HEADER_BYTES + header.len;
    let end = changes.end.next_multiple_of(page_bytes);
    let frame = file.get(offset..end).ok_or(Fault::Unwritten)?;
    if file.get(changes.clone()).map(crc32c) == Some(header.checksum) {
        Ok(Frame {
            number: header.number,
            changes,
            end,
        })
    } else if end == file.len() && zero_sectors(frame, page_bytes) > header.zero_sectors {
        Err(Fault::Unwritten)
    } else {
        Err(Fault::Damaged)
    }
}
