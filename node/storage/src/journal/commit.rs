//! The write path: adds batches to the open frame, makes frames durable with one fsync for all
//! threads that wait, and passes their batches on to the tables.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use az::SaturatingAs;
use parking_lot::MutexGuard;

use super::frame::FramePlace;
use super::open_frame::locate_values;
use super::pending_batch::PendingBatch;
use super::segment::Segment;
use super::{Inserted, JournalEngine, sync_mark};
use crate::{Batch, Durability, StorageError};

/// The number of pending batches from which a buffered write syncs. Every read searches them all.
const PENDING_BATCHES_MAX: usize = 32;

/// The same for their size, as a fraction of a segment. This bounds their memory.
const PENDING_DIVISOR: u64 = 2;

impl JournalEngine {
    pub(super) fn write_to_journal(
        &self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<(), StorageError> {
        let is_synced = durability == Durability::Synced;
        if batch.is_empty() {
            return if is_synced { self.sync() } else { Ok(()) };
        }

        let padding_bytes = self.shared.options.page_bytes * usize::from(is_synced);
        self.tables.admit(batch, padding_bytes.saturating_as())?;
        let (frame, is_full) = self.append(batch);
        if self.shared.options.injected_bugs.insert_before_sync.is_on() {
            self.insert_up_to(frame, &mut self.inserted.lock())?;
        }
        if !is_synced && !is_full {
            return Ok(());
        }

        self.commit(frame)?;
        // If another thread is inserting, the next write or the maintenance takes these batches.
        let inserted = self.inserted.try_lock();
        let Some(mut inserted) = inserted.or_else(|| is_full.then(|| self.inserted.lock())) else {
            return Ok(());
        };
        self.insert_up_to(self.durable.load(Ordering::Acquire), &mut inserted)?;

        let is_far_behind = self.is_over_budget(&inserted, 2);
        drop(inserted);
        if is_far_behind {
            self.shared.fail_on(self.catch_up_with_budget())?;
        }
        Ok(())
    }

    /// Makes all batches durable, and inserts them into the tables.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        let frame = self.open_frame.lock().last_used();
        self.commit(frame)?;
        self.insert_up_to(frame, &mut self.inserted.lock())
    }

    /// Returns the number of the batch's frame, and whether the pending batches are at their limit.
    pub(super) fn append(&self, batch: &Batch) -> (u64, bool) {
        let options = &self.shared.options;
        let (values, ops) = (locate_values(batch, options), batch.iter().cloned());
        let ops = ops.collect();

        let mut open = self.open_frame.lock();
        let locations = open.append(batch, &values, options);
        let frame = (open.place.number, open.place.segment);
        let batch = PendingBatch::new(frame, ops, batch.size_bytes(), locations);
        let pending = &mut self.overlay.write().pending;
        pending.push_back(Arc::new(batch));

        let bytes: usize = pending.iter().map(|batch| batch.size_bytes).sum();
        let is_full = pending.len() >= PENDING_BATCHES_MAX
            || bytes.saturating_as::<u64>() >= options.segment_bytes / PENDING_DIVISOR;
        (frame.0, is_full)
    }

    /// Returns once `frame` is durable.
    pub(super) fn commit(&self, frame: u64) -> Result<(), StorageError> {
        let mut open = self.open_frame.lock();
        while self.durable.load(Ordering::Acquire) < frame {
            // The commit that has failed may have included the caller's batch.
            self.shared.fail_on(self.shared.check_failed())?;
            if open.is_committing {
                self.commit_ended.wait(&mut open);
                continue;
            }

            open.is_committing = true;
            let (place, bytes) = open.seal(&self.shared.options);
            let written = MutexGuard::unlocked(&mut open, || {
                self.shared.fail_on(self.write_frame(place, &bytes))
            });
            open.is_committing = false;
            self.commit_ended.notify_all();
            written?;
        }
        Ok(())
    }

    fn write_frame(&self, place: FramePlace, bytes: &[u8]) -> Result<(), StorageError> {
        let files = &self.shared.files;
        let known = self.overlay.read().segments.get(&place.segment).cloned();
        let segment = match known {
            Some(segment) => segment,
            None => self.start_segment(place.segment)?,
        };

        files.append(place.segment, place.offset.into(), bytes)?;
        files.sync(place.segment)?;
        sync_mark::store(&*self.mark, place.number)?;
        segment
            .len
            .fetch_add(bytes.len().saturating_as(), Ordering::AcqRel);
        self.durable.store(place.number, Ordering::Release);
        Ok(())
    }

    /// Prepares the empty segment `number` for frames.
    pub(super) fn start_segment(&self, number: u32) -> Result<Arc<Segment>, StorageError> {
        let files = &self.shared.files;
        if !files.list()?.contains(&(number, 0)) {
            // This closes the handle of a file that has been deleted.
            files.remove(number);
            files.create(number)?;
        }

        // The last file is always empty, so that recovery notices if files are missing at the end.
        files.create(number + 1)?;
        let segment = Segment::new(number, 0);
        Arc::make_mut(&mut self.overlay.write().segments).insert(number, Arc::clone(&segment));
        Ok(segment)
    }

    /// Moves the pending batches up to those of `frame` into the tables and the index of the streams.
    pub(super) fn insert_up_to(
        &self,
        frame: u64,
        inserted: &mut Inserted,
    ) -> Result<(), StorageError> {
        let overlay = self.overlay.read();
        let due = overlay.pending.iter();
        let due: Vec<_> = due.take_while(|due| due.frame <= frame).cloned().collect();
        drop(overlay);
        let Some(last) = due.last() else {
            return Ok(());
        };

        (inserted.progress.frame, inserted.progress.segment) = (last.frame, last.segment);
        let progress = inserted.progress.to_op();
        let ops = due.iter().flat_map(|batch| batch.table_ops());
        let ops: Vec<_> = ops.chain([&progress]).collect();
        self.shared.fail_on(self.shared.check_failed())?;
        self.shared.fail_on(self.tables.insert(&ops))?;

        let mut overlay = self.overlay.write();
        for batch in &due {
            batch.apply_to(&mut overlay.streams, &mut inserted.usage);
            overlay.pending.pop_front();
        }
        // The batches are freed after the lock is released.
        drop(overlay);
        Ok(())
    }
}
