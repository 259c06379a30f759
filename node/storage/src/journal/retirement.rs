//! The journal's background work: syncs forgotten batches, and keeps the journal within its budget
//! by retiring its oldest segments.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use az::SaturatingAs;

use super::segment::{Segment, SegmentReader};
use super::{Inserted, JournalEngine};
use crate::{Batch, Op, StorageError};

/// A segment is retired early if its live records are at most its size divided by this number. The
/// few records of an idle shard thus keep no later segments alive.
const SPARSE_DIVISOR: u64 = 16;

/// The number of retired segments for which the tables are flushed. Each flush is a table to compact.
const SEGMENTS_PER_FLUSH: usize = 4;

/// The size of the records that are moved at once, during which no batch is inserted.
const MOVE_BYTES: usize = 256 << 10;

/// The segments that have been retired but not deleted.
#[derive(Debug, Default)]
pub(super) struct Retirement {
    /// Recovery needs these until the tables are flushed.
    unflushed: Vec<Arc<Segment>>,
    /// Views may still read these.
    flushed: VecDeque<Arc<Segment>>,
    /// The last frame that had a batch at the previous maintenance.
    seen_frame: u64,
}

impl JournalEngine {
    /// Does the background work that is due, including the migration to a journal, before which it
    /// calls `prepare`. With `is_low_on_space`, retires all segments that it can.
    pub fn maintain(
        &self,
        is_low_on_space: bool,
        prepare: &dyn Fn() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.shared.check_failed()?;
        let mut retirement = self.retirement.lock();
        if self.is_enabled.load(Ordering::Acquire) && !self.is_active() {
            prepare()?;
            self.migrate()?;
        }
        if !self.is_active() {
            return Ok(());
        }

        // Only batches that have waited since the previous call get an fsync of their own.
        let last_used = self.open_frame.lock().last_used();
        let seen_frame = std::mem::replace(&mut retirement.seen_frame, last_used);
        self.commit(seen_frame)?;
        self.insert_up_to(seen_frame, &mut self.inserted.lock())?;

        let is_urgent = is_low_on_space || seen_frame == last_used;
        let retired = self
            .retire(&mut retirement, is_low_on_space)
            .and_then(|()| self.delete_retired(&mut retirement, is_urgent));
        self.shared.fail_on(retired)
    }

    /// Retires every segment that has a batch, and returns the number of the first one that remains. The files are
    /// deleted once no view reads them.
    pub fn retire_all(&self) -> Result<u32, StorageError> {
        self.shared.check_failed()?;
        let mut retirement = self.retirement.lock();
        let first_kept = self.replace_segments(&mut retirement)?;

        let oldest = self.overlay.read().segments.keys().next().copied();
        if oldest < Some(first_kept) || !retirement.unflushed.is_empty() {
            let detail = "the disk has no space to retire the journal".to_owned();
            return Err(StorageError::Io { detail });
        }
        Ok(first_kept)
    }

    /// Returns whether the file of a segment before `number` exists.
    pub fn has_segment_before(&self, number: u32) -> Result<bool, StorageError> {
        let files = self.shared.files.list()?;
        Ok(files.iter().any(|(other, _)| *other < number))
    }

    /// Continues in a new segment, and retires all others. Returns its number.
    pub(super) fn replace_segments(
        &self,
        retirement: &mut Retirement,
    ) -> Result<u32, StorageError> {
        // An earlier attempt has met a damaged live record.
        if let Some(detail) = self.shared.damage.get().cloned() {
            return Err(StorageError::Corruption { detail });
        }
        let live_bytes = self.inserted.lock().usage.total_live_bytes();
        self.tables.admit_flush(live_bytes)?;

        let last_frame = self.open_frame.lock().end_segment(&self.shared.options);
        self.commit(last_frame)?;
        // Only the segments before that of the tables' last frame can be retired.
        self.append(&Batch::new());
        self.sync()?;

        let first_kept = self.inserted.lock().progress.segment;
        self.retire(retirement, true)?;
        self.delete_retired(retirement, true)?;
        Ok(first_kept)
    }

    /// Makes a writer retire segments, because the background work does not keep up.
    pub(super) fn catch_up_with_budget(&self) -> Result<(), StorageError> {
        let mut retirement = self.retirement.lock();
        self.retire(&mut retirement, false)?;
        self.delete_retired(&mut retirement, false)
    }

    /// Returns whether the journal exceeds `multiple` times its budget.
    pub(super) fn is_over_budget(&self, inserted: &Inserted, multiple: u64) -> bool {
        let (options, overlay) = (&self.shared.options, self.overlay.read());
        let bytes: u64 = overlay.segments.values().map(|segment| segment.len()).sum();
        bytes > multiple * options.budget_bytes
            || inserted.usage.records > multiple * options.stream_records_max
    }

    pub(super) fn retire(
        &self,
        retirement: &mut Retirement,
        retires_all: bool,
    ) -> Result<(), StorageError> {
        // Writes continue meanwhile, so the segments that they fill are left for the next call.
        let end = self.inserted.lock().progress.segment;
        while let Some(segment) = self.next_to_retire(end, retires_all) {
            let live_bytes = self.inserted.lock().usage.live_bytes(segment.number);
            if !self.can_flush(live_bytes)? {
                break;
            }

            self.retire_oldest(&segment)?;
            retirement.unflushed.push(segment);
            if retirement.unflushed.len() >= SEGMENTS_PER_FLUSH {
                self.delete_retired(retirement, true)?;
            }
        }
        Ok(())
    }

    /// Returns whether the disk has space to flush the tables, after `more_bytes` were moved there.
    pub(super) fn can_flush(&self, more_bytes: u64) -> Result<bool, StorageError> {
        match self.tables.admit_flush(more_bytes) {
            Err(StorageError::DiskFull { .. }) => Ok(false),
            admitted => admitted.map(|()| true),
        }
    }

    fn next_to_retire(&self, end: u32, retires_all: bool) -> Option<Arc<Segment>> {
        let inserted = self.inserted.lock();
        let oldest = Arc::clone(self.overlay.read().segments.range(..end).next()?.1);
        let is_sparse = inserted.usage.live_bytes(oldest.number) <= oldest.len() / SPARSE_DIVISOR;
        (retires_all || is_sparse || self.is_over_budget(&inserted, 1)).then_some(oldest)
    }

    fn retire_oldest(&self, segment: &Segment) -> Result<(), StorageError> {
        let bugs = self.shared.options.injected_bugs;
        let is_live = self.inserted.lock().usage.live_bytes(segment.number) > 0;
        if is_live && !bugs.retire_without_move.is_on() {
            self.move_records(segment.number)?;
        }

        let mut inserted = self.inserted.lock();
        inserted.progress.first_segment = segment.number + 1;
        self.tables.insert(&[&inserted.progress.to_op()])?;
        Arc::make_mut(&mut self.overlay.write().segments).remove(&segment.number);
        Ok(())
    }

    /// Moves the live stream records of a segment into the tables.
    fn move_records(&self, segment: u32) -> Result<(), StorageError> {
        let overlay = self.overlay.read().clone();
        let mut reader = SegmentReader::new(&self.shared, &overlay.segments);
        let mut live = overlay.streams.in_segment(segment).peekable();
        while live.peek().is_some() {
            let (mut records, mut bytes) = (Vec::new(), 0);
            while let Some((key, location)) = live.next_if(|_| bytes < MOVE_BYTES) {
                bytes += key.len() + location.record_bytes.saturating_as::<usize>();
                records.push((key, location, reader.read(location)?));
            }

            // A record that has been deleted or replaced meanwhile must not return.
            let mut inserted = self.inserted.lock();
            let mut streams = self.overlay.read().streams.clone();
            let mut ops = Vec::new();
            for (key, location, value) in records {
                if streams.get(&key) == Some(location) {
                    streams.remove(&key, &mut inserted.usage);
                    let key = key.into();
                    ops.push(Op::Put { key, value });
                }
            }
            self.tables.insert(&ops.iter().collect::<Vec<_>>())?;
            self.overlay.write().streams = streams;
        }
        Ok(())
    }

    pub(super) fn delete_retired(
        &self,
        retirement: &mut Retirement,
        may_flush: bool,
    ) -> Result<(), StorageError> {
        let bugs = self.shared.options.injected_bugs;
        if may_flush && !retirement.unflushed.is_empty() && self.can_flush(0)? {
            if !bugs.delete_before_flush.is_on() {
                self.tables.flush()?;
            }
            retirement.flushed.extend(retirement.unflushed.drain(..));
        }

        retirement.flushed.retain(|segment| {
            let is_read = Arc::strong_count(segment) > 1 && !bugs.delete_under_view.is_on();
            if !is_read {
                self.shared.files.remove(segment.number);
            }
            is_read
        });
        Ok(())
    }
}
