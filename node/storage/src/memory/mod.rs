//! An in-memory engine for the simulator and for tests. It behaves like a disk, and can inject disk
//! faults.
//!
//! The engine uses no randomness, clock or threads. The caller triggers every fault explicitly, for
//! example based on the simulator's seed.
//!
//! Invariants:
//! * `live` is the state that reads see. Applying `undo` to it in reverse order yields the durable
//!   state.
//! * `batch_starts` holds the index in `undo` at which each unsynced batch begins, oldest first.
//! * A poisoned engine returns only [`StorageError::Poisoned`] until [`MemoryEngine::crash`] is
//!   called.
//!
//! A write costs one insertion and one saved old value, and a sync discards the old values. A view
//! shares the tree with the engine, so only the tree nodes that change later are copied.

mod files;
mod mark;
mod new_table;
mod simulated_disk;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::{
    Batch, Durability, Engine, EngineStats, NewTable, Op, Read, ReadJob, ScanCallback,
    StorageError, Tables, View,
};
use new_table::MemoryTable;
use simulated_disk::{DiskSnapshot, SimulatedDisk};

pub use files::MemoryFiles;
pub use mark::MemoryMark;

/// An in-memory [`Engine`] that can inject crashes, torn writes, corruption and a full disk.
#[derive(Debug, Default)]
pub struct MemoryEngine {
    disk: RwLock<SimulatedDisk>,
    /// The background reads that wait to be run. `None` while they run at once.
    held_reads: Mutex<Option<Vec<ReadJob>>>,
}

impl MemoryEngine {
    /// Creates an empty engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss and a restart. The first `keep_unsynced` batches since the last sync
    /// survive, and the others are lost.
    ///
    /// A batch whose write failed with an unknown outcome counts as the last unsynced batch. The
    /// engine is no longer poisoned afterwards, as if it had been reopened.
    pub fn crash(&self, keep_unsynced: usize) {
        self.write_disk().restart(keep_unsynced);
    }

    /// Like `crash`, for a disk that persisted writes out of order. Returns the number of unsynced
    /// batches that survive.
    ///
    /// `is_persisted` returns whether the unsynced batch with the given zero-based index reached
    /// the disk completely. Recovery truncates the log at the first batch that did not, which also
    /// drops all later batches.
    pub fn crash_scattered(&self, is_persisted: impl FnMut(&usize) -> bool) -> usize {
        let kept = (0..self.unsynced()).take_while(is_persisted).count();
        self.crash(kept);
        kept
    }

    /// Returns the number of batches that a crash could lose now. This is the largest useful
    /// argument of [`MemoryEngine::crash`].
    pub fn unsynced(&self) -> usize {
        self.read_disk().unsynced()
    }

    /// Corrupts the value of `key`. Reading the key or scanning over it returns
    /// [`StorageError::Corruption`] until the key is written again. Does nothing if the key is
    /// absent.
    pub fn corrupt(&self, key: &[u8]) {
        self.write_disk().corrupt(key);
    }

    /// Makes the next write fail with `error`.
    ///
    /// With [`StorageError::DiskFull`] the write has no effect. Any other error makes all
    /// operations fail until the next [`MemoryEngine::crash`], which determines whether the batch
    /// reached the disk.
    pub fn fail_next_write(&self, error: StorageError) {
        self.write_disk().fail_next_write = Some(error);
    }

    /// Sets whether the disk is full. While it is full, writing a non-empty batch fails with
    /// [`StorageError::DiskFull`] and has no effect.
    pub fn fill_disk(&self, full: bool) {
        self.write_disk().full = full;
    }

    /// Sets whether the engine reports that its compactions are behind.
    pub fn set_compaction_behind(&self, is_behind: bool) {
        self.write_disk().is_compaction_behind = is_behind;
    }

    /// Runs the background reads that were held so far, and sets whether later ones are held.
    pub fn hold_background_reads(&self, is_held: bool) {
        let held = std::mem::replace(&mut *self.held_reads.lock(), is_held.then(Vec::new));
        held.into_iter().flatten().for_each(ReadJob::run);
    }

    /// Returns an independent copy of the engine, with the same synced and unsynced data and the
    /// same injected faults.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self {
            disk: RwLock::new(self.read_disk().clone()),
            held_reads: Mutex::default(),
        }
    }

    /// Returns an independent copy that contains only the data that is guaranteed to survive a
    /// crash.
    #[must_use]
    pub fn durable_copy(&self) -> Self {
        let copy = self.fork();
        copy.crash(0);
        copy
    }

    /// Returns the number of keys that are visible to reads.
    pub fn len(&self) -> usize {
        self.read_disk().len()
    }

    /// Returns `true` if no key is visible to reads.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn write_disk(&self) -> RwLockWriteGuard<'_, SimulatedDisk> {
        self.disk.write()
    }

    fn read_disk(&self) -> RwLockReadGuard<'_, SimulatedDisk> {
        self.disk.read()
    }

    /// Returns a snapshot to scan. The scan holds no lock, so its callback may use the engine.
    fn snapshot(&self) -> Result<DiskSnapshot, StorageError> {
        self.read_disk().snapshot()
    }
}

impl Read for MemoryEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.read_disk().get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.snapshot()?.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.snapshot()?.scan_back(from, to, visit)
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        let mut disk = self.write_disk();
        disk.admit(batch)?;
        disk.write(&batch.iter().collect::<Vec<_>>(), durability)
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.snapshot()?))
    }

    fn schedule_read(&self, job: ReadJob) {
        if let Some(held) = &mut *self.held_reads.lock() {
            held.push(job);
        } else {
            job.run();
        }
    }

    fn synced_to(&self) -> u64 {
        self.read_disk().synced_to()
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        self.read_disk().size_bytes()
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        Ok(EngineStats {
            is_compaction_behind: self.read_disk().is_compaction_behind,
            ..EngineStats::default()
        })
    }
}

impl Tables for MemoryEngine {
    fn admit(&self, batch: &Batch, _padding_bytes: u64) -> Result<(), StorageError> {
        self.write_disk().admit(batch)
    }

    fn insert(&self, ops: &[&Op]) -> Result<(), StorageError> {
        self.write_disk().write(ops, Durability::Buffered)
    }

    fn admit_flush(&self, _more_bytes: u64) -> Result<(), StorageError> {
        self.read_disk().check_space()
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.write_disk().write(&[], Durability::Synced)
    }

    fn create_unlogged_table(
        self: Arc<Self>,
        _key: &[u8],
    ) -> Result<Box<dyn NewTable>, StorageError> {
        Ok(Box::new(MemoryTable::new(self)))
    }
}
