//! The engine that a node uses: a value log for large values, above a journal, above RocksDB, and
//! the threads for their background work.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::background_threads::{FailureLog, PeriodicThread, WaitForStop};
use super::disk_files::DiskFiles;
use super::free_space::FreeSpace;
use super::purge::{Purge, PurgeThread, StoreLayers};
use super::read_threads::{LOAD_THREADS, READ_THREADS, ReadThreads};
use super::{RocksEngine, RocksOptions, disk_journal};
use crate::keys::KeyRange;
use crate::value_log::{InjectedValueBugs, ValueLocator, ValueLogEngine, ValueLogOptions};
use crate::{
    Batch, DamagedRecord, Durability, Engine, EngineStats, FileCheck, NewTable, PartialRecord,
    PartialScanCallback, Read, ReadJob, ScanCallback, StorageError, View,
};

/// The minimum size of a value that is stored in the value log (separate files for large values). A
/// shorter value is cheaper to read with its record than separately.
const VALUE_BYTES_MIN: usize = 4 << 10;
/// The minimum total size of a write's new large values for them to go to the value log rather than
/// into RocksDB. The value log costs an extra fsync, and for fewer bytes the WAL is equally fast.
const WRITE_BYTES_MIN: usize = 32 << 10;
/// The minimum total size of the copies of a write's only new value for it to go to the value log
/// rather than into RocksDB. A single client then waits for two fsyncs instead of one. From this
/// size on, writing the copies to the WAL takes longer than the second fsync.
const SINGLE_VALUE_BYTES_MIN: usize = 256 << 10;
/// The size of each file that stores large values. Garbage-collecting a file temporarily needs up
/// to this much free space.
const FILE_BYTES: u64 = 64 << 20;
/// On a small file system, each file that stores large values is limited to the file system's size
/// divided by this number.
const FILE_DIVISOR: u64 = 64;

/// The interval at which the garbage collection (GC) thread checks for work while it is idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause between the garbage collection of two value files. Without it, when space is
/// low and nothing can be freed, the collector would occupy a CPU for as long as clients write.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// After each unit of work, the GC thread pauses for this multiple of the work's duration.
const PAUSE_FACTOR: u32 = 3;

/// The functions with which the engine inspects its caller's records.
#[derive(Clone, Copy, Debug)]
pub struct RecordLayout {
    /// Finds the values in a record.
    pub locate: ValueLocator,
    /// See [`crate::JournalOptions::is_stream_key`].
    pub is_stream_key: fn(&[u8]) -> bool,
}

/// The production [`Engine`]: RocksDB for records, and separate files (the value log) that store
/// each large value only once.
pub struct DiskEngine {
    _gc_thread: PeriodicThread,
    _journal_thread: PeriodicThread,
    read_threads: ReadThreads,
    load_threads: ReadThreads,
    /// It is dropped after the other threads, which need RocksDB's background work.
    purge_thread: PurgeThread,
    engine: Arc<ValueLogEngine>,
    files: Arc<DiskFiles>,
}

impl DiskEngine {
    /// Opens the directory `path`, as [`RocksEngine::open`] does. `before_journal` must make earlier
    /// releases reject the directory. It is called before the store gets a journal.
    ///
    /// # Errors
    /// Returns the errors of [`RocksEngine::open`], and [`StorageError::MissingValueFiles`].
    pub fn open(
        path: impl AsRef<Path>,
        options: &RocksOptions,
        layout: RecordLayout,
        before_journal: impl Fn() -> std::io::Result<()> + Send + 'static,
    ) -> Result<Self, StorageError> {
        let path = path.as_ref();
        let tables = Arc::new(RocksEngine::open(path, options)?);
        let (journal, journal_thread) =
            disk_journal::open(path, options, Arc::clone(&tables), layout, before_journal)?;
        let files = Arc::new(DiskFiles::for_values(path, options.reserve_bytes));
        let value_options = ValueLogOptions {
            locate: layout.locate,
            value_bytes_min: VALUE_BYTES_MIN,
            write_bytes_min: WRITE_BYTES_MIN,
            single_value_bytes_min: SINGLE_VALUE_BYTES_MIN,
            file_bytes: FILE_BYTES.min(FreeSpace::measure(path)?.total_bytes / FILE_DIVISOR),
            injected_bugs: InjectedValueBugs::default(),
        };
        let engine = Arc::new(ValueLogEngine::open(
            Arc::clone(&journal) as _,
            Arc::clone(&files) as _,
            value_options,
        )?);
        // Create the directory only after the check for missing files. An empty directory would be
        // in the way of an operator who restores the missing one.
        files.create_dir()?;
        let is_low_on_space = {
            let (path, reserve_bytes) = (path.to_path_buf(), options.reserve_bytes);
            move || FreeSpace::measure(&path).map(|disk| disk.is_below_headroom(reserve_bytes))
        };
        let collected = Arc::downgrade(&engine);
        Ok(Self {
            _gc_thread: PeriodicThread::start("store-collect", move |wait_for_stop| {
                run_gc(&collected, &is_low_on_space, wait_for_stop);
            })?,
            _journal_thread: journal_thread,
            read_threads: ReadThreads::start("store-read", READ_THREADS)?,
            load_threads: ReadThreads::start("store-load", LOAD_THREADS)?,
            purge_thread: PurgeThread::start(StoreLayers {
                values: Arc::clone(&engine),
                journal,
                tables,
            })?,
            engine,
            files,
        })
    }

    /// Starts to remove from all files the keys and values that have been deleted from `ranges`. This rewrites the
    /// tables of the ranges and their large values, while reads and writes continue.
    pub fn purge(&self, ranges: Vec<KeyRange>) -> Purge {
        self.purge_thread.enqueue(ranges)
    }
}

impl Read for DiskEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.engine.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan_back(from, to, visit)
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        self.engine.get_partial(key)
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.engine.get_without_values(key)
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.engine.scan_partial(from, to, visit)
    }
}

impl Engine for DiskEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.engine.write(batch, durability)
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        self.engine.view()
    }

    fn uncached_view(&self) -> Result<Box<dyn View>, StorageError> {
        self.engine.uncached_view()
    }

    fn schedule_read(&self, job: ReadJob) {
        self.read_threads.schedule(job);
    }

    fn schedule_load(&self, job: ReadJob) {
        self.load_threads.schedule(job);
    }

    fn create_table(&self, key: &[u8]) -> Result<Option<Box<dyn NewTable>>, StorageError> {
        self.engine.create_table(key)
    }

    fn clear_cache(&self) {
        self.engine.clear_cache();
    }

    fn verify_files(&self, from: u32) -> Result<FileCheck, StorageError> {
        self.engine.verify_files(from)
    }

    fn table_damage(&self) -> Option<String> {
        self.engine.table_damage()
    }

    fn synced_to(&self) -> u64 {
        self.engine.synced_to()
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        self.engine.size_bytes()
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        self.engine.stats()
    }

    fn estimate_bytes(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StorageError> {
        self.engine.estimate_bytes(ranges)
    }

    fn set_reserve_usable(&self, is_usable: bool) {
        self.engine.set_reserve_usable(is_usable);
        self.files.set_reserve_usable(is_usable);
    }

    fn enable_value_log(&self) {
        self.engine.enable_value_log();
    }

    fn enable_journal(&self) {
        self.engine.enable_journal();
    }

    fn is_purge_delayed(&self) -> bool {
        self.purge_thread.awaits_views()
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.engine.damaged_records()
    }
}

fn run_gc(
    engine: &Weak<ValueLogEngine>,
    is_low_on_space: &dyn Fn() -> Result<bool, StorageError>,
    wait_for_stop: WaitForStop<'_>,
) {
    let mut pause = CHECK_INTERVAL;
    let mut measure_failures = FailureLog::new("measuring the free disk space");
    let mut gc_failures = FailureLog::new("collecting value files");
    while !wait_for_stop(pause) {
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let is_low_on_space = measure_failures.check(is_low_on_space()).unwrap_or(false);
        let (mut began, mut should_stop) = (Instant::now(), false);
        let pause_factor = if is_low_on_space { 0 } else { PAUSE_FACTOR };
        let mut pause_between_chunks = || {
            should_stop |= wait_for_stop(began.elapsed() * pause_factor);
            began = Instant::now();
        };
        let collected = engine.collect_garbage(is_low_on_space, &mut pause_between_chunks);
        let has_more_work = gc_failures.check(collected).unwrap_or(false);
        if should_stop {
            return;
        }
        pause = if has_more_work {
            (began.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN)
        } else {
            CHECK_INTERVAL
        };
    }
}
