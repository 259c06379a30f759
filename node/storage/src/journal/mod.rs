//! The journal: the write-ahead log of the store, which also keeps short-lived records out of the
//! tables, and stores a value once although several records contain it.
//!
//! ```text
//! write   encode the batch into the open frame, and keep it as a pending batch
//! commit  append the frame to a segment -> fsync -> write the sync mark -> insert its batches into the tables
//! read    pending batches, then stream records in the segments, then the tables
//! retire  move the oldest segment's live records into the tables -> flush -> delete the segment
//! ```
//!
//! A *stream record*, such as a Raft entry, is usually deleted soon after it was written. It stays
//! in its segment, and only its location is kept in memory.
//!
//! Invariants:
//! * A frame is written only after the previous one is durable, so a crash can tear only the last.
//! * Nothing enters the tables before its frame is durable, because they flush at any time.
//! * The tables record up to which frame they are complete, in the same write as the frame's changes.
//! * Segments are deleted oldest first, so a stream record never outlives the frame that deletes it.
//! * Until [`Engine::enable_journal`] is called, batches go to the tables' own log, so an older
//!   release can read them.

mod commit;
mod frame;
mod open_frame;
mod pending_batch;
mod record;
mod recovery;
mod repair;
mod retirement;
mod salvage;
mod segment;
mod stream_index;
mod sync_mark;
mod tables;
mod view;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};

use crate::{
    Batch, BugSwitch, DamagedRecord, Durability, Engine, EngineStats, FileBackend, FileCheck,
    NewTable, Read, ReadJob, ScanCallback, StorageError, ValueLocator, View,
};
use open_frame::OpenFrame;
use retirement::Retirement;
use stream_index::StreamUsage;
use tables::Progress;
use view::{JournalView, Overlay};

pub use salvage::JournalLoss;
pub use sync_mark::MarkFile;
pub use tables::Tables;

/// The options of a [`JournalEngine`].
#[derive(Clone, Copy, Debug)]
pub struct JournalOptions {
    /// Returns whether a key is that of a stream record. Such a key must end in a big-endian u64,
    /// and all such keys with the same first byte must have the same length.
    pub is_stream_key: fn(&[u8]) -> bool,
    /// Finds the values in a record.
    pub locate: ValueLocator,
    /// The minimum size of a value that is stored once.
    pub value_bytes_min: usize,
    /// Frames are padded to a multiple of this size, so that no synced page is written again. It is
    /// part of the format.
    pub page_bytes: usize,
    /// The size from which a segment receives no more frames.
    pub segment_bytes: u64,
    /// The total size of the segments above which the oldest is retired, however much of it is live.
    pub budget_bytes: u64,
    /// The same for the number of stream records, which bounds the memory of their index.
    pub stream_records_max: u64,
    /// Deliberate bugs that verify that the tests detect them. Production enables none.
    pub injected_bugs: InjectedJournalBugs,
}

/// Switches for deliberate bugs in the journal.
#[derive(Clone, Copy, Debug, Default)]
pub struct InjectedJournalBugs {
    /// Inserts batches into the tables before their frame is durable.
    pub insert_before_sync: BugSwitch,
    /// Deletes a retired segment without flushing the tables.
    pub delete_before_flush: BugSwitch,
    /// Deletes a retired segment that a view still reads.
    pub delete_under_view: BugSwitch,
    /// Retires a segment without moving its live records.
    pub retire_without_move: BugSwitch,
    /// Lets a record refer to a value in an earlier segment.
    pub refer_across_segments: BugSwitch,
    /// Ignores the deletions in frames that the tables already have, so deleted stream records return.
    pub replay_skips_deletions: BugSwitch,
    /// Opens views without the pending batches.
    pub view_without_pending: BugSwitch,
    /// Takes any invalid frame for the end of the journal.
    pub damage_is_torn_tail: BugSwitch,
    /// Takes any zeros at the end of the journal for a torn frame.
    pub ignore_sync_mark: BugSwitch,
    /// Appends behind a frame whose fsync has failed, without writing it again.
    pub trust_page_cache: BugSwitch,
}

/// An engine that logs batches in a journal, and keeps their long-lived records in [`Tables`].
///
/// Its owner must call [`JournalEngine::maintain`] several times per second.
pub struct JournalEngine {
    shared: Arc<Shared>,
    tables: Arc<dyn Tables>,
    mark: Arc<dyn MarkFile>,
    is_enabled: AtomicBool,
    /// Whether the store has a journal. A write to the tables' own log holds the lock.
    is_active: RwLock<bool>,
    /// The number of the last durable frame.
    durable: AtomicU64,
    commit_ended: Condvar,

    // The locks are taken in this order.
    retirement: Mutex<Retirement>,
    /// The tables' position in the journal. Held while the tables or the index of the streams change.
    inserted: Mutex<Inserted>,
    open_frame: Mutex<OpenFrame>,
    overlay: RwLock<Overlay>,
}

/// The part of the engine that its views use too.
struct Shared {
    files: Arc<dyn FileBackend>,
    options: JournalOptions,
    has_failed: AtomicBool,
    /// The first checksum error in a segment.
    damage: OnceLock<String>,
}

/// The state that changes when durable batches leave the pending ones.
#[derive(Debug, Default)]
struct Inserted {
    progress: Progress,
    usage: StreamUsage,
}

impl Shared {
    fn check_failed(&self) -> Result<(), StorageError> {
        if self.has_failed.load(Ordering::Acquire) {
            Err(StorageError::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Poisons the engine if `result` is an error. Accepted batches are then in memory but perhaps
    /// not on disk, so even a full disk is reported as an unknown outcome.
    fn fail_on<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        result.map_err(|error| {
            self.has_failed.store(true, Ordering::Release);
            if error.has_no_effect() {
                let detail = format!("cannot write the journal: {error}");
                return StorageError::Io { detail };
            }
            error
        })
    }
}

impl JournalEngine {
    /// Opens the journal in `files`, and replays what `tables` lack. No other code may use either.
    ///
    /// # Errors
    /// Returns [`StorageError::DamagedJournal`] if a frame that may have been synced is damaged or missing.
    pub fn open(
        tables: Arc<dyn Tables>,
        files: Arc<dyn FileBackend>,
        mark: Arc<dyn MarkFile>,
        options: JournalOptions,
    ) -> Result<Self, StorageError> {
        let engine = Self::new(tables, files, mark, options);
        engine.recover()?;
        Ok(engine)
    }

    fn new(
        tables: Arc<dyn Tables>,
        files: Arc<dyn FileBackend>,
        mark: Arc<dyn MarkFile>,
        options: JournalOptions,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                files,
                options,
                has_failed: AtomicBool::new(false),
                damage: OnceLock::new(),
            }),
            tables,
            mark,
            is_enabled: AtomicBool::new(false),
            is_active: RwLock::new(false),
            durable: AtomicU64::new(0),
            commit_ended: Condvar::new(),
            retirement: Mutex::default(),
            inserted: Mutex::default(),
            open_frame: Mutex::default(),
            overlay: RwLock::default(),
        }
    }

    /// Returns whether the store has a journal, which earlier releases cannot read.
    pub fn is_active(&self) -> bool {
        *self.is_active.read()
    }

    /// Returns the number of batches that a crash would lose now.
    pub fn unsynced(&self) -> usize {
        let (durable, overlay) = (self.durable.load(Ordering::Acquire), self.overlay.read());
        let pending = overlay.pending.iter();
        pending.filter(|batch| batch.frame > durable).count()
    }

    fn take_view(
        &self,
        open: impl FnOnce() -> Result<Box<dyn View>, StorageError>,
    ) -> Result<JournalView, StorageError> {
        self.shared.check_failed()?;
        // While the lock is held, the tables can only receive batches that are still pending here.
        let guard = self.overlay.read();
        let (mut overlay, tables) = (guard.clone(), open()?);
        drop(guard);

        let bugs = self.shared.options.injected_bugs;
        if bugs.view_without_pending.is_on() {
            overlay.pending = VecDeque::new();
        }
        Ok(JournalView {
            shared: Arc::clone(&self.shared),
            overlay,
            tables,
        })
    }
}

impl Read for JournalEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.shared.check_failed()?;
        let found = self.overlay.read().find(key, &self.shared.options);
        match found {
            Some(found) => found.read(&self.shared),
            None => self.tables.get(key),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.take_view(|| self.tables.view())?.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.take_view(|| self.tables.view())?
            .scan_back(from, to, visit)
    }
}

impl Engine for JournalEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.shared.check_failed()?;
        let is_active = self.is_active.read();
        if !*is_active {
            return self.tables.write(batch, durability);
        }

        drop(is_active);
        self.write_to_journal(batch, durability)
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.take_view(|| self.tables.view())?))
    }

    fn uncached_view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.take_view(|| self.tables.uncached_view())?))
    }

    fn schedule_read(&self, job: ReadJob) {
        self.tables.schedule_read(job);
    }

    fn create_table(&self, key: &[u8]) -> Result<Option<Box<dyn NewTable>>, StorageError> {
        // A table can take a sequence number, and the check of the tables' own log allows no gaps.
        let tables = self.is_active().then(|| Arc::clone(&self.tables));
        let table = tables.map(|tables| tables.create_unlogged_table(key));
        table.transpose()
    }

    fn clear_cache(&self) {
        self.tables.clear_cache();
    }

    fn verify_files(&self, from: u32) -> Result<FileCheck, StorageError> {
        self.shared.check_failed()?;
        if !self.is_active() {
            return Ok(FileCheck::default());
        }
        if let Some(check) = self.verify_segment(from)? {
            return Ok(check);
        }

        let repaired = self.check_segment_files()?;
        self.shared.files.check_writable()?;
        let check = self.tables.verify_files(0)?;
        Ok(FileCheck { repaired, ..check })
    }

    fn table_damage(&self) -> Option<String> {
        let damage = self.shared.damage.get().cloned();
        damage.or_else(|| self.tables.table_damage())
    }

    fn synced_to(&self) -> u64 {
        // The tables' position goes on growing with inserts, so it counts only under the lock.
        let is_active = self.is_active.read();
        if *is_active {
            self.durable.load(Ordering::Acquire)
        } else {
            self.tables.synced_to()
        }
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        let segments = self.shared.files.list()?;
        Ok(self.tables.size_bytes()? + segments.iter().map(|(_, len)| len).sum::<u64>())
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        self.tables.stats()
    }

    fn estimate_bytes(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StorageError> {
        self.shared.check_failed()?;
        self.tables.estimate_bytes(ranges)
    }

    fn set_reserve_usable(&self, is_usable: bool) {
        self.tables.set_reserve_usable(is_usable);
    }

    fn enable_journal(&self) {
        self.is_enabled.store(true, Ordering::Release);
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.shared.check_failed()?;
        self.tables.damaged_records()
    }
}

fn corruption(detail: String) -> StorageError {
    StorageError::Corruption { detail }
}
