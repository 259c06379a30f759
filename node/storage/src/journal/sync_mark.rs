//! The *sync mark*: the number of a frame that is known to be durable, kept outside the segments.
//!
//! Zeros at the end of a segment are either a frame that a crash has torn, or acknowledged frames that the
//! disk has lost. A journal that ends before its mark is of the second kind. See Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage" (2018), section 3.3.
//!
//! ```text
//! mark  frame number u64, CRC-32C of that number u32
//! ```
//!
//! Invariant: the mark is written after its frame's fsync, so it never exceeds the durable frames. It needs no
//! fsync of its own, because an old or missing mark only proves less.

use bytes::BufMut;
use crc32c::crc32c;

use crate::StorageError;

/// A small file that is overwritten in place.
pub trait MarkFile: Send + Sync + 'static {
    /// Returns the contents, which are empty if the file is missing or unreadable.
    fn read(&self) -> Vec<u8>;

    /// Replaces the contents, without an fsync.
    fn write(&self, bytes: &[u8]) -> Result<(), StorageError>;

    /// Makes the contents durable.
    fn sync(&self) -> Result<(), StorageError>;
}

/// Returns the marked frame, or `None` if the file has no valid mark.
pub(super) fn load(file: &dyn MarkFile) -> Option<u64> {
    let bytes = file.read();
    let (frame, rest) = bytes.split_first_chunk()?;
    let checksum = u32::from_be_bytes(*rest.first_chunk()?);
    (crc32c(frame) == checksum).then_some(u64::from_be_bytes(*frame))
}

pub(super) fn store(file: &dyn MarkFile, frame: u64) -> Result<(), StorageError> {
    let mut bytes = [0; 12];
    let mut fields = &mut bytes[..];
    fields.put_u64(frame);
    fields.put_u32(crc32c(&frame.to_be_bytes()));
    file.write(&bytes)
}
