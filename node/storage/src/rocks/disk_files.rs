//! Stores numbered files in a subdirectory of the database: those of the value log, such as
//! `STORE/values/000012.values`, or those of the journal, such as `STORE/journal/000012.journal`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use az::SaturatingAs;
use parking_lot::Mutex;
use rustix::fs::{Access, Advice, FallocateFlags, access, fadvise, fallocate};
use rustix::io::Errno;

use super::errors;
use super::free_space::SpaceBudget;
use crate::{FileBackend, StorageError};

/// The maximum numbers of cached open files. They share the process's file descriptor limit with its
/// sockets and SST files.
const OPEN_VALUE_FILES_MAX: usize = 64;
const OPEN_SEGMENTS_MAX: usize = 8;

/// The number of newest files that always stay open. Linux may forget a writeback error of a file
/// that is closed between the write and the fsync.
const NEWEST_OPEN_FILES_MAX: usize = 4;

/// The assumed disk usage per byte of a value: one byte, and a second one while garbage collection
/// copies the value.
const SPACE_AMPLIFICATION: u64 = 2;

/// A directory of numbered files on disk, with a cache of open file handles.
pub(super) struct DiskFiles {
    dir: PathBuf,
    /// The name of the directory, and the extension of its files.
    name: &'static str,
    /// `None` if the space for writes has been claimed earlier.
    space: Option<SpaceBudget>,
    /// The disk space that a new file gets in advance.
    allocated_bytes: u64,
    open_files_max: usize,
    /// An LRU cache of open files. The most recently used file is last.
    open_files: Mutex<VecDeque<(u32, Arc<File>)>>,
    /// Open handles to the most recently created files, oldest first.
    newest_files: Mutex<VecDeque<(u32, Arc<File>)>>,
}

impl DiskFiles {
    /// Creates the backend for the value files of the database in the directory `store`. A missing
    /// directory is treated as empty until [`DiskFiles::create_dir`] is called.
    pub(super) fn for_values(store: &Path, reserve_bytes: u64) -> Self {
        let files = Self::new(store, "values", OPEN_VALUE_FILES_MAX);
        let space = SpaceBudget::new(&files.dir, reserve_bytes, SPACE_AMPLIFICATION);
        Self {
            space: Some(space),
            ..files
        }
    }

    /// The same for the segments of the journal.
    pub(super) fn for_journal(store: &Path, segment_bytes: u64) -> Self {
        Self {
            allocated_bytes: segment_bytes,
            ..Self::new(store, "journal", OPEN_SEGMENTS_MAX)
        }
    }

    fn new(store: &Path, name: &'static str, open_files_max: usize) -> Self {
        Self {
            dir: store.join(name),
            name,
            space: None,
            allocated_bytes: 0,
            open_files_max,
            open_files: Mutex::default(),
            newest_files: Mutex::default(),
        }
    }

    /// Creates the directory if it is missing.
    pub(super) fn create_dir(&self) -> Result<(), StorageError> {
        crate::create_dir_durably(&self.dir)
            .map_err(|error| self.write_error("create", &self.dir, &error))
    }

    pub(super) fn set_reserve_usable(&self, is_usable: bool) {
        if let Some(space) = &self.space {
            space.set_reserve_usable(is_usable);
        }
    }

    /// Converts an I/O error from creating or appending to a value file. No record points to the
    /// new bytes yet, so a write to a full disk has had no effect and fails with `DiskFull`.
    fn write_error(&self, action: &str, path: &Path, error: &std::io::Error) -> StorageError {
        let is_full = matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        );
        match &self.space {
            Some(space) if is_full => space.disk_full_error(),
            Some(_) | None => errors::from_io(action, path, error),
        }
    }

    /// Reserves the space of a new file, so that fsyncs need not allocate it, and so that accepted
    /// writes fit even if another program fills the disk. Without it, the file still works.
    fn allocate(&self, file: &File) {
        if self.allocated_bytes > 0
            && let Err(error) = fallocate(file, FallocateFlags::KEEP_SIZE, 0, self.allocated_bytes)
        {
            tracing::debug!(%error, "cannot allocate a file in advance");
        }
    }

    /// Returns a handle to a file, and opens the file if it is not cached.
    fn file_handle(&self, number: u32) -> Result<Arc<File>, StorageError> {
        if let Some((_, file)) = self
            .newest_files
            .lock()
            .iter()
            .find(|(cached, _)| *cached == number)
        {
            return Ok(Arc::clone(file));
        }
        let mut open = self.open_files.lock();
        let index = open.iter().position(|(cached, _)| *cached == number);
        let file = match index.and_then(|index| open.remove(index)) {
            Some((_, file)) => file,
            None => Arc::new(self.open_file(number)?),
        };
        open.push_back((number, Arc::clone(&file)));
        if open.len() > self.open_files_max {
            open.pop_front();
        }
        Ok(file)
    }

    fn open_file(&self, number: u32) -> Result<File, StorageError> {
        let path = self.path(number);
        let file = File::options().read(true).write(true).open(&path);
        file.map_err(|error| errors::from_read("open", &path, &error))
    }
}

/// Parses the number from a file name such as `000012.values`.
fn parse_file_number(path: &Path, extension: &str) -> Option<u32> {
    let has_extension = path.extension().is_some_and(|found| found == extension);
    path.file_stem()
        .filter(|_| has_extension)?
        .to_str()?
        .parse()
        .ok()
}

impl FileBackend for DiskFiles {
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        let fail = |error: std::io::Error| errors::from_io("list", &self.dir, &error);
        let mut files = Vec::new();
        let entries = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
            entries => entries.map_err(fail)?,
        };
        for entry in entries {
            let entry = entry.map_err(fail)?;
            let Some(number) = parse_file_number(&entry.path(), self.name) else {
                continue;
            };
            match entry.metadata() {
                Ok(metadata) => files.push((number, metadata.len())),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(fail(error)),
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    fn create(&self, number: u32) -> Result<(), StorageError> {
        let path = self.path(number);
        let fail = |error| self.write_error("create", &path, &error);
        // The directory may have been deleted. If the whole store has been, a part of it must not return.
        if self.dir.parent().is_some_and(Path::is_dir) {
            self.create_dir()?;
        }
        let file = File::create_new(&path).map_err(fail)?;
        if let Err(error) = File::open(&self.dir).and_then(|dir| dir.sync_all()) {
            // The next attempt uses the same number.
            self.remove(number);
            return Err(fail(error));
        }
        self.allocate(&file);

        let mut created = self.newest_files.lock();
        created.push_back((number, Arc::new(file)));
        if created.len() > NEWEST_OPEN_FILES_MAX {
            created.pop_front();
        }
        Ok(())
    }

    fn append(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        if let Some(space) = &self.space {
            space.claim_bytes(bytes.len().saturating_as())?;
        }
        let written = self.file_handle(number)?.write_all_at(bytes, offset);
        written.map_err(|error| self.write_error("write", &self.path(number), &error))
    }

    fn overwrite(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        // Linux reports a writeback error once for each open file. An fsync on the shared handle could
        // therefore hide an error from a concurrent append.
        let file = self.open_file(number)?;
        let written = file.write_all_at(bytes, offset);
        let synced = written.and_then(|()| file.sync_data());
        synced.map_err(|error| errors::from_io("repair", &self.path(number), &error))
    }

    fn sync(&self, number: u32) -> Result<(), StorageError> {
        let synced = self.file_handle(number)?.sync_data();
        synced.map_err(|error| errors::from_io("sync", &self.path(number), &error))
    }

    fn truncate(&self, number: u32, len: u64) -> Result<(), StorageError> {
        let (file, path) = (self.file_handle(number)?, self.path(number));
        tracing::warn!(file = %path.display(), len, "truncating a file: its last write was interrupted by a crash");
        let truncated = file.set_len(len).and_then(|()| file.sync_all());
        truncated.map_err(|error| errors::from_io("truncate", &path, &error))?;
        self.allocate(&file);
        Ok(())
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{number:06}.{}", self.name))
    }

    fn read(&self, number: u32, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        let read = self.file_handle(number)?.read_exact_at(into, offset);
        read.map_err(|error| errors::from_read("read", &self.path(number), &error))
    }

    fn read_uncached(&self, number: u32, into: &mut [u8]) -> Result<(), StorageError> {
        // A cached handle may refer to a file that has been deleted or replaced.
        let file = self.open_file(number)?;
        let evicted = fadvise(&file, 0, None, Advice::DontNeed).map_err(Into::into);
        let read = evicted.and_then(|()| file.read_exact_at(into, 0));
        read.map_err(|error| errors::from_read("read", &self.path(number), &error))
    }

    fn check_writable(&self) -> Result<(), StorageError> {
        let files = self
            .list()?
            .into_iter()
            .map(|(number, _)| self.path(number));
        files.chain([self.dir.clone()]).try_for_each(|path| {
            match access(&path, Access::READ_OK | Access::WRITE_OK) {
                Ok(()) | Err(Errno::NOENT) => Ok(()),
                Err(errno) => Err(errors::from_io("write", &path, &errno.into())),
            }
        })
    }

    fn remove(&self, number: u32) {
        for files in [&self.newest_files, &self.open_files] {
            files.lock().retain(|(cached, _)| *cached != number);
        }
        let path = self.path(number);
        if let Err(error) = std::fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, file = %path.display(), "cannot remove an unused file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exhausted_disk_or_quota_is_reported_as_disk_full() {
        let store = tempfile::tempdir().unwrap();
        let files = DiskFiles::for_values(store.path(), 0);
        let error = |errno: Errno| files.write_error("create", store.path(), &errno.into());
        assert!(matches!(error(Errno::NOSPC), StorageError::DiskFull { .. }));
        assert!(matches!(error(Errno::DQUOT), StorageError::DiskFull { .. }));
        assert!(matches!(error(Errno::IO), StorageError::Io { .. }));
    }
}
