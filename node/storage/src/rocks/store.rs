//! The engine that a node uses: RocksDB for records, a value log for large values, and a thread
//! that garbage-collects the value log.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::background::{self, FailureLog};
use super::space::Room;
use super::values::DiskFiles;
use super::{RocksEngine, RocksOptions};
use crate::apart::{ApartEngine, Locate, PlantedValueBugs, ValueOptions};
use crate::{
    Batch, DamagedRecord, Durability, Engine, PartialRecord, PartialVisitor, Read, StorageError,
    View, Visitor,
};

/// The minimum size of a value in the value log. A shorter value is cheaper to read with its record
/// than separately.
const VALUE_BYTES_MIN: usize = 4 << 10;
/// The minimum total size of the new values that one write stores in the value log. The value log
/// costs an extra fsync, and for fewer bytes the WAL is equally fast.
const WRITE_BYTES_MIN: usize = 32 << 10;
/// The minimum size at which a write's only new value goes to the value log. A single client then
/// waits for two fsyncs instead of one. From this size on, writing the value to the WAL takes
/// longer than the second fsync.
const ALONE_BYTES_MIN: usize = 256 << 10;
/// The size of a value file. Collecting a file temporarily needs up to this much free space.
const FILE_BYTES: u64 = 64 << 20;
/// On a small file system, a value file is limited to the file system's size divided by this
/// number.
const FILE_PART: u64 = 64;

/// The interval at which the garbage collection (GC) thread checks for work while it is idle.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The minimum pause between two files. Without it, when space is low and nothing can be freed, the
/// checks would occupy a CPU for as long as clients write.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// After each unit of work, the GC thread pauses for this multiple of the work's duration.
const REST: u32 = 3;

/// The production [`Engine`]: RocksDB with a value log, which stores each large value only once.
pub struct DiskEngine {
    _collecting: Collecting,
    engine: Arc<ApartEngine>,
}

impl DiskEngine {
    /// Opens the directory `path`, as [`RocksEngine::open`] does. `locate` finds the large values
    /// in a record.
    ///
    /// # Errors
    /// Returns the errors of [`RocksEngine::open`], and [`StorageError::MissingValueFiles`].
    pub fn open(
        path: impl AsRef<Path>,
        options: &RocksOptions,
        locate: Locate,
    ) -> Result<Self, StorageError> {
        let path = path.as_ref();
        let records = Arc::new(RocksEngine::open(path, options)?);
        let files = Arc::new(DiskFiles::of(path, options.reserve_bytes));
        let values = ValueOptions {
            locate,
            value_bytes_min: VALUE_BYTES_MIN,
            write_bytes_min: WRITE_BYTES_MIN,
            alone_bytes_min: ALONE_BYTES_MIN,
            file_bytes: FILE_BYTES.min(Room::of(path)?.total_bytes / FILE_PART),
            planted: PlantedValueBugs::default(),
        };
        let engine = Arc::new(ApartEngine::open(records, Arc::clone(&files) as _, values)?);
        // Create the directory only after the check for missing files. An empty directory would be
        // in the way of an operator who restores the missing one.
        files.create_folder()?;
        let is_short = {
            let (path, reserve_bytes) = (path.to_path_buf(), options.reserve_bytes);
            move || Room::of(&path).map(|room| room.lacks_headroom(reserve_bytes))
        };
        Ok(Self {
            _collecting: Collecting::start(&engine, is_short)?,
            engine,
        })
    }
}

impl Read for DiskEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.engine.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        self.engine.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visitor<'_>,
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
        visit: &mut PartialVisitor<'_>,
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

    fn synced_to(&self) -> u64 {
        self.engine.synced_to()
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        self.engine.size_bytes()
    }

    fn keep_values_apart(&self) {
        self.engine.keep_values_apart();
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.engine.damaged_records()
    }
}

/// A handle to the thread that garbage-collects value files. Dropping the handle stops the thread.
struct Collecting {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Collecting {
    fn start(
        engine: &Arc<ApartEngine>,
        is_short: impl Fn() -> Result<bool, StorageError> + Send + 'static,
    ) -> Result<Self, StorageError> {
        let (stop, stopped) = channel();
        let engine = Arc::downgrade(engine);
        let thread = background::spawn("store-collect", move || run(&engine, &is_short, &stopped))?;
        Ok(Self {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for Collecting {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            background::join(thread);
        }
    }
}

fn run(
    engine: &Weak<ApartEngine>,
    is_short: &dyn Fn() -> Result<bool, StorageError>,
    stopped: &Receiver<()>,
) {
    // Waits for `duration`, and returns `true` if the thread was signalled to stop before then.
    let passes = |time| !matches!(stopped.recv_timeout(time), Err(RecvTimeoutError::Timeout));
    let mut pause = LOOK_EVERY;
    let mut measuring = FailureLog::of("measuring the free disk space");
    let mut collecting = FailureLog::of("collecting value files");
    while !passes(pause) {
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let is_short = measuring.check(is_short()).unwrap_or(false);
        let (mut began, mut ends) = (Instant::now(), false);
        let rest = if is_short { 0 } else { REST };
        let mut pause_within = || {
            ends |= passes(began.elapsed() * rest);
            began = Instant::now();
        };
        let collected = engine.collect(is_short, &mut pause_within);
        let may_go_on = collecting.check(collected).unwrap_or(false);
        if ends {
            return;
        }
        pause = if may_go_on {
            (began.elapsed() * REST).max(PAUSE_MIN)
        } else {
            LOOK_EVERY
        };
    }
}
