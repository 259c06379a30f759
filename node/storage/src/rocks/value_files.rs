//! Stores the value files (append-only files that hold large values) on disk, in a subdirectory of
//! the database: `STORE/values/000012.values`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use az::SaturatingAs;
use parking_lot::Mutex;

use super::errors;
use super::free_space::SpaceBudget;
use crate::{StorageError, ValueFileBackend};

/// The name of the subdirectory of the database that holds the value files.
const DIR_NAME: &str = "values";
const EXTENSION: &str = "values";

/// The maximum number of cached open files. They share the process's file descriptor limit with its
/// sockets and SST files.
const OPEN_FILES_MAX: usize = 64;

/// The number of newest files that always stay open. Linux may forget a writeback error of a file
/// that is closed between the write and the fsync.
const NEWEST_OPEN_FILES_MAX: usize = 4;

/// The assumed disk usage per byte of a value: one byte, and a second one while garbage collection
/// copies the value.
const SPACE_AMPLIFICATION: u64 = 2;

/// The directory of value files on disk, with a cache of open file handles.
pub(super) struct DiskValueFiles {
    dir: PathBuf,
    space: SpaceBudget,
    /// An LRU cache of open files. The most recently used file is last.
    open_files: Mutex<VecDeque<(u32, Arc<File>)>>,
    /// Open handles to the most recently created files, oldest first.
    newest_files: Mutex<VecDeque<(u32, Arc<File>)>>,
}

impl DiskValueFiles {
    /// Creates the backend for the value files of the database in the directory `store`. A missing
    /// value directory is treated as empty until [`DiskValueFiles::create_dir`] is called.
    pub(super) fn new(store: &Path, reserve_bytes: u64) -> Self {
        let dir = store.join(DIR_NAME);
        Self {
            space: SpaceBudget::new(&dir, reserve_bytes, SPACE_AMPLIFICATION),
            dir,
            open_files: Mutex::default(),
            newest_files: Mutex::default(),
        }
    }

    /// Creates the directory of the value files if it is missing.
    pub(super) fn create_dir(&self) -> Result<(), StorageError> {
        crate::create_dir_durably(&self.dir)
            .map_err(|error| self.write_error("create", &self.dir, &error))
    }

    pub(super) fn set_reserve_usable(&self, is_usable: bool) {
        self.space.set_reserve_usable(is_usable);
    }

    /// Converts an I/O error from creating or appending to a value file. No record points to the
    /// new bytes yet, so a write to a full disk has had no effect and fails with `DiskFull`.
    fn write_error(&self, action: &str, path: &Path, error: &std::io::Error) -> StorageError {
        if matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        ) {
            self.space.disk_full_error()
        } else {
            errors::from_io(action, path, error)
        }
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{number:06}.{EXTENSION}"))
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
        if open.len() > OPEN_FILES_MAX {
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
fn parse_file_number(path: &Path) -> Option<u32> {
    let is_value_file = path.extension().is_some_and(|found| found == EXTENSION);
    path.file_stem()
        .filter(|_| is_value_file)?
        .to_str()?
        .parse()
        .ok()
}

impl ValueFileBackend for DiskValueFiles {
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        let fail = |error: std::io::Error| errors::from_io("list", &self.dir, &error);
        let mut files = Vec::new();
        let entries = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
            entries => entries.map_err(fail)?,
        };
        for entry in entries {
            let entry = entry.map_err(fail)?;
            let Some(number) = parse_file_number(&entry.path()) else {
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
        let file = File::create_new(&path).map_err(fail)?;
        if let Err(error) = File::open(&self.dir).and_then(|dir| dir.sync_all()) {
            // The next attempt uses the same number.
            self.remove(number);
            return Err(fail(error));
        }
        let mut created = self.newest_files.lock();
        created.push_back((number, Arc::new(file)));
        if created.len() > NEWEST_OPEN_FILES_MAX {
            created.pop_front();
        }
        Ok(())
    }

    fn append(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let len = bytes.len().saturating_as::<u64>();
        self.space.claim_bytes(len)?;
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

    fn read(&self, number: u32, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        let read = self.file_handle(number)?.read_exact_at(into, offset);
        read.map_err(|error| errors::from_read("read", &self.path(number), &error))
    }

    fn remove(&self, number: u32) {
        for files in [&self.newest_files, &self.open_files] {
            files.lock().retain(|(cached, _)| *cached != number);
        }
        let path = self.path(number);
        if let Err(error) = std::fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, file = %path.display(), "cannot remove an unused value file");
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_exhausted_disk_or_quota_is_reported_as_disk_full() {
        let store = tempfile::tempdir().unwrap();
        let files = DiskValueFiles::new(store.path(), 0);
        let error = |errno: Errno| files.write_error("create", store.path(), &errno.into());
        assert!(matches!(error(Errno::NOSPC), StorageError::DiskFull { .. }));
        assert!(matches!(error(Errno::DQUOT), StorageError::DiskFull { .. }));
        assert!(matches!(error(Errno::IO), StorageError::Io { .. }));
    }
}
