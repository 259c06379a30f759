//! An in-memory value log for tests. It treats the two halves of every record as large values, so
//! that even tiny records use value files.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::{
    Engine, FileBackend, InjectedValueBugs, MemoryEngine, MemoryFiles, StorageError,
    ValueLogEngine, ValueLogOptions,
};

/// A simulated disk that holds the records and the value files.
#[derive(Debug, Default)]
pub(crate) struct ValueLogDisk {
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

pub(crate) fn new_engine() -> ValueLogEngine {
    ValueLogDisk::default().open(InjectedValueBugs::default())
}

impl ValueLogDisk {
    /// Opens an engine on this disk, with value files so small that each holds only a few values.
    pub(crate) fn open(&self, injected_bugs: InjectedValueBugs) -> ValueLogEngine {
        self.open_with(self.files.clone(), injected_bugs).unwrap()
    }

    /// Opens an engine on the records of this disk, but with `files` as its value files.
    pub(crate) fn open_with_files(
        &self,
        files: Arc<dyn FileBackend>,
    ) -> Result<ValueLogEngine, StorageError> {
        self.open_with(files, InjectedValueBugs::default())
    }

    fn open_with(
        &self,
        files: Arc<dyn FileBackend>,
        injected_bugs: InjectedValueBugs,
    ) -> Result<ValueLogEngine, StorageError> {
        let options = ValueLogOptions {
            locate,
            value_bytes_min: 2,
            write_bytes_min: 1,
            single_value_bytes_min: 1,
            file_bytes: 12,
            injected_bugs,
        };
        let engine = ValueLogEngine::open(self.records.clone(), files, options)?;
        engine.enable_value_log();
        Ok(engine)
    }

    /// Simulates a power loss in which the first `kept` unsynced writes reach the disk.
    pub(crate) fn crash(&self, kept: usize) {
        self.records.crash(kept);
        self.files.crash();
    }
}
