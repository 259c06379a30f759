//! In-memory value files for the simulator and for tests. A simulated power loss destroys unsynced
//! bytes, and tests can corrupt individual bytes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::files::Files;
use super::place::corrupt;
use crate::StorageError;

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced: usize,
    /// The offsets of the bytes that [`MemoryFiles::corrupt`] has inverted.
    corrupted: Vec<usize>,
}

/// An in-memory directory of value files, with fault injection.
#[derive(Debug, Default)]
pub struct MemoryFiles {
    files: Mutex<BTreeMap<u32, File>>,
}

impl MemoryFiles {
    // Lock poisoning can be ignored, because nothing panics while the lock is held.
    fn files(&self) -> MutexGuard<'_, BTreeMap<u32, File>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a power loss: the bytes that were appended to each file since its last sync are
    /// replaced by garbage.
    pub fn crash(&self) {
        for file in self.files().values_mut() {
            let torn = file.bytes.iter_mut().skip(file.synced);
            torn.for_each(|byte| *byte = !*byte);
            file.synced = file.bytes.len();
        }
    }

    /// Inverts the byte at `offset` in file `number`, if that byte exists.
    pub fn corrupt(&self, number: u32, at: usize) {
        let mut files = self.files();
        if let Some(file) = files.get_mut(&number)
            && let Some(byte) = file.bytes.get_mut(at)
        {
            *byte = !*byte;
            file.corrupted.push(at);
        }
    }

    /// Undoes every [`MemoryFiles::corrupt`], like an operator who restores the files from a copy.
    pub fn restore(&self) {
        for file in self.files().values_mut() {
            for at in std::mem::take(&mut file.corrupted) {
                if let Some(byte) = file.bytes.get_mut(at) {
                    *byte = !*byte;
                }
            }
        }
    }

    fn on<T>(&self, number: u32, act: impl FnOnce(&mut File) -> T) -> Result<T, StorageError> {
        let mut files = self.files();
        let missing = || corrupt(format!("value file {number} is missing"));
        files.get_mut(&number).map(act).ok_or_else(missing)
    }
}

impl Files for MemoryFiles {
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        let len = |file: &File| u64::try_from(file.bytes.len()).unwrap_or(u64::MAX);
        let files = self.files();
        Ok(files
            .iter()
            .map(|(number, file)| (*number, len(file)))
            .collect())
    }

    fn create(&self, number: u32) -> Result<(), StorageError> {
        let before = self.files().insert(number, File::default());
        assert!(
            before.is_none(),
            "internal error: a value file with this number already exists"
        );
        Ok(())
    }

    fn append(&self, number: u32, at: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.on(number, |file| {
            let at = usize::try_from(at).unwrap_or(usize::MAX);
            assert!(
                at == file.bytes.len(),
                "internal error: the append offset is not the end of the value file"
            );
            file.bytes.extend_from_slice(bytes);
        })
    }

    fn sync(&self, number: u32) -> Result<(), StorageError> {
        self.on(number, |file| file.synced = file.bytes.len())
    }

    fn read(&self, number: u32, at: u64, into: &mut [u8]) -> Result<(), StorageError> {
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        self.on(number, |file| {
            let there = file.bytes.get(at..at.saturating_add(into.len()));
            there.map(|there| into.copy_from_slice(there))
        })?
        .ok_or_else(|| corrupt(format!("value file {number} is too short")))
    }

    fn remove(&self, number: u32) {
        self.files().remove(&number);
    }
}
