//! An engine in memory whose records are made of small values: the first half of a record, and the second.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::{
    ApartEngine, Engine, Files, MemoryEngine, MemoryFiles, PlantedValueBugs, StorageError,
    ValueOptions,
};

/// A disk: records and files.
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
    /// Files of a few values each.
    pub(crate) fn open(&self, planted: PlantedValueBugs) -> ApartEngine {
        self.open_with(self.files.clone(), planted).unwrap()
    }

    /// Opens the records of this disk with other value files.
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

    /// The power goes; so many writes that were not synced reach the disk.
    pub(crate) fn crash(&self, kept: usize) {
        self.records.crash(kept);
        self.files.crash();
    }
}
