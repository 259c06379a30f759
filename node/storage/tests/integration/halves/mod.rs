//! An in-memory value log for tests. It treats the two halves of every record as large values, so
//! that even tiny records use value files.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::{
    ApartEngine, Engine, Files, MemoryEngine, MemoryFiles, PlantedValueBugs, StorageError,
    ValueOptions,
};

/// A simulated disk that holds the records and the value files.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) records: Arc<MemoryEngine>,
    pub(crate) files: Arc<MemoryFiles>,
}

pub(crate) fn locate(
    _key: &[u8],
    record: &Bytes,
    bytes_min: usize,
    found: &mut dyn FnMut(Range<usize>),
) {
    let half = record.len() / 2;
    let halves = [0..half, half..record.len()].into_iter();
    halves
        .filter(|half| half.len() >= bytes_min)
        .for_each(found);
}

pub(crate) fn apart() -> ApartEngine {
    Disk::default().open(PlantedValueBugs::default())
}

impl Disk {
    /// Opens an engine on this disk, with value files so small that each holds only a few values.
    pub(crate) fn open(&self, planted: PlantedValueBugs) -> ApartEngine {
        self.open_with(self.files.clone(), planted).unwrap()
    }

    /// Opens the records of this disk with a different set of value files.
    pub(crate) fn open_over(&self, files: Arc<dyn Files>) -> Result<ApartEngine, StorageError> {
        self.open_with(files, PlantedValueBugs::default())
    }

    fn open_with(
        &self,
        files: Arc<dyn Files>,
        planted: PlantedValueBugs,
    ) -> Result<ApartEngine, StorageError> {
        let options = ValueOptions {
            locate,
            value_bytes_min: 2,
            write_bytes_min: 1,
            alone_bytes_min: 1,
            file_bytes: 12,
            planted,
        };
        let engine = ApartEngine::open(self.records.clone(), files, options)?;
        engine.keep_values_apart();
        Ok(engine)
    }

    /// Simulates a power loss in which the first `kept` unsynced writes reach the disk.
    pub(crate) fn crash(&self, kept: usize) {
        self.records.crash(kept);
        self.files.crash();
    }
}
