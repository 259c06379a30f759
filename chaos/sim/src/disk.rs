//! The disk of a simulated node. It stores records and value log files, and a crash can lose any
//! data that was not synced.
//!
//! The size thresholds for values and files are tiny, so a few simulated seconds exercise behavior
//! that needs gigabytes on a real disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use az::SaturatingAs;
use meridian_causal::parse_integer;
use meridian_core::config::InjectedBugs;
use meridian_core::log::value_locator;
use meridian_storage::{
    Batch, Durability, Engine, InjectedValueBugs, MemoryEngine, MemoryFiles, StorageError,
    ValueFileBackend, ValueLogEngine, ValueLogOptions,
};
use rand::rngs::SmallRng;

use crate::rng::RandomDraws;

/// The file and the offset of a stored value.
pub type ValueLocation = (u32, u32);

/// The number of writes between two runs of value log garbage collection.
const GC_INTERVAL_WRITES: u64 = 16;

/// An in-memory disk with the storage engine on top of it, including the value log files that hold
/// large values. It can simulate crashes, failed writes and corruption.
pub struct SimDisk {
    records: Arc<MemoryEngine>,
    files: Arc<MemoryFiles>,
    engine: Arc<ValueLogEngine>,
    injected_bugs: InjectedBugs,
    writes: u64,
}

fn open_engine(
    records: &Arc<MemoryEngine>,
    files: &Arc<MemoryFiles>,
    injected_bugs: InjectedBugs,
) -> Arc<ValueLogEngine> {
    let options = ValueLogOptions {
        locate: value_locator::locate,
        value_bytes_min: 4,
        write_bytes_min: 8,
        single_value_bytes_min: 8,
        file_bytes: 1 << 10,
        injected_bugs: InjectedValueBugs {
            record_before_value: injected_bugs.record_before_value,
            skip_back_refs: injected_bugs.collect_referenced_values,
        },
    };
    let files: Arc<dyn ValueFileBackend> = Arc::clone(files) as Arc<dyn ValueFileBackend>;
    let records: Arc<dyn Engine> = Arc::clone(records) as Arc<dyn Engine>;
    #[expect(
        clippy::expect_used,
        reason = "a disk in memory that was just started reads"
    )]
    let engine =
        ValueLogEngine::open(records, files, options).expect("a new in-memory disk is readable");
    Arc::new(engine)
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(injected_bugs: InjectedBugs) -> Self {
        let (records, files) = (Arc::default(), Arc::default());
        Self {
            engine: open_engine(&records, &files, injected_bugs),
            records,
            files,
            injected_bugs,
            writes: 0,
        }
    }

    /// Returns the storage engine that the node uses.
    pub const fn engine(&self) -> &Arc<ValueLogEngine> {
        &self.engine
    }

    /// Writes a batch as a real node does, and periodically garbage-collects a value log file.
    pub fn write(&mut self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.engine.write(batch, durability)?;
        self.writes += 1;
        if self.writes.is_multiple_of(GC_INTERVAL_WRITES) {
            self.engine.collect_garbage(false, &mut || {})?;
        }
        Ok(())
    }

    /// Returns the number of batches that a crash could lose now. See [`MemoryEngine::unsynced`].
    pub fn unsynced(&self) -> usize {
        self.records.unsynced()
    }

    /// Finishes the background reads in progress, and sets whether later ones last until the next call.
    pub fn hold_background_reads(&self, is_held: bool) {
        self.records.hold_background_reads(is_held);
    }

    /// Makes the next write fail with `error`. See [`MemoryEngine::fail_next_write`].
    pub fn fail_next_write(&self, error: StorageError) {
        self.records.fail_next_write(error);
    }

    /// Flips a byte in one of the values of the record at `key`. Returns false if the record has no
    /// value in a value log file, or if the chosen value is in `spared`.
    ///
    /// Values that parse as integers are left intact. They reach the value log only in the
    /// simulator, where the minimum size for it is 4 bytes instead of 4 KiB.
    pub fn corrupt_value(
        &self,
        key: &[u8],
        spared: &BTreeSet<ValueLocation>,
        rng: &mut SmallRng,
    ) -> Result<bool, StorageError> {
        let locations = self.engine.value_locations(key)?;
        let Some((file, range)) = rng.pick(&locations) else {
            return Ok(false);
        };
        let mut value = vec![0; range.len()];
        self.files.read(*file, range.start.into(), &mut value)?;
        if parse_integer(&value).is_some() || spared.contains(&(*file, range.start)) {
            return Ok(false);
        }
        let start = range.start.saturating_as::<usize>();
        self.files
            .corrupt(*file, start.saturating_add(rng.index(value.len())));
        Ok(true)
    }

    /// Returns whether a value of the record at `key` has a flipped byte, without reading the value.
    pub fn has_corrupted(&self, key: &[u8]) -> bool {
        let locations = self.engine.value_locations(key).unwrap_or_default();
        locations
            .into_iter()
            .any(|(file, range)| self.files.is_corrupted(file, range))
    }

    /// Undoes the injected corruption of the value log files. See [`MemoryFiles::restore`].
    pub fn restore_value_files(&self) {
        self.files.restore();
    }

    /// Simulates a power loss that keeps the first `keep_unsynced` unsynced batches, and reopens
    /// the engine. See [`MemoryEngine::crash`].
    pub fn crash(&mut self, keep_unsynced: usize) {
        self.records.crash(keep_unsynced);
        self.restart();
    }

    /// Simulates a power loss on a disk that persisted writes out of order, and reopens the engine.
    /// Returns the number of unsynced batches that survive. See [`MemoryEngine::crash_scattered`].
    pub fn crash_scattered(&mut self, is_persisted: impl FnMut(&usize) -> bool) -> usize {
        let kept = self.records.crash_scattered(is_persisted);
        self.restart();
        kept
    }

    fn restart(&mut self) {
        self.files.crash();
        self.engine = open_engine(&self.records, &self.files, self.injected_bugs);
    }
}
