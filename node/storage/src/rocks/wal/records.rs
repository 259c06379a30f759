//! Parses the record format of RocksDB's WAL files and manifests. This module performs no I/O.
//!
//! ```text
//! file      blocks of 32 KiB; a block's tail is zero-padded if it is too short for a header
//! record    one fragment of kind 1, or one of kind 2, any number of kind 3 and one of kind 4;
//!           no fragment crosses a block boundary
//! fragment  checksum u32, length u16, kind u8, payload; all little-endian;
//!           the checksum covers the kind and the payload
//! ```
//!
//! Other kinds belong to options that Meridian does not use (recycled or compressed WAL files), and
//! are treated as corruption.

/// The size of the blocks into which RocksDB divides a WAL file or manifest.
pub(in crate::rocks) const BLOCK_BYTES: usize = 32 << 10;
/// The size of the header of a fragment (the part of a record that lies in one block).
const HEADER_BYTES: usize = 7;
/// The smallest unit that a disk writes atomically. After a power loss, each sector has either its
/// old or its new contents.
const SECTOR_BYTES: usize = 512;

/// A complete record of a WAL file or manifest, whose checksums are valid.
#[derive(Debug)]
pub(super) struct WalRecord {
    pub(super) bytes: Vec<u8>,
    /// The file offset at which the next record begins.
    pub(super) end: usize,
}

struct FragmentHeader {
    checksum: u32,
    length: usize,
    kind: u8,
}

impl FragmentHeader {
    /// Parses the fragment header at the start of `bytes`, and returns it with the bytes that
    /// follow it.
    fn parse(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&[a, b, c, d, low, high, kind], rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let header = Self {
            checksum: u32::from_le_bytes([a, b, c, d]),
            length: usize::from(u16::from_le_bytes([low, high])),
            kind,
        };
        Some((header, rest))
    }
}

struct RecordFragment<'a> {
    is_first: bool,
    is_last: bool,
    bytes: &'a [u8],
    end: usize,
}

/// Returns `true` if the file has no more data after a record that ends at `offset`, ignoring block
/// padding.
pub(super) fn is_end(file: &[u8], offset: usize) -> bool {
    offset == file.len()
        || (file.len().is_multiple_of(BLOCK_BYTES) && next_header_offset(offset) == file.len())
}

/// Parses the record at `offset`. On failure, returns the offset of the record's first invalid
/// fragment.
pub(super) fn parse_record(file: &[u8], offset: usize) -> Result<WalRecord, usize> {
    let mut bytes = Vec::new();
    let mut fragment_offset = next_header_offset(offset);
    let mut is_first = true;
    loop {
        let fragment =
            parse_fragment(file, fragment_offset).filter(|found| found.is_first == is_first);
        let fragment = fragment.ok_or(fragment_offset)?;
        bytes.extend_from_slice(fragment.bytes);
        if fragment.is_last {
            let end = fragment.end;
            return Ok(WalRecord { bytes, end });
        }
        fragment_offset = next_header_offset(fragment.end);
        is_first = false;
    }
}

/// Returns the end of the valid records that follow `offset` without a gap.
pub(in crate::rocks) fn valid_end(file: &[u8], mut offset: usize) -> usize {
    while let Ok(record) = parse_record(file, offset) {
        offset = record.end;
    }
    offset
}

/// Returns `true` if a valid record begins after `offset`.
pub(in crate::rocks) fn has_record_after(file: &[u8], offset: usize) -> bool {
    (offset + 1..file.len()).any(|offset| parse_record(file, offset).is_ok())
}

/// Returns `true` if a crash can explain the invalid fragment at `offset`.
///
/// A file grows by complete records, and contains zeros where data has not reached the disk yet.
/// After a crash, either the file ends inside the fragment, or a sector of the fragment is all
/// zeros.
pub(super) fn is_torn(file: &[u8], offset: usize) -> bool {
    let rest = file.get(offset..).unwrap_or_default();
    let Some((header, bytes)) = FragmentHeader::parse(rest) else {
        return true;
    };
    let end = offset + HEADER_BYTES + header.length;
    if end > file.len() && end <= block_end(offset) {
        return !is_valid_except_for_length(&header, bytes);
    }
    let end = end.min(block_end(offset)).min(file.len());
    let mut sectors = (offset / SECTOR_BYTES * SECTOR_BYTES..end).step_by(SECTOR_BYTES);
    sectors.any(|sector| {
        let to = (sector + SECTOR_BYTES).min(file.len());
        let sector = file.get(sector.max(offset)..to).unwrap_or_default();
        sector.iter().all(|byte| *byte == 0)
    })
}

/// Returns the offset of the first fragment header at or after `offset`, skipping the padding at
/// the end of a block.
fn next_header_offset(offset: usize) -> usize {
    if block_end(offset) - offset < HEADER_BYTES {
        block_end(offset)
    } else {
        offset
    }
}

const fn block_end(offset: usize) -> usize {
    (offset / BLOCK_BYTES + 1) * BLOCK_BYTES
}

fn parse_fragment(file: &[u8], offset: usize) -> Option<RecordFragment<'_>> {
    let (header, rest) = FragmentHeader::parse(file.get(offset..)?)?;
    let end = offset + HEADER_BYTES + header.length;
    let (is_first, is_last) = match header.kind {
        1 => (true, true),
        2 => (true, false),
        3 => (false, false),
        4 => (false, true),
        _ => return None,
    };
    let bytes = rest
        .get(..header.length)
        .filter(|_| end <= block_end(offset))?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[header.kind]), bytes);
    (mask_checksum(checksum) == header.checksum).then_some(RecordFragment {
        is_first,
        is_last,
        bytes,
        end,
    })
}

/// Returns `true` if the checksum matches some prefix of `bytes`, which means that only the length
/// field is corrupt. The checksum does not cover the length.
fn is_valid_except_for_length(header: &FragmentHeader, bytes: &[u8]) -> bool {
    let mut checksum = crc32c::crc32c(&[header.kind]);
    bytes.iter().any(|byte| {
        checksum = crc32c::crc32c_append(checksum, &[*byte]);
        mask_checksum(checksum) == header.checksum
    })
}

/// Masks a checksum as RocksDB does before storing it. The masking exists because a record may
/// itself contain records with checksums.
const fn mask_checksum(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}
