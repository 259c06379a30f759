//! Gives a store a journal, and reads an existing journal when the store is opened.
//!
//! All segments are read, to rebuild the index of the streams. The frames that the tables lack are
//! also inserted there. No segment is modified unless all of them are valid.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use az::SaturatingAs;
use bytes::{Buf, Bytes};

use super::frame::{self, Fault, Frame};
use super::pending_batch::PendingBatch;
use super::record::{self, Piece};
use super::segment::{Location, Segment};
use super::tables::Progress;
use super::{Inserted, JournalEngine, corruption};
use crate::{Batch, Durability, Op, StorageError};

const FIRST_SEGMENT: u32 = 1;

impl JournalEngine {
    /// Switches from the tables' own log to a journal. The write of the progress record decides
    /// whether a crash undoes this.
    pub(super) fn migrate(&self) -> Result<(), StorageError> {
        self.remove_empty_files()?;
        self.shared.files.create(FIRST_SEGMENT)?;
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
        Ok(())
    }

    /// Removes what an interrupted migration has left.
    fn remove_empty_files(&self) -> Result<(), StorageError> {
        let files = self.shared.files.list()?;
        if files.iter().any(|(_, len)| *len > 0) {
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
        let files = &self.shared.files;
        let (retired, mut segments): (Vec<_>, Vec<_>) =
            (files.list()?.into_iter()).partition(|(number, _)| *number < progress.first_segment);
        let last = check_segments(&segments, progress.first_segment)?;
        segments.pop();

        // A process that was killed may have left a frame that is readable but not durable.
        files.sync(last)?;
        let mut inserted = self.inserted.lock();
        inserted.progress = progress;
        let (mut last_frame, mut end) = (None, 0);
        for (number, len) in &segments {
            let mut file = vec![0; (*len).saturating_as()];
            files.read(*number, 0, &mut file)?;
            end = self.replay(&file, (*number, last), &mut last_frame, &mut inserted)?;
            Arc::make_mut(&mut self.overlay.write().segments)
                .insert(*number, Segment::new(*number, end));
        }
        let last_frame = last_frame.or((progress.segment == 0).then_some(progress.frame));
        let Some(last_frame) = last_frame.filter(|frame| *frame >= progress.frame) else {
            return Err(lost_frames(last, end));
        };

        if segments.last().is_some_and(|(_, len)| end < *len) {
            files.truncate(last, end)?;
        }
        self.tables.flush()?;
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
        (segment, last_segment): (u32, u32),
        last_frame: &mut Option<u64>,
        inserted: &mut Inserted,
    ) -> Result<u64, StorageError> {
        let options = &self.shared.options;
        let mut offset = 0;
        while offset < file.len() {
            let at = offset.saturating_as();
            let frame = match frame::parse(file, segment, offset, options.page_bytes) {
                Ok(frame) => frame,
                Err(fault) => return self.classify(fault, (segment, last_segment), at),
            };
            let follows = match *last_frame {
                Some(previous) => frame.number == previous + 1,
                None => frame.number <= inserted.progress.frame + 1,
            };

            let is_new = frame.number > inserted.progress.frame;
            let keeps_deletions = is_new || !options.injected_bugs.replay_skips_deletions.is_on();
            let batch = decode(file, segment, &frame, [is_new, keeps_deletions]);
            let Some(batch) = batch.filter(|_| follows) else {
                return Err(lost_frames(segment, at));
            };
            if is_new {
                self.overlay.write().pending.push_back(Arc::new(batch));
                self.insert_up_to(frame.number, inserted)?;
            } else {
                batch.apply_to(&mut self.overlay.write().streams, &mut inserted.usage);
            }
            (*last_frame, offset) = (Some(frame.number), frame.end);
        }
        Ok(offset.saturating_as())
    }

    /// Returns `at` if the journal may end at the invalid frame there.
    fn classify(
        &self,
        fault: Fault,
        (segment, last_segment): (u32, u32),
        at: u64,
    ) -> Result<u64, StorageError> {
        let options = &self.shared.options;
        match fault {
            _ if options.injected_bugs.damage_is_torn_tail.is_on() => Ok(at),
            _ if segment < last_segment => Err(lost_frames(segment, at)),
            Fault::Synced => Err(lost_frames(segment, at)),
            Fault::Garbled if !options.accept_torn_frame => Err(StorageError::Torn {
                log: self.shared.files.path(segment),
                at,
            }),
            Fault::Garbled | Fault::Unwritten => Ok(at),
        }
    }
}

fn lost_frames(segment: u32, at: u64) -> StorageError {
    corruption(format!(
        "journal segment {segment}: fsynced writes are damaged or missing, starting at byte {at}"
    ))
}

/// Checks that no segment is missing, and returns the last one that can have frames.
fn check_segments(segments: &[(u32, u64)], first: u32) -> Result<u32, StorageError> {
    let missing = |number: u32| corruption(format!("journal segment {number} is missing"));
    let mut numbers = segments.iter().zip(first..);
    if let Some((_, expected)) = numbers.find(|((number, _), expected)| number != expected) {
        return Err(missing(expected));
    }

    let [full @ .., (last, _), (_, 0)] = segments else {
        return Err(missing(first + segments.len().saturating_as::<u32>()));
    };
    match full.iter().find(|(_, len)| *len == 0) {
        Some((number, _)) => Err(lost_frames(*number, 0)),
        None => Ok(*last),
    }
}

/// Decodes the changes of a frame. The puts for the tables are left out unless it `is_new` to them.
fn decode(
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
                record::take_record(&mut input, |piece| {
                    let bytes = match piece {
                        Piece::Bytes(bytes) => bytes,
                        Piece::Reference { offset, len, .. } => {
                            file.get(offset.saturating_as::<usize>()..)?.get(..len)?
                        }
                    };
                    size += bytes.len();
                    if is_new && tag == record::PUT {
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
