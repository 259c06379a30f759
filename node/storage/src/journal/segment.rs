//! Reads stream records from the journal's files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use az::SaturatingAs;
use bytes::Bytes;
use crc32c::crc32c;

use super::record::{self, Piece};
use super::{Shared, corruption};
use crate::StorageError;

/// The size of the reads of a scan, which finds its next records nearby.
const READ_AHEAD_BYTES: usize = 16 << 10;

/// A handle to a file of the journal. The file is not deleted while a reader has the handle.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u32,
    /// The length of its durable frames.
    pub(super) len: AtomicU64,
}

impl Segment {
    pub(super) fn new(number: u32, len: u64) -> Arc<Self> {
        let len = AtomicU64::new(len);
        Arc::new(Self { number, len })
    }

    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }
}

/// The segments that are not retired, by number.
pub(super) type Segments = Arc<BTreeMap<u32, Arc<Segment>>>;

/// Where a stream record is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) segment: u32,
    offset: u32,
    len: u32,
    checksum: u32,
    /// The size of the record with the values that it refers to.
    pub(super) record_bytes: u32,
}

impl Location {
    pub(super) fn new(segment: u32, offset: u32, encoded: &[u8], record_bytes: usize) -> Self {
        Self {
            segment,
            offset,
            len: encoded.len().saturating_as(),
            checksum: crc32c(encoded),
            record_bytes: record_bytes.saturating_as(),
        }
    }
}

/// The bytes that were last read from a segment.
#[derive(Debug, Default)]
struct Window {
    segment: u32,
    offset: u32,
    bytes: Vec<u8>,
}

impl Window {
    /// Returns `len` bytes at `offset`, once they are verified.
    fn read(
        &mut self,
        shared: &Shared,
        segment: &Segment,
        (offset, len, checksum): (u32, usize, u32),
    ) -> Result<&[u8], StorageError> {
        let is_used = self.segment == segment.number;
        let start = offset.checked_sub(self.offset).filter(|_| is_used);
        let start = start.map(SaturatingAs::saturating_as::<usize>);
        let start = start.filter(|start| start + len <= self.bytes.len());
        if start.is_none() {
            // A single read is not worth reading ahead for.
            let rest = segment.len().saturating_sub(offset.into());
            let ahead = READ_AHEAD_BYTES.min(rest.saturating_as()) * usize::from(is_used);
            let mut bytes = std::mem::take(&mut self.bytes);
            bytes.resize(len.max(ahead), 0);
            shared
                .files
                .read(segment.number, offset.into(), &mut bytes)?;
            (self.segment, self.offset, self.bytes) = (segment.number, offset, bytes);
        }

        let start = start.unwrap_or(0);
        let bytes = self.bytes.get(start..start + len);
        bytes
            .filter(|bytes| crc32c(bytes) == checksum)
            .ok_or_else(|| damaged(segment.number, offset))
    }
}

fn damaged(segment: u32, offset: u32) -> StorageError {
    corruption(format!(
        "checksum mismatch in journal segment {segment} at byte {offset}"
    ))
}

/// Reads the stream records of one scan or lookup.
pub(super) struct SegmentReader<'a> {
    shared: &'a Shared,
    segments: &'a Segments,
    records: Window,
    /// The values that records refer to are in earlier frames than the records.
    values: Window,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn new(shared: &'a Shared, segments: &'a Segments) -> Self {
        Self {
            shared,
            segments,
            records: Window::default(),
            values: Window::default(),
        }
    }

    pub(super) fn read(&mut self, location: Location) -> Result<Bytes, StorageError> {
        let record = self.read_pieces(location);
        if let Err(StorageError::Corruption { detail }) = &record {
            self.shared.damage.get_or_init(|| detail.clone());
        }
        record
    }

    fn read_pieces(&mut self, location: Location) -> Result<Bytes, StorageError> {
        let invalid = || damaged(location.segment, location.offset);
        let segment = self.segments.get(&location.segment).ok_or_else(invalid)?;
        let extent = (
            location.offset,
            location.len.saturating_as(),
            location.checksum,
        );
        let mut encoded = self.records.read(self.shared, segment, extent)?;

        let mut record = Vec::with_capacity(location.record_bytes.saturating_as());
        let mut failure = None;
        let decoded = record::take_record(&mut encoded, |piece| {
            record.extend_from_slice(match piece {
                Piece::Bytes(bytes) => bytes,
                Piece::Reference {
                    offset,
                    len,
                    checksum,
                } => {
                    let value = (self.values).read(self.shared, segment, (offset, len, checksum));
                    value.map_err(|error| failure = Some(error)).ok()?
                }
            });
            Some(())
        });
        decoded.ok_or_else(|| failure.unwrap_or_else(invalid))?;
        Ok(record.into())
    }
}
