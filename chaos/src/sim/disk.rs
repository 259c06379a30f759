//! A machine's disk: records, and files of values, of which a crash takes what was not synced.
//!
//! Values are short here, and so are files: what takes gigabytes on a real disk takes seconds.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_causal::number_of;
use meridian_core::config::PlantedBugs;
use meridian_core::log::values;
use meridian_storage::{
    ApartEngine, Batch, Durability, Engine, Files, MemoryEngine, MemoryFiles, PlantedValueBugs,
    StorageError, ValueOptions,
};
use rand::rngs::SmallRng;

use crate::sim::rng::Draw;

/// The file and the offset of a stored value.
pub type ValueLocation = (u32, u32);

/// Writes between two looks at what can be collected.
const WRITES_BETWEEN: u64 = 16;

/// See the module.
pub struct SimDisk {
    records: Arc<MemoryEngine>,
    files: Arc<MemoryFiles>,
    engine: Arc<ApartEngine>,
    planted: PlantedBugs,
    writes: u64,
}

fn opened(
    records: &Arc<MemoryEngine>,
    files: &Arc<MemoryFiles>,
    planted: PlantedBugs,
) -> Arc<ApartEngine> {
    let options = ValueOptions {
        locate: values::locate,
        value_bytes_min: 4,
        write_bytes_min: 8,
        alone_bytes_min: 8,
        file_bytes: 1 << 10,
        planted: PlantedValueBugs {
            early_record: planted.record_before_value,
            forgets_owners: planted.collect_what_is_named,
        },
    };
    let files: Arc<dyn Files> = Arc::clone(files) as Arc<dyn Files>;
    let records: Arc<dyn Engine> = Arc::clone(records) as Arc<dyn Engine>;
    #[expect(
        clippy::expect_used,
        reason = "a disk in memory that was just started reads"
    )]
    let engine =
        ApartEngine::open(records, files, options).expect("a new in-memory disk is readable");
    Arc::new(engine)
}

impl SimDisk {
    /// An empty one.
    pub fn new(planted: PlantedBugs) -> Self {
        let (records, files) = (Arc::default(), Arc::default());
        Self {
            engine: opened(&records, &files, planted),
            records,
            files,
            planted,
            writes: 0,
        }
    }

    /// What a node stores in.
    pub const fn engine(&self) -> &Arc<ApartEngine> {
        &self.engine
    }

    /// Writes as a node does. Now and then a file is collected.
    pub fn write(&mut self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.engine.write(batch, durability)?;
        self.writes += 1;
        if self.writes.is_multiple_of(WRITES_BETWEEN) {
            self.engine.collect(false, &mut || {})?;
        }
        Ok(())
    }

    /// See [`MemoryEngine::unsynced`].
    pub fn unsynced(&self) -> usize {
        self.records.unsynced()
    }

    /// See [`MemoryEngine::fail_next_write`].
    pub fn fail_next_write(&self, error: StorageError) {
        self.records.fail_next_write(error);
    }

    /// Flips a byte in one of the record's values. Returns false if none is stored in a value file, or the chosen one is `spared`.
    ///
    /// Numbers are left intact: they are in value files only here, where the threshold is 4 bytes instead of 4 KiB.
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
        if number_of(&value).is_some() || spared.contains(&(*file, range.start)) {
            return Ok(false);
        }
        let start = usize::try_from(range.start).unwrap_or(usize::MAX);
        self.files
            .corrupt(*file, start.saturating_add(rng.index(value.len())));
        Ok(true)
    }

    /// See [`MemoryFiles::restore`].
    pub fn restore_value_files(&self) {
        self.files.restore();
    }

    /// The power goes; see [`MemoryEngine::crash`].
    pub fn crash(&mut self, keep_unsynced: usize) {
        self.records.crash(keep_unsynced);
        self.restart();
    }

    /// The same; see [`MemoryEngine::crash_scattered`].
    pub fn crash_scattered(&mut self, reached: impl FnMut(&usize) -> bool) -> usize {
        let kept = self.records.crash_scattered(reached);
        self.restart();
        kept
    }

    fn restart(&mut self) {
        self.files.crash();
        self.engine = opened(&self.records, &self.files, self.planted);
    }
}
