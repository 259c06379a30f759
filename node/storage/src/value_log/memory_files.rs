//! In-memory value files for the simulator and for tests. A simulated power loss destroys unsynced
//! bytes, and tests can corrupt individual bytes.

use std::collections::BTreeMap;

use az::SaturatingAs;
use parking_lot::Mutex;

use super::pointer::corruption_error;
use super::value_files::ValueFileBackend;
use crate::StorageError;

#[derive(Clone, Debug, Default)]
struct MemoryValueFile {
    bytes: Vec<u8>,
    synced_len: usize,
    /// The offsets of the bytes that [`MemoryFiles::corrupt`] has inverted.
    corrupted: Vec<usize>,
}

/// An in-memory directory of value files, with fault injection.
#[derive(Debug, Default)]
pub struct MemoryFiles {
    files: Mutex<BTreeMap<u32, MemoryValueFile>>,
}

impl MemoryFiles {
    /// Simulates a power loss: the bytes that were appended to each file since its last sync are
    /// replaced by garbage.
    pub fn crash(&self) {
        for file in self.files.lock().values_mut() {
            let torn = file.bytes.iter_mut().skip(file.synced_len);
            torn.for_each(|byte| *byte = !*byte);
            file.synced_len = file.bytes.len();
        }
    }

    /// Inverts the byte at `offset` in file `number`, if that byte exists.
    pub fn corrupt(&self, number: u32, offset: usize) {
        let mut files = self.files.lock();
        if let Some(file) = files.get_mut(&number)
            && let Some(byte) = file.bytes.get_mut(offset)
        {
            *byte = !*byte;
            file.corrupted.push(offset);
        }
    }

    /// Returns whether [`MemoryFiles::corrupt`] has flipped a byte in `range` of the file `number`.
    pub fn is_corrupted(&self, number: u32, range: std::ops::Range<u32>) -> bool {
        let is_in_range =
            |offset: &usize| u32::try_from(*offset).is_ok_and(|offset| range.contains(&offset));
        self.files
            .lock()
            .get(&number)
            .is_some_and(|file| file.corrupted.iter().any(is_in_range))
    }

    /// Undoes every [`MemoryFiles::corrupt`], like an operator who restores the files from a copy.
    pub fn restore(&self) {
        for file in self.files.lock().values_mut() {
            for offset in std::mem::take(&mut file.corrupted) {
                if let Some(byte) = file.bytes.get_mut(offset) {
                    *byte = !*byte;
                }
            }
        }
    }

    fn with_file<T>(
        &self,
        number: u32,
        action: impl FnOnce(&mut MemoryValueFile) -> T,
    ) -> Result<T, StorageError> {
        let mut files = self.files.lock();
        let missing = || corruption_error(format!("value file {number} is missing"));
        files.get_mut(&number).map(action).ok_or_else(missing)
    }
}

impl ValueFileBackend for MemoryFiles {
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        let len = |file: &MemoryValueFile| file.bytes.len().saturating_as::<u64>();
        let files = self.files.lock();
        Ok(files
            .iter()
            .map(|(number, file)| (*number, len(file)))
            .collect())
    }

    fn create(&self, number: u32) -> Result<(), StorageError> {
        let replaced = self.files.lock().insert(number, MemoryValueFile::default());
        assert!(
            replaced.is_none(),
            "internal error: a value file with this number already exists"
        );
        Ok(())
    }

    fn append(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.with_file(number, |file| {
            let offset = offset.saturating_as::<usize>();
            assert!(
                offset == file.bytes.len(),
                "internal error: the append offset is not the end of the value file"
            );
            file.bytes.extend_from_slice(bytes);
        })
    }

    fn overwrite(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let start = offset.saturating_as::<usize>();
        let range = start..start.saturating_add(bytes.len());
        self.with_file(number, |file| {
            file.corrupted.retain(|offset| !range.contains(offset));
            let target = file.bytes.get_mut(range);
            target.map(|target| target.copy_from_slice(bytes))
        })?
        .ok_or_else(|| corruption_error(format!("value file {number} is too short")))
    }

    fn sync(&self, number: u32) -> Result<(), StorageError> {
        self.with_file(number, |file| file.synced_len = file.bytes.len())
    }

    fn read(&self, number: u32, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        let offset = offset.saturating_as::<usize>();
        self.with_file(number, |file| {
            let source = file.bytes.get(offset..offset.saturating_add(into.len()));
            source.map(|source| into.copy_from_slice(source))
        })?
        .ok_or_else(|| corruption_error(format!("value file {number} is too short")))
    }

    fn remove(&self, number: u32) {
        self.files.lock().remove(&number);
    }
}
