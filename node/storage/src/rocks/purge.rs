//! Removes deleted records from every file of the store, on a thread of its own.
//!
//! ```text
//! 1. collect the value files to which a record in the ranges has ever pointed
//! 2. retire all segments of the journal
//! 3. wait for the views that are older than that
//! 4. compact the ranges, and start a new manifest
//! 5. wait until all replaced files are deleted
//! ```
//!
//! Invariant: once a purge has succeeded, no file has a key or value that was deleted from its ranges before
//! the purge started. A purge changes no record, so an interrupted one can simply be repeated.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use super::{RocksEngine, background_threads};
use crate::keys::KeyRange;
use crate::{JournalEngine, StorageError, ValueLogEngine};

/// The interval at which a purge checks whether views still read old data.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The progress of a purge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PurgeStatus {
    /// The purge is rewriting files, or waits for an earlier purge.
    Rewriting,
    /// An open view still reads deleted data.
    AwaitingViews,
    /// The purge has ended. After an error, deleted data may remain.
    Ended(Result<(), StorageError>),
}

/// A purge that was started. Dropping it cancels the remaining steps.
#[derive(Debug)]
pub struct Purge(Arc<Mutex<PurgeStatus>>);

impl Purge {
    /// Returns the progress.
    pub fn status(&self) -> PurgeStatus {
        self.0.lock().clone()
    }
}

struct PurgeJob {
    ranges: Vec<KeyRange>,
    status: Weak<Mutex<PurgeStatus>>,
}

/// The layers of the store.
pub(super) struct StoreLayers {
    pub(super) values: Arc<ValueLogEngine>,
    pub(super) journal: Arc<JournalEngine>,
    pub(super) tables: Arc<RocksEngine>,
}

#[derive(Default)]
struct PurgeFlags {
    is_stopping: AtomicBool,
    awaits_views: AtomicBool,
}

/// The thread that runs the purges of one store, one at a time. Dropping it cancels all of RocksDB's background work.
pub(super) struct PurgeThread {
    jobs: Option<Sender<PurgeJob>>,
    flags: Arc<PurgeFlags>,
    tables: Arc<RocksEngine>,
    thread: Option<JoinHandle<()>>,
}

impl PurgeThread {
    pub(super) fn start(store: StoreLayers) -> Result<Self, StorageError> {
        let (jobs, received) = channel::<PurgeJob>();
        let (flags, tables) = (Arc::<PurgeFlags>::default(), Arc::clone(&store.tables));
        let shared = Arc::clone(&flags);

        let thread = background_threads::spawn("store-purge", move || {
            for job in received {
                let run = PurgeRun {
                    store: &store,
                    status: &job.status,
                    flags: &shared,
                };
                let result = run.purge(job.ranges);
                shared.awaits_views.store(false, Ordering::Relaxed);
                if let Some(status) = job.status.upgrade() {
                    *status.lock() = PurgeStatus::Ended(result);
                }
            }
        })?;
        Ok(Self {
            jobs: Some(jobs),
            flags,
            tables,
            thread: Some(thread),
        })
    }

    pub(super) fn awaits_views(&self) -> bool {
        self.flags.awaits_views.load(Ordering::Relaxed)
    }

    pub(super) fn enqueue(&self, ranges: Vec<KeyRange>) -> Purge {
        let purge = Purge(Arc::new(Mutex::new(PurgeStatus::Rewriting)));
        let status = Arc::downgrade(&purge.0);

        let send = |jobs: &Sender<PurgeJob>| jobs.send(PurgeJob { ranges, status }).is_ok();
        if !self.jobs.as_ref().is_some_and(send) {
            *purge.0.lock() = PurgeStatus::Ended(Err(cancelled()));
        }
        purge
    }
}

impl Drop for PurgeThread {
    fn drop(&mut self) {
        self.flags.is_stopping.store(true, Ordering::Release);
        drop(self.jobs.take());

        // Nothing else interrupts a manual compaction.
        self.tables.inner.db.cancel_all_background_work(false);
        if let Some(thread) = self.thread.take() {
            background_threads::join(thread);
        }
    }
}

struct PurgeRun<'a> {
    store: &'a StoreLayers,
    status: &'a Weak<Mutex<PurgeStatus>>,
    flags: &'a PurgeFlags,
}

impl PurgeRun<'_> {
    fn purge(&self, mut ranges: Vec<KeyRange>) -> Result<(), StorageError> {
        let (values, journal) = (&self.store.values, &self.store.journal);
        let tables = &self.store.tables.inner;
        self.report(PurgeStatus::Rewriting)?;
        tables.check_can_purge(journal.is_active())?;

        for file in values.seal_files()? {
            self.report(PurgeStatus::Rewriting)?;
            values.collect_if_referenced(file, &ranges)?;
        }
        let (value_files, first_segment) = (values.collected_files()?, journal.retire_all()?);

        // A compaction keeps every record that a snapshot can read.
        let sequence = tables.db.latest_sequence_number();
        self.await_views(|| Ok(tables.oldest_snapshot()? >= sequence))?;
        ranges.push(ValueLogEngine::back_reference_range());
        for range in tables.plan_compactions(ranges)? {
            self.report(PurgeStatus::Rewriting)?;
            tables.compact_completely(&range)?;
        }
        tables.replace_manifest()?;

        let replaced_tables = tables.unlisted_tables()?;
        self.await_views(|| {
            Ok(tables.unlisted_tables()?.is_disjoint(&replaced_tables)
                && values.collected_files()?.is_disjoint(&value_files)
                && !journal.has_segment_before(first_segment)?)
        })
    }

    fn await_views(
        &self,
        is_done: impl Fn() -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        while !is_done()? {
            self.report(PurgeStatus::AwaitingViews)?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Publishes the progress. Fails if the purge has been cancelled.
    fn report(&self, progress: PurgeStatus) -> Result<(), StorageError> {
        let awaits_views = progress == PurgeStatus::AwaitingViews;
        self.flags
            .awaits_views
            .store(awaits_views, Ordering::Relaxed);

        let status = self.status.upgrade();
        let status = status.filter(|_| !self.flags.is_stopping.load(Ordering::Acquire));
        *status.ok_or_else(cancelled)?.lock() = progress;
        Ok(())
    }
}

fn cancelled() -> StorageError {
    let detail = "the purge was cancelled".to_owned();
    StorageError::Io { detail }
}
