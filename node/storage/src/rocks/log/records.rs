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

/// The size of a block.
const BLOCK: usize = 32 << 10;
/// The size of the header of each fragment.
const HEAD: usize = 7;
/// The smallest unit that a disk writes atomically. After a power loss, each sector has either its
/// old or its new contents.
const SECTOR: usize = 512;

/// A complete record whose checksums are valid.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) bytes: Vec<u8>,
    /// The file offset at which the next record begins.
    pub(super) end: usize,
}

struct Head {
    checksum: u32,
    length: usize,
    kind: u8,
}

impl Head {
    /// Parses the fragment header at the start of `bytes`, and returns it with the bytes that
    /// follow it.
    fn of(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&[a, b, c, d, low, high, kind], rest) = bytes.split_first_chunk::<HEAD>()?;
        let head = Self {
            checksum: u32::from_le_bytes([a, b, c, d]),
            length: usize::from(u16::from_le_bytes([low, high])),
            kind,
        };
        Some((head, rest))
    }
}

struct Fragment<'a> {
    is_first: bool,
    is_last: bool,
    bytes: &'a [u8],
    end: usize,
}

/// Returns `true` if the file has no more data after a record that ends at `offset`, ignoring block
/// padding.
pub(super) fn is_end(file: &[u8], at: usize) -> bool {
    at == file.len() || (file.len().is_multiple_of(BLOCK) && head_from(at) == file.len())
}

/// Parses the record at `offset`. On failure, returns the offset of the invalid fragment.
pub(super) fn record(file: &[u8], at: usize) -> Result<Record, usize> {
    let mut bytes = Vec::new();
    let mut place = head_from(at);
    let mut is_first = true;
    loop {
        let fragment = fragment(file, place).filter(|found| found.is_first == is_first);
        let fragment = fragment.ok_or(place)?;
        bytes.extend_from_slice(fragment.bytes);
        if fragment.is_last {
            let end = fragment.end;
            return Ok(Record { bytes, end });
        }
        place = head_from(fragment.end);
        is_first = false;
    }
}

/// Returns `true` if a crash can explain the invalid fragment at `offset`.
///
/// A file grows by complete records, and contains zeros where data has not reached the disk yet.
/// After a crash, either the file ends inside the fragment, or a sector of the fragment is all
/// zeros.
pub(super) fn is_torn(file: &[u8], at: usize) -> bool {
    let rest = file.get(at..).unwrap_or_default();
    let Some((head, bytes)) = Head::of(rest) else {
        return true;
    };
    let end = at + HEAD + head.length;
    if end > file.len() && end <= block_end(at) {
        return !is_whole_but_for_its_length(&head, bytes);
    }
    let end = end.min(block_end(at)).min(file.len());
    let mut sectors = (at / SECTOR * SECTOR..end).step_by(SECTOR);
    sectors.any(|sector| {
        let to = (sector + SECTOR).min(file.len());
        let sector = file.get(sector.max(at)..to).unwrap_or_default();
        sector.iter().all(|byte| *byte == 0)
    })
}

/// Returns the offset of the first fragment header at or after `offset`, skipping the padding at
/// the end of a block.
fn head_from(at: usize) -> usize {
    if block_end(at) - at < HEAD {
        block_end(at)
    } else {
        at
    }
}

const fn block_end(at: usize) -> usize {
    (at / BLOCK + 1) * BLOCK
}

fn fragment(file: &[u8], at: usize) -> Option<Fragment<'_>> {
    let (head, rest) = Head::of(file.get(at..)?)?;
    let end = at + HEAD + head.length;
    let (is_first, is_last) = match head.kind {
        1 => (true, true),
        2 => (true, false),
        3 => (false, false),
        4 => (false, true),
        _ => return None,
    };
    let bytes = rest.get(..head.length).filter(|_| end <= block_end(at))?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[head.kind]), bytes);
    (masked(checksum) == head.checksum).then_some(Fragment {
        is_first,
        is_last,
        bytes,
        end,
    })
}

/// Returns `true` if the checksum matches some prefix of `bytes`, which means that only the length
/// field is corrupt. The checksum does not cover the length.
fn is_whole_but_for_its_length(head: &Head, bytes: &[u8]) -> bool {
    let mut checksum = crc32c::crc32c(&[head.kind]);
    bytes.iter().any(|byte| {
        checksum = crc32c::crc32c_append(checksum, &[*byte]);
        masked(checksum) == head.checksum
    })
}

/// Masks a checksum as RocksDB does before storing it. The masking exists because a record may
/// itself contain records with checksums.
const fn masked(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}
