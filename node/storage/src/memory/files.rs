//! In-memory files of the value log and the journal, for the simulator and for tests. A simulated
//! power loss destroys unsynced bytes, and tests can corrupt individual bytes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use az::SaturatingAs;
use parking_lot::Mutex;

use crate::{FileBackend, StorageError};

#[derive(Clone, Debug, Default)]
struct MemoryFile {
    bytes: Vec<u8>,
    synced_len: usize,
    /// The offsets of the bytes that [`MemoryFiles::corrupt`] has inverted.
    corrupted: Vec<usize>,
    /// The bytes of a failed sync. As in Linux, they stay readable until a power loss, but no later sync
    /// writes them.
    cached_only: Range<usize>,
}

/// An in-memory directory of files, with fault injection.
#[derive(Debug, Default)]
pub struct MemoryFiles {
    files: Mutex<BTreeMap<u32, MemoryFile>>,
    /// The number of changes that succeed before all fail, if a failure is scheduled.
    changes_left: Mutex<Option<usize>>,
}

const fn corruption_error(detail: String) -> StorageError {
    StorageError::Corruption { detail }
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

    /// Moves all files to a new directory, so that the engine of a crashed process cannot delete any
    /// when it is dropped.
    #[must_use]
    pub fn detach(&self) -> Self {
        Self {
            files: Mutex::new(std::mem::take(&mut self.files.lock())),
            changes_left: Mutex::default(),
        }
    }

    /// Simulates a power loss on a file system that orders data writes. `surviving` receives the
    /// number of unsynced bytes of a file, and returns how many of them the file keeps. Of those,
    /// the sectors of `sector_bytes` for which `is_written` returns false are zeros.
    pub fn crash_by_sector(
        &self,
        sector_bytes: usize,
        mut surviving: impl FnMut(usize) -> usize,
        mut is_written: impl FnMut() -> bool,
    ) {
        *self.changes_left.lock() = None;
        for file in self.files.lock().values_mut() {
            let mut unsynced = file.bytes.split_off(file.synced_len);
            if !unsynced.is_empty() {
                unsynced.truncate(surviving(unsynced.len()));
            }

            let lost = unsynced.chunks_mut(sector_bytes).filter(|_| !is_written());
            lost.for_each(|sector| sector.fill(0));
            file.bytes.append(&mut unsynced);
            file.synced_len = file.bytes.len();

            let cached_only = file.bytes.get_mut(std::mem::take(&mut file.cached_only));
            cached_only.unwrap_or_default().fill(0);
        }
    }

    /// Simulates a restart of the process alone, which finds all bytes in the page cache. If a failure was
    /// injected, the bytes that it left unsynced count as those of a failed sync.
    pub fn restart(&self) {
        let has_failed = self.changes_left.lock().take() == Some(0);
        for file in self.files.lock().values_mut() {
            if has_failed && file.synced_len < file.bytes.len() {
                file.cached_only = file.synced_len..file.bytes.len();
            }
        }
    }

    /// Makes all changes and syncs after the next `count` fail, until [`MemoryFiles::crash_by_sector`].
    pub fn fail_after(&self, count: usize) {
        *self.changes_left.lock() = Some(count);
    }

    fn begin_change(&self) -> Result<(), StorageError> {
        if let Some(left) = &mut *self.changes_left.lock() {
            *left = left.checked_sub(1).ok_or_else(|| StorageError::Io {
                detail: "injected".to_owned(),
            })?;
        }
        Ok(())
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

    /// Replaces the contents of file `number` from `offset` on with zeros, whether they were synced or not.
    pub fn zero_from(&self, number: u32, offset: usize) {
        if let Some(file) = self.files.lock().get_mut(&number) {
            file.bytes
                .iter_mut()
                .skip(offset)
                .for_each(|byte| *byte = 0);
        }
    }

    /// Returns whether [`MemoryFiles::corrupt`] has flipped a byte in `range` of the file `number`.
    pub fn is_corrupted(&self, number: u32, range: Range<u32>) -> bool {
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
        action: impl FnOnce(&mut MemoryFile) -> T,
    ) -> Result<T, StorageError> {
        let mut files = self.files.lock();
        let missing = || corruption_error(format!("file {number} is missing"));
        files.get_mut(&number).map(action).ok_or_else(missing)
    }
}

impl FileBackend for MemoryFiles {
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        let len = |file: &MemoryFile| file.bytes.len().saturating_as::<u64>();
        let files = self.files.lock();
        Ok(files
            .iter()
            .map(|(number, file)| (*number, len(file)))
            .collect())
    }

    fn create(&self, number: u32) -> Result<(), StorageError> {
        self.begin_change()?;
        let replaced = self.files.lock().insert(number, MemoryFile::default());
        assert!(
            replaced.is_none(),
            "internal error: a file with this number already exists"
        );
        Ok(())
    }

    fn append(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.begin_change()?;
        self.with_file(number, |file| {
            let offset = offset.saturating_as::<usize>();
            assert!(
                offset == file.bytes.len(),
                "internal error: the append offset is not the end of the file"
            );
            file.bytes.extend_from_slice(bytes);
        })
    }

    fn overwrite(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let start = offset.saturating_as::<usize>();
        let range = start..start.saturating_add(bytes.len());
        self.with_file(number, |file| {
            file.synced_len = file.bytes.len();
            if range.contains(&file.cached_only.start) {
                file.cached_only = 0..0;
            }
            file.corrupted.retain(|offset| !range.contains(offset));
            let target = file.bytes.get_mut(range);
            target.map(|target| target.copy_from_slice(bytes))
        })?
        .ok_or_else(|| corruption_error(format!("file {number} is too short")))
    }

    fn sync(&self, number: u32) -> Result<(), StorageError> {
        self.begin_change()?;
        self.with_file(number, |file| file.synced_len = file.bytes.len())
    }

    fn truncate(&self, number: u32, len: u64) -> Result<(), StorageError> {
        self.begin_change()?;
        self.with_file(number, |file| {
            file.bytes.truncate(len.saturating_as());
            file.synced_len = file.bytes.len();
        })
    }

    fn path(&self, number: u32) -> PathBuf {
        number.to_string().into()
    }

    fn read(&self, number: u32, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        let offset = offset.saturating_as::<usize>();
        self.with_file(number, |file| {
            let source = file.bytes.get(offset..offset.saturating_add(into.len()));
            source.map(|source| into.copy_from_slice(source))
        })?
        .ok_or_else(|| corruption_error(format!("file {number} is too short")))
    }

    fn remove(&self, number: u32) {
        if self.begin_change().is_ok() {
            self.files.lock().remove(&number);
        }
    }
}
