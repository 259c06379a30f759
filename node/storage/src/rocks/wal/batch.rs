//! Parses the header of a batch in the WAL, and defines the sync mark that the engine adds to every
//! batch.
//!
//! ```text
//! record     sequence number of the first write u64, number of writes u32, writes
//! sync mark  a write of kind 3, which RocksDB logs and otherwise ignores:
//!            3, 8, then the sequence number up to which all writes were synced u64
//! ```
//!
//! Sequence numbers have no gaps. The sync mark records which writes were known to be durable when
//! the batch was written. If an earlier write is missing, the mark therefore distinguishes
//! corruption from a crash. RocksDB merges concurrent batches into one record, and the mark of the
//! first batch is used.

use super::records::{WalRecord, parse_record};

const MARK_KIND: u8 = 3;
const MARK_BYTES: usize = 8;

/// The number of bytes that a batch grows by when the engine adds its sync mark (a note of how far
/// the WAL had been synced).
pub(in crate::rocks) const SYNC_MARK_OVERHEAD_BYTES: usize = 2 + MARK_BYTES;

/// The metadata of one batch in the WAL.
#[derive(Debug)]
pub(super) struct WalBatch {
    /// The sequence number of the batch's first write.
    pub(super) first_sequence: u64,
    /// The sequence number of the first write after the batch.
    pub(super) next_sequence: u64,
    /// The sequence number up to which all writes had been synced when this batch was written.
    /// `None` if the previous release wrote the batch, because that release did not record the
    /// number.
    pub(super) synced_to: Option<u64>,
    /// The file offset at which the next batch begins.
    pub(super) end: usize,
}

/// Encodes a batch's sync mark, which records that all writes up to the sequence number `synced`
/// were durable when the batch was written.
pub(in crate::rocks) const fn sync_mark(synced: u64) -> [u8; MARK_BYTES] {
    synced.to_le_bytes()
}

/// Parses the batch at `offset`. On failure, returns the offset of the invalid data.
pub(super) fn parse_batch(file: &[u8], offset: usize) -> Result<WalBatch, usize> {
    let WalRecord { bytes, end } = parse_record(file, offset)?;
    let (first, rest) = split_u64(&bytes).ok_or(offset)?;
    let (count, writes) = rest.split_first_chunk().ok_or(offset)?;
    let mark_bytes = writes.strip_prefix(&[MARK_KIND, 8]);
    Ok(WalBatch {
        first_sequence: first,
        next_sequence: first.saturating_add(u64::from(u32::from_le_bytes(*count))),
        synced_to: mark_bytes.and_then(split_u64).map(|(synced, _)| synced),
        end,
    })
}

fn split_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), rest))
}
