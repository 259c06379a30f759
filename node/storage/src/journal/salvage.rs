//! Saves the intact part of a damaged journal, and replaces the journal with an empty one.
//!
//! | Damaged frame | Result |
//! |---|---|
//! | one that the tables have | It is skipped. Only its stream records, and its deletions of such records, are lost. |
//! | any other | It and all later frames are discarded, because their batches depend on it. |
//!
//! Invariant: apart from stream records, the store then has a state that it has had before. No segment is
//! modified, so the originals can be kept as hard links.

use std::collections::BTreeSet;
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;

use super::recovery::decode;
use super::segment::{Segment, SegmentReader};
use super::tables::Progress;
use super::{Inserted, JournalEngine, JournalOptions, MarkFile, Tables, frame, sync_mark};
use crate::{FileBackend, Op, StorageError};

/// The writes that a salvage could not save.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalLoss {
    /// Whether the store has returned to an earlier state.
    pub is_rolled_back: bool,
    /// Whether stream records may be missing or have returned, although the other records are later ones.
    pub has_stream_gaps: bool,
    /// The keys that the intact ones among the discarded frames have changed.
    pub discarded_keys: BTreeSet<Bytes>,
}

/// The progress of a salvage through the frames.
#[derive(Default)]
struct Salvage {
    loss: JournalLoss,
    /// The last frame that the tables had before the salvage.
    flushed_frame: u64,
    /// The last valid frame so far.
    last_frame: Option<u64>,
    /// Whether invalid bytes or a missing segment follow that frame.
    is_after_gap: bool,
}

impl Salvage {
    /// Records that the frames after the last valid one and before `next` are lost.
    fn record_gap(&mut self, next: u64) {
        let first = self.last_frame.map_or(0, |frame| frame + 1);
        self.loss.has_stream_gaps |= first < next && first <= self.flushed_frame;
    }
}

impl JournalEngine {
    /// Salvages a store that [`JournalEngine::open`] rejects with [`StorageError::DamagedJournal`]. This is
    /// not atomic, so the caller must work on a copy.
    pub fn salvage(
        tables: Arc<dyn Tables>,
        files: Arc<dyn FileBackend>,
        mark: Arc<dyn MarkFile>,
        options: JournalOptions,
    ) -> Result<JournalLoss, StorageError> {
        let engine = Self::new(tables, files, mark, options);
        let Some(progress) = Progress::load(&*engine.tables)? else {
            return Ok(JournalLoss::default());
        };
        let segments = engine.shared.files.list()?;
        let mut inserted = Inserted {
            progress,
            ..Inserted::default()
        };
        let mut salvage = Salvage {
            flushed_frame: progress.frame,
            ..Salvage::default()
        };

        let mut expected = progress.first_segment;
        for (number, len) in segments
            .iter()
            .filter(|(number, _)| *number >= progress.first_segment)
        {
            salvage.is_after_gap |=
                *number != expected || *len == 0 && salvage.last_frame.is_none();
            expected = number + 1;
            engine.salvage_segment(*number, *len, &mut salvage, &mut inserted)?;
        }

        // Without a mark, nothing shows where the journal has ended.
        let mark = sync_mark::load(&*engine.mark);
        let highest = mark
            .max(salvage.last_frame)
            .unwrap_or(0)
            .max(inserted.progress.frame);
        let may_continue =
            mark.is_none() || salvage.is_after_gap && salvage.last_frame == Some(highest);
        salvage.loss.is_rolled_back = may_continue || inserted.progress.frame < highest;
        salvage.record_gap(highest + 1);

        salvage.loss.has_stream_gaps |= !engine.move_readable_records()?;
        engine.restart_after(highest, expected, &segments)?;
        Ok(salvage.loss)
    }

    fn salvage_segment(
        &self,
        number: u32,
        len: u64,
        salvage: &mut Salvage,
        inserted: &mut Inserted,
    ) -> Result<(), StorageError> {
        let (file, page_bytes) = (
            self.read_pages(number, len)?,
            self.shared.options.page_bytes,
        );
        Arc::make_mut(&mut self.overlay.write().segments).insert(number, Segment::new(number, len));

        let mut offset = 0;
        while offset < file.len() {
            let Some(frame) = frame::parse_valid(&file, number, offset, page_bytes) else {
                (salvage.is_after_gap, offset) = (true, offset + page_bytes);
                continue;
            };
            if salvage.is_after_gap || salvage.last_frame.is_some() {
                salvage.record_gap(frame.number);
            }

            let is_in_order = frame.number <= inserted.progress.frame + 1;
            if !is_in_order || !self.apply_frame(&file, number, &frame, inserted)? {
                let batch = decode(&file, number, &frame, [true; 2]);
                let ops = batch
                    .iter()
                    .flat_map(super::pending_batch::PendingBatch::table_ops);
                salvage
                    .loss
                    .discarded_keys
                    .extend(ops.filter_map(changed_key));
            }
            (salvage.last_frame, salvage.is_after_gap, offset) =
                (Some(frame.number), false, frame.end);
        }
        Ok(())
    }

    /// Reads a segment, with zeros in place of the pages that the disk cannot read.
    fn read_pages(&self, number: u32, len: u64) -> Result<Vec<u8>, StorageError> {
        let (mut file, page_bytes) = (vec![0; len.saturating_as()], self.shared.options.page_bytes);
        for (page, offset) in file
            .chunks_mut(page_bytes)
            .zip((0..len).step_by(page_bytes))
        {
            match self.shared.files.read(number, offset, page) {
                Err(StorageError::Corruption { .. }) => page.fill(0),
                read => read?,
            }
        }
        Ok(file)
    }

    /// Moves the live stream records into the tables. Returns whether all of them were readable.
    fn move_readable_records(&self) -> Result<bool, StorageError> {
        let overlay = self.overlay.read().clone();
        let mut reader = SegmentReader::new(&self.shared, &overlay.segments);
        let mut is_complete = true;
        for (key, location) in overlay
            .segments
            .keys()
            .flat_map(|number| overlay.streams.in_segment(*number))
        {
            let key = key.into();
            let op = match reader.read(location) {
                Ok(value) => Op::Put { key, value },
                Err(StorageError::Corruption { .. }) => {
                    is_complete = false;
                    Op::Delete { key }
                }
                Err(error) => return Err(error),
            };
            self.tables.insert(&[&op])?;
        }
        Ok(is_complete)
    }

    /// Replaces the `old` segments with an empty journal, whose first frame follows `frame`.
    fn restart_after(
        &self,
        frame: u64,
        first_segment: u32,
        old: &[(u32, u64)],
    ) -> Result<(), StorageError> {
        let progress = Progress {
            frame,
            segment: 0,
            first_segment,
        };
        self.tables.insert(&[&progress.to_op()])?;
        self.tables.flush()?;

        for (number, _) in old {
            self.shared.files.remove(*number);
        }
        self.start_segment(first_segment).map(drop)
    }
}

fn changed_key(op: &Op) -> Option<Bytes> {
    match op {
        Op::Put { key, .. } | Op::Delete { key } => Some(key.clone()),
        Op::PutPartial { .. } | Op::DeleteRange { .. } => None,
    }
}
