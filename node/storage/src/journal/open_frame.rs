//! The frame that collects batches until the next fsync, and the recent values that its records can
//! refer to.

use std::collections::HashMap;
use std::ops::Range;

use az::SaturatingAs;
use bytes::Bytes;
use crc32c::crc32c;

use super::JournalOptions;
use super::frame::{self, FramePlace, HEADER_BYTES};
use super::record::{self, Piece};
use super::segment::Location;
use crate::value_log::locate_inline_values;
use crate::{Batch, Op};

/// The recent values cover at least the size of a segment divided by this number, and at most twice
/// that. A value is written again when its Raft entry is applied, which is a few frames later.
const RECENT_DIVISOR: u64 = 8;

/// A value in the record of a put.
#[derive(Debug)]
pub(super) struct LocatedValue {
    /// The position of the put in its batch.
    position: usize,
    range: Range<usize>,
    checksum: u32,
}

/// Finds the values in `batch` that are large enough to be stored once. This needs no lock.
pub(super) fn locate_values(batch: &Batch, options: &JournalOptions) -> Vec<LocatedValue> {
    let mut values = Vec::new();
    for (position, op) in batch.iter().enumerate() {
        if let Op::Put { key, value } = op
            && value.len() >= options.value_bytes_min
        {
            let bytes_min = options.value_bytes_min;
            locate_inline_values(options.locate, key, value, bytes_min, &mut |range| {
                values.extend(value.get(range.clone()).map(|bytes| LocatedValue {
                    position,
                    range,
                    checksum: crc32c(bytes),
                }));
            });
        }
    }
    values
}

/// Values with their offsets in the current segment, by checksum.
type ValueOffsets = HashMap<u32, (Bytes, u32)>;

/// The next frame.
#[derive(Debug, Default)]
pub(super) struct OpenFrame {
    pub(super) place: FramePlace,
    /// Whether a thread is making the previous frame durable.
    pub(super) is_committing: bool,
    /// Whether the next frame begins a segment, however small this one is.
    ends_segment: bool,
    /// Empty, or space for the header and the changes so far.
    bytes: Vec<u8>,
    recent: ValueOffsets,
    recent_bytes: u64,
    less_recent: ValueOffsets,
}

impl OpenFrame {
    /// Returns the number of the last frame that has a batch.
    pub(super) fn last_used(&self) -> u64 {
        self.place.number - u64::from(self.bytes.is_empty())
    }

    /// Adds a batch, and returns the locations of its stream records with their positions in it.
    pub(super) fn append(
        &mut self,
        batch: &Batch,
        mut values: &[LocatedValue],
        options: &JournalOptions,
    ) -> Vec<(usize, Location)> {
        self.bytes.reserve(batch.size_bytes() + options.page_bytes);
        self.bytes.resize(self.bytes.len().max(HEADER_BYTES), 0);

        let mut locations = Vec::new();
        for (position, op) in batch.iter().enumerate() {
            match op {
                Op::Put { key, value } => {
                    let is_stream = (options.is_stream_key)(key);
                    let tag = if is_stream {
                        record::PUT_STREAM
                    } else {
                        record::PUT
                    };
                    self.put_keys(tag, &[key]);

                    let start = self.bytes.len();
                    let own = values.iter().take_while(|own| own.position == position);
                    let own = values.split_off(..own.count()).unwrap_or_default();
                    self.put_record(value, own, options);
                    if is_stream {
                        let encoded = self.bytes.get(start..).unwrap_or_default();
                        let (segment, offset) = (self.place.segment, self.offset_of(start));
                        let location = Location::new(segment, offset, encoded, value.len());
                        locations.push((position, location));
                    }
                }
                Op::PutPartial { .. } => {
                    unreachable!("only an engine with value files returns partial records")
                }
                Op::Delete { key } => self.put_keys(record::DELETE, &[key]),
                Op::DeleteRange { from, to } => self.put_keys(record::DELETE_RANGE, &[from, to]),
            }
        }
        locations
    }

    /// Returns the finished frame, and opens the next.
    pub(super) fn seal(&mut self, options: &JournalOptions) -> (FramePlace, Vec<u8>) {
        let (place, end) = (self.place, self.bytes.len());
        let end = self.offset_of(end.next_multiple_of(options.page_bytes));
        self.continue_after(place.number, place.segment, end, options);

        let mut bytes = std::mem::take(&mut self.bytes);
        frame::seal(&mut bytes, place, options.page_bytes);
        (place, bytes)
    }

    /// Ends the current segment, unless it is empty. Returns the number of its last frame.
    pub(super) fn end_segment(&mut self, options: &JournalOptions) -> u64 {
        let (place, last_frame) = (self.place, self.last_used());
        self.ends_segment = place.offset > 0 || !self.bytes.is_empty();
        if self.bytes.is_empty() {
            self.continue_after(last_frame, place.segment, place.offset, options);
        }
        last_frame
    }

    /// Places this frame after frame `number`, which ends at `end` in `segment`.
    pub(super) fn continue_after(
        &mut self,
        number: u64,
        segment: u32,
        end: u32,
        options: &JournalOptions,
    ) {
        let is_full =
            std::mem::take(&mut self.ends_segment) || u64::from(end) >= options.segment_bytes;
        self.place = FramePlace {
            number: number + 1,
            segment: segment + u32::from(is_full),
            offset: if is_full { 0 } else { end },
        };
        if is_full && !options.injected_bugs.refer_across_segments.is_on() {
            self.recent.clear();
            self.less_recent.clear();
        }
    }

    fn offset_of(&self, index: usize) -> u32 {
        let offset = u32::try_from(u64::from(self.place.offset) + index.saturating_as::<u64>());
        assert!(offset.is_ok(), "internal error: a frame exceeds 4 GiB");
        offset.unwrap_or(0)
    }

    fn put_keys(&mut self, tag: u8, keys: &[&Bytes]) {
        self.bytes.push(tag);
        for key in keys {
            record::put_key(&mut self.bytes, key);
        }
    }

    fn put_record(&mut self, bytes: &Bytes, values: &[LocatedValue], options: &JournalOptions) {
        let mut done = 0;
        for LocatedValue {
            range, checksum, ..
        } in values
        {
            let Some(before) = bytes.get(done..range.start) else {
                continue;
            };
            Piece::Bytes(before).encode(&mut self.bytes);
            self.put_value(bytes.slice(range.clone()), *checksum, options);
            done = range.end;
        }
        Piece::Bytes(bytes.get(done..).unwrap_or_default()).encode(&mut self.bytes);
        record::end_record(&mut self.bytes);
    }

    fn put_value(&mut self, value: Bytes, checksum: u32, options: &JournalOptions) {
        let known = self.recent.get(&checksum);
        let known = known.or_else(|| self.less_recent.get(&checksum));
        if let Some((_, offset)) = known.filter(|(bytes, _)| *bytes == value) {
            let reference = Piece::Reference {
                offset: *offset,
                len: value.len(),
                checksum,
            };
            return reference.encode(&mut self.bytes);
        }

        Piece::Bytes(&value).encode(&mut self.bytes);
        if self.recent_bytes >= options.segment_bytes / RECENT_DIVISOR {
            std::mem::swap(&mut self.recent, &mut self.less_recent);
            self.recent.clear();
            self.recent_bytes = 0;
        }
        self.recent_bytes += value.len().saturating_as::<u64>();
        let offset = self.offset_of(self.bytes.len() - value.len());
        self.recent.insert(checksum, (value, offset));
    }
}
