//! The traits through which the replication logic reads and writes storage.
//!
//! The traits are used as trait objects, so that dependent crates need no type parameter for the
//! engine. There are no transactions and no read-modify-write operations: a single writer computes
//! the changes, and the engine only stores them.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::{Batch, DamagedRecord, NewTable, PartialRecord, ReadJob, StorageError};

/// The callback that a scan invokes with each key and value. Returning `Break` ends the scan.
pub type ScanCallback<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The callback that [`Read::scan_partial`] invokes with each key and record. The third argument is
/// true if the record contains placeholder bytes in place of a value.
pub type PartialScanCallback<'a> = dyn FnMut(&[u8], &[u8], bool) -> ControlFlow<()> + 'a;

/// Read access to an engine (its latest state) or to a view.
pub trait Read {
    /// Returns the value of `key`, or `None` if the key does not exist.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Visits the keys in `[from, to)` in ascending order until the visitor returns `Break`. An
    /// empty or inverted range visits nothing.
    ///
    /// A scan reads one consistent state, even during concurrent writes. If the scan fails, the
    /// entries visited before the error are still correct.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError>;

    /// Like `scan`, but visits the keys in descending order.
    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError>;

    /// Like [`Read::get`], but if a large value that is stored outside its record is damaged,
    /// returns placeholder bytes (a stand-in) for it. Damage to the record itself is still an
    /// error.
    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        Ok(self.get(key)?.map(PartialRecord::intact))
    }

    /// Like [`Read::get`], but large values may be replaced by stand-ins (placeholder bytes) of the
    /// same length, so that the separate files that hold them are not read.
    ///
    /// Stand-ins for equal values are equal. They must never be stored, sent or returned to a
    /// client.
    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_partial(key)?.map(|record| record.bytes))
    }

    /// Like [`Read::scan`], but replaces damaged large values with placeholder bytes instead of
    /// failing.
    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.scan(from, to, &mut |key, record| visit(key, record, false))
    }

    /// Like [`Read::scan_partial`], but any large value may be replaced by placeholder bytes, so that
    /// the separate files that hold them are not read.
    fn scan_without_values(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.scan_partial(from, to, visit)
    }
}

/// A read-only snapshot of an engine. Later writes to the engine do not affect it.
pub trait View: Read + Send + Sync {}

/// A storage engine: a durable ordered map from byte keys to byte values, or a simulation of one.
pub trait Engine: Read + Send + Sync + 'static {
    /// Applies a batch atomically. Reads that start after this call returns see the batch. With
    /// [`Durability::Synced`], the batch and all earlier batches survive a crash. An empty `Synced`
    /// batch only performs the sync.
    ///
    /// After [`StorageError::DiskFull`] the write has had no effect, and the caller may retry it.
    /// After any other error the outcome is unknown and the engine is poisoned: all later reads and
    /// writes fail.
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError>;

    /// Returns a snapshot of the current state. Creating a view is cheap, but an open view keeps
    /// old data on disk and keeps the engine's directory locked.
    fn view(&self) -> Result<Box<dyn View>, StorageError>;

    /// Like [`Engine::view`], but scans of the view add nothing to the engine's cache, so that a scan
    /// of the whole store does not evict the data that clients read.
    fn uncached_view(&self) -> Result<Box<dyn View>, StorageError> {
        self.view()
    }

    /// Runs the job of a [`crate::BackgroundRead`], now or later.
    fn schedule_read(&self, job: ReadJob) {
        job.run();
    }

    /// Runs a step of a [`crate::BackgroundLoad`], now or later.
    fn schedule_load(&self, job: ReadJob) {
        self.schedule_read(job);
    }

    /// Begins a table for a load of keys with the same first byte as `key`. Returns `None` if the engine
    /// takes only batches.
    fn create_table(&self, _key: &[u8]) -> Result<Option<Box<dyn NewTable>>, StorageError> {
        Ok(None)
    }

    /// Empties the engine's cache, so that later reads verify the checksums of the files again.
    fn clear_cache(&self) {}

    /// Runs one step of a check of all that opening the store needs, and that a scan of its records does not
    /// read. `from` is 0, or the previous step's [`FileCheck::next`]. Damage is repaired if no record is lost.
    ///
    /// # Errors
    /// Returns [`StorageError::Corruption`] or [`StorageError::MissingValueFiles`] if damage remains.
    fn verify_files(&self, _from: u32) -> Result<FileCheck, StorageError> {
        Ok(FileCheck::default())
    }

    /// Describes the first checksum error that any read or write has found outside the value log.
    /// Unlike a damaged value, such damage cannot be repaired by overwriting a record.
    fn table_damage(&self) -> Option<String> {
        None
    }

    /// Returns the engine's durable position: a number that grows with the writes that would
    /// survive a crash.
    ///
    /// The position never decreases, even across restarts. A store that was restored from an old
    /// copy reports the position of that copy.
    fn synced_to(&self) -> u64;

    /// Returns the approximate number of bytes that the engine occupies on disk.
    fn size_bytes(&self) -> Result<u64, StorageError>;

    /// Estimates the disk space of the records in each of the key `ranges`, with their large values.
    /// The cost does not grow with the number of records. The latest writes may be left out.
    ///
    /// The default is for engines that use no disk.
    fn estimate_bytes(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StorageError> {
        Ok(vec![0; ranges.len()])
    }

    /// Returns the engine's own measurements, for metrics.
    fn stats(&self) -> Result<EngineStats, StorageError> {
        Ok(EngineStats::default())
    }

    /// Sets whether writes may use most of the disk space that the engine keeps in reserve. The
    /// caller allows this only while it writes nothing but what is needed to free space.
    fn set_reserve_usable(&self, _is_usable: bool) {}

    /// Allows the engine to store large values in separate files (the value log), a format that
    /// earlier releases cannot read. Until this call, the engine writes only data that those
    /// releases can read.
    fn enable_value_log(&self) {}

    /// Allows the engine to log its writes in a journal, a format that earlier releases cannot read.
    fn enable_journal(&self) {}

    /// Returns whether open views keep deleted data in the files, although a purge is due.
    fn is_purge_delayed(&self) -> bool {
        false
    }

    /// Returns the records that are known to refer to a damaged value. A record leaves the list
    /// shortly after it is replaced or deleted.
    ///
    /// Returns [`StorageError::Poisoned`] after a failed write, including one by a background
    /// thread.
    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        Ok(Vec::new())
    }
}

/// The result of one step of [`Engine::verify_files`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileCheck {
    /// The next step, or `None` after the last.
    pub next: Option<u32>,
    /// The bytes that the step has read.
    pub bytes: u64,
    /// The damage that the step has repaired.
    pub repaired: Option<String>,
}

/// The measurements of an engine. The counts start when it is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// The bytes that compactions must still rewrite.
    pub compaction_debt_bytes: u64,
    /// Whether compactions are so far behind that bulk writes should pause, before all writes stall.
    pub is_compaction_behind: bool,
    /// The time for which writes have waited for flushes and compactions.
    pub write_stall_us: u64,
    /// The reads of a block that was cached.
    pub cache_hits: u64,
    /// The reads of a block that was not.
    pub cache_misses: u64,
    /// The size of the cached blocks.
    pub cache_bytes: u64,
}

/// Specifies whether a write waits for an fsync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The write returns once it and all earlier writes are on disk.
    Synced,
    /// The write returns once it is visible to reads. A crash of the process or the machine may
    /// lose it, together with every later batch.
    Buffered,
}
