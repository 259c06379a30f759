//! Gives a store a journal, and reads an existing journal when the store is opened.
//!
//! All segments are read, to rebuild the index of the streams. The frames that the tables lack are
//! also inserted there. No segment loses bytes unless all of them are valid.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use az::SaturatingAs;
use bytes::{Buf, Bytes};
use crc32c::crc32c;

use super::frame::{self, Fault, Frame};
use super::pending_batch::PendingBatch;
use super::record::{self, Piece};
use super::segment::{Location, Segment};
use super::tables::Progress;
use super::{Inserted, JournalEngine, corruption, sync_mark};
use crate::{Batch, Durability, Op, StorageError};

const FIRST_SEGMENT: u32 = 1;

impl JournalEngine {
    /// Switches from the tables' own log to a journal. The write of the progress record decides
    /// whether a crash undoes this.
    pub(super) fn migrate(&self) -> Result<(), StorageError> {
        self.remove_empty_files()?;
        self.start_segment(FIRST_SEGMENT)?;

        let mut is_active = self.is_active.write();
        self.tables.write(&Batch::new(), Durability::Synced)?;
        // Frame numbers continue the tables' position, which the next write raises by one.
        let progress = Progress {
            frame: self.tables.synced_to() + 1,
            segment: 0,
            first_segment: FIRST_SEGMENT,
        };
        let mut batch = Batch::new();
        batch.push(progress.to_op());
        self.tables.write(&batch, Durability::Synced)?;

        self.inserted.lock().progress = progress;
        self.continue_after(progress.frame, FIRST_SEGMENT, 0);
        *is_active = true;
        drop(is_active);

        // From here on, no start depends on the tables' own log.
        if self.can_flush(0)? {
            self.tables.flush()?;
        }
        Ok(())
    }

    /// Removes what an interrupted migration has left.
    fn remove_empty_files(&self) -> Result<(), StorageError> {
        let files = self.shared.files.list()?;
        if files.iter().any(|(_, len)| *len > 0) || sync_mark::load(&*self.mark).is_some() {
            let detail = "the store has a journal, but its tables are older than that journal";
            return Err(corruption(detail.to_owned()));
        }

        for (number, _) in files {
            self.shared.files.remove(number);
        }
        Ok(())
    }

    fn continue_after(&self, frame: u64, segment: u32, end: u64) {
        self.durable.store(frame, Ordering::Release);
        let mut open = self.open_frame.lock();
        open.continue_after(frame, segment, end.saturating_as(), &self.shared.options);
    }

    pub(super) fn recover(&self) -> Result<(), StorageError> {
        let Some(progress) = Progress::load(&*self.tables)? else {
            return self.remove_empty_files();
        };
        let (files, options) = (&self.shared.files, &self.shared.options);
        files.check_writable()?;
        let mark = sync_mark::load(&*self.mark);
        let mark = mark.filter(|_| !options.injected_bugs.ignore_sync_mark.is_on());
        let (retired, mut segments): (Vec<_>, Vec<_>) =
            (files.list()?.into_iter()).partition(|(number, _)| *number < progress.first_segment);

        // A segment that is not full has no successor with frames. Otherwise the mark reveals their loss.
        let is_last = |len| mark.is_some() || len < options.segment_bytes;
        let has_spare = take_spare(&mut segments, progress.first_segment, is_last)?;
        let mut replay = Replay {
            last_segment: segments.last().map_or(0, |(number, _)| *number),
            synced_frame: mark.unwrap_or(0).max(progress.frame),
            last_frame: None,
        };

        let mut inserted = self.inserted.lock();
        inserted.progress = progress;
        let mut end = 0;
        for (number, len) in &segments {
            let mut file = vec![0; (*len).saturating_as()];
            files.read(*number, 0, &mut file)?;
            end = self.replay(&file, *number, &mut replay, &mut inserted)?;
            Arc::make_mut(&mut self.overlay.write().segments)
                .insert(*number, Segment::new(*number, end));
        }
        let last = replay.last_segment;
        let last_frame = (replay.last_frame).or((progress.segment == 0).then_some(progress.frame));
        let Some(last_frame) = last_frame.filter(|frame| *frame >= replay.synced_frame) else {
            return Err(lost_frames(last, end));
        };

        if segments.last().is_some_and(|(_, len)| end < *len) {
            files.truncate(last, end)?;
        }
        if !has_spare {
            files.create(last + 1)?;
        }
        sync_mark::store(&*self.mark, last_frame)?;
        if self.can_flush(0)? {
            self.tables.flush()?;
        }
        for (number, _) in retired {
            files.remove(number);
        }
        drop(inserted);
        self.continue_after(last_frame, last, end);
        *self.is_active.write() = true;
        Ok(())
    }

    /// Applies the frames of a segment, and returns where the valid ones end.
    fn replay(
        &self,
        file: &[u8],
        segment: u32,
        replay: &mut Replay,
        inserted: &mut Inserted,
    ) -> Result<u64, StorageError> {
        let options = &self.shared.options;
        let mut offset = 0;
        while offset < file.len() {
            let at = offset.saturating_as();
            let frame = match frame::parse(file, segment, offset, options.page_bytes) {
                Ok(frame) => frame,
                Err(_) if options.injected_bugs.damage_is_torn_tail.is_on() => return Ok(at),
                Err(Fault::Unwritten) if segment == replay.last_segment => return Ok(at),
                Err(_) => return Err(lost_frames(segment, at)),
            };
            let follows = match replay.last_frame {
                Some(previous) => frame.number == previous + 1,
                None => frame.number <= inserted.progress.frame + 1,
            };

            // After a failed fsync, Linux keeps the pages as clean ones, which no later fsync writes.
            let may_be_unsynced = frame.number > replay.synced_frame && frame.end == file.len();
            if may_be_unsynced && !options.injected_bugs.trust_page_cache.is_on() {
                let bytes = file.get(offset..).unwrap_or_default();
                self.shared.files.overwrite(segment, at, bytes)?;
            }

            if !follows || !self.apply_frame(file, segment, &frame, inserted)? {
                return Err(lost_frames(segment, at));
            }
            (replay.last_frame, offset) = (Some(frame.number), frame.end);
        }
        Ok(offset.saturating_as())
    }

    /// Applies a frame to the index of the streams, and to the tables unless they have it. Returns false,
    /// without effect, if it cannot be decoded.
    pub(super) fn apply_frame(
        &self,
        file: &[u8],
        segment: u32,
        frame: &Frame,
        inserted: &mut Inserted,
    ) -> Result<bool, StorageError> {
        let bugs = self.shared.options.injected_bugs;
        let is_new = frame.number > inserted.progress.frame;
        let keeps_deletions = is_new || !bugs.replay_skips_deletions.is_on();
        let Some(batch) = decode(file, segment, frame, [is_new, keeps_deletions]) else {
            return Ok(false);
        };

        if is_new {
            self.overlay.write().pending.push_back(Arc::new(batch));
            self.insert_up_to(frame.number, inserted)?;
        } else {
            batch.apply_to(&mut self.overlay.write().streams, &mut inserted.usage);
        }
        Ok(true)
    }
}

/// The state of a recovery between two segments.
struct Replay {
    /// The last segment that can have frames.
    last_segment: u32,
    /// The last frame that is known to have been durable.
    synced_frame: u64,
    last_frame: Option<u64>,
}

fn lost_frames(segment: u32, at: u64) -> StorageError {
    let detail = format!(
        "journal segment {segment}: writes that may have been acknowledged are damaged or missing, starting at byte {at}"
    );
    StorageError::DamagedJournal { detail }
}

/// Checks that no segment with frames is missing, and removes the empty one that follows them from `segments`.
/// Returns whether that exists. It may be missing behind a segment for whose length `is_last` holds.
fn take_spare(
    segments: &mut Vec<(u32, u64)>,
    first: u32,
    is_last: impl Fn(u64) -> bool,
) -> Result<bool, StorageError> {
    let missing = |number: u32| StorageError::DamagedJournal {
        detail: format!("journal segment {number} is missing"),
    };
    let mut numbers = segments.iter().zip(first..);
    if let Some((_, expected)) = numbers.find(|((number, _), expected)| number != expected) {
        return Err(missing(expected));
    }

    let has_spare = match segments[..] {
        [.., _, (_, 0)] => true,
        [.., (_, len)] if is_last(len) => false,
        _ => return Err(missing(first + segments.len().saturating_as::<u32>())),
    };
    segments.truncate(segments.len() - usize::from(has_spare));
    match segments.iter().rev().skip(1).find(|(_, len)| *len == 0) {
        Some((number, _)) => Err(lost_frames(*number, 0)),
        None => Ok(has_spare),
    }
}

/// Decodes the changes of a frame. The puts for the tables are left out unless it `is_new` to them.
pub(super) fn decode(
    file: &[u8],
    segment: u32,
    frame: &Frame,
    [is_new, keeps_deletions]: [bool; 2],
) -> Option<PendingBatch> {
    let mut input = file.get(frame.changes.clone())?;
    let (mut ops, mut locations) = (Vec::new(), Vec::new());
    while let Ok(tag) = input.try_get_u8() {
        let key = record::take_key(&mut input)?;
        let owned = Bytes::copy_from_slice;
        match tag {
            record::PUT | record::PUT_STREAM => {
                let (encoded, start) = (input, frame.changes.end - input.len());
                let (mut value, mut size) = (Vec::new(), 0);
                let is_copied = is_new && tag == record::PUT;
                record::take_record(&mut input, |piece| {
                    let bytes = match piece {
                        Piece::Bytes(bytes) => bytes,
                        Piece::Reference {
                            offset,
                            len,
                            checksum,
                        } => {
                            // The value may be in a damaged frame, which a salvage has skipped.
                            let bytes = file.get(offset.saturating_as::<usize>()..)?.get(..len);
                            bytes.filter(|bytes| !is_copied || crc32c(bytes) == checksum)?
                        }
                    };
                    size += bytes.len();
                    if is_copied {
                        value.extend_from_slice(bytes);
                    }
                    Some(())
                })?;

                if tag == record::PUT_STREAM {
                    let encoded = encoded.get(..encoded.len() - input.len())?;
                    let location = Location::new(segment, start.saturating_as(), encoded, size);
                    locations.push((ops.len(), location));
                }
                if is_new || tag == record::PUT_STREAM {
                    let (key, value) = (owned(key), value.into());
                    ops.push(Op::Put { key, value });
                }
            }
            record::DELETE => ops.extend(keeps_deletions.then(|| Op::Delete { key: owned(key) })),
            record::DELETE_RANGE => {
                let (from, to) = (owned(key), owned(record::take_key(&mut input)?));
                ops.extend(keeps_deletions.then_some(Op::DeleteRange { from, to }));
            }
            _ => return None,
        }
    }
    Some(PendingBatch::new(
        (frame.number, segment),
        ops,
        0,
        locations,
    ))
}
