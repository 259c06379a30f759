//! Merges the segments of one shard into a single sequence of records, sorted by key. The records of
//! one key keep the order of the input.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use az::SaturatingAs;
use bytes::{Bytes, BytesMut};

use super::run_file::{RUNS_MAX, SortedRuns};
use super::sort_record::{HEADER_BYTES, RecordHeader};

/// The memory that the read buffers of one shard's segments share.
const READ_BUFFERS_BYTES: usize = 16 << 20;

/// The limit of one read buffer. Larger reads are no faster.
const READ_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(
    READ_BUFFERS_BYTES / RUNS_MAX >= 2 << 10,
    "a read must cover several records"
);

/// The size of the allocations that consecutive records share.
const CHUNK_BYTES: usize = 16 << 10;

pub(super) struct MergedRecord {
    pub(super) header: RecordHeader,
    pub(super) key: Bytes,
    pub(super) payload: Bytes,
}

/// Holds only the next key of each segment. A payload is read when it is its turn, so large values
/// do not multiply with the number of runs.
pub(super) struct RunMerger<'a> {
    /// The key of each segment's next record, and the segment's index in `cursors`.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
    cursors: Vec<Cursor<'a>>,
    chunk: BytesMut,
}

/// A segment that has been read up to the payload of the record with `header`.
struct Cursor<'a> {
    reader: BufReader<SegmentReader<'a>>,
    header: RecordHeader,
}

impl<'a> RunMerger<'a> {
    pub(super) fn open(runs: &'a SortedRuns, shard: u32) -> io::Result<Self> {
        let segments = runs.segments(shard);
        let buffer_bytes = READ_BYTES_MAX.min(READ_BUFFERS_BYTES / segments.len().max(1));
        let mut merger = Self {
            heads: BinaryHeap::new(),
            cursors: Vec::new(),
            chunk: BytesMut::new(),
        };

        for (index, segment) in segments.iter().enumerate() {
            let segment = SegmentReader {
                file: &runs.file.file,
                unread: segment.clone(),
            };
            let (mut reader, mut key) =
                (BufReader::with_capacity(buffer_bytes, segment), Vec::new());
            let header = read_head(&mut reader, &mut key)?;
            merger.cursors.push(Cursor { reader, header });
            merger.heads.push(Reverse((key, index)));
        }
        Ok(merger)
    }

    /// Returns the key of the record that `next` will return.
    pub(super) fn next_key(&self) -> Option<&[u8]> {
        self.heads.peek().map(|Reverse((key, _))| key.as_slice())
    }

    pub(super) fn next(&mut self) -> io::Result<Option<MergedRecord>> {
        let Some(mut head) = self.heads.peek_mut() else {
            return Ok(None);
        };
        let Reverse((key, index)) = &mut *head;
        let cursor = self
            .cursors
            .get_mut(*index)
            .expect("each head has a cursor");

        let header = cursor.header;
        let bytes = header.key_bytes + header.payload_bytes;
        if self.chunk.len() < bytes {
            self.chunk = BytesMut::zeroed(bytes.max(CHUNK_BYTES));
        }
        let (key_part, payload_part) = self
            .chunk
            .split_at_mut(bytes)
            .0
            .split_at_mut(header.key_bytes);
        key_part.copy_from_slice(key);
        cursor.reader.read_exact(payload_part)?;

        if cursor.reader.fill_buf()?.is_empty() {
            PeekMut::pop(head);
        } else {
            cursor.header = read_head(&mut cursor.reader, key)?;
        }
        Ok(Some(MergedRecord {
            header,
            key: self.chunk.split_to(header.key_bytes).freeze(),
            payload: self.chunk.split_to(header.payload_bytes).freeze(),
        }))
    }
}

/// Reads the header and the key of the next record.
fn read_head(reader: &mut impl Read, key: &mut Vec<u8>) -> io::Result<RecordHeader> {
    let mut header = [0; HEADER_BYTES];
    reader.read_exact(&mut header)?;
    let header = RecordHeader::decode(&header)?;

    key.resize(header.key_bytes, 0);
    reader.read_exact(key)?;
    Ok(header)
}

/// Reads one range of a file that other readers share.
struct SegmentReader<'a> {
    file: &'a File,
    unread: Range<u64>,
}

impl Read for SegmentReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let unread_bytes = (self.unread.end - self.unread.start).saturating_as::<usize>();
        let bytes = into.len().min(unread_bytes);
        self.file
            .read_exact_at(into.split_at_mut(bytes).0, self.unread.start)?;

        self.unread.start += bytes as u64;
        Ok(bytes)
    }
}
