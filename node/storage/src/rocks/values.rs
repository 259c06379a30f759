//! Value files on disk, in a subdirectory of the database: `STORE/values/000012.values`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::errors;
use super::space::Space;
use crate::{Files, StorageError};

/// The name of the subdirectory, within the database's directory.
const FOLDER: &str = "values";
const EXTENSION: &str = "values";

/// The maximum number of cached open files. They share the process's file descriptor limit with its
/// sockets and SST files.
const OPEN_MAX: usize = 64;

/// The number of newest files that always stay open. Linux may forget a writeback error of a file
/// that is closed between the write and the fsync.
const CREATED_MAX: usize = 4;

/// The assumed disk usage per byte of a value: one byte, and a second one while garbage collection
/// copies the value.
const AMPLIFICATION: u64 = 2;

/// The directory of value files on disk, with a cache of open file handles.
pub(super) struct DiskFiles {
    folder: PathBuf,
    space: Space,
    /// An LRU cache of open files. The most recently used file is last.
    open: Mutex<VecDeque<(u32, Arc<File>)>>,
    /// The most recently created files, oldest first.
    created: Mutex<VecDeque<(u32, Arc<File>)>>,
}

impl DiskFiles {
    /// Creates the backend for the store in the directory `store`. A missing value directory is
    /// treated as empty until [`DiskFiles::create_dir`] is called.
    pub(super) fn of(store: &Path, reserve_bytes: u64) -> Self {
        let folder = store.join(FOLDER);
        Self {
            space: Space::new(&folder, reserve_bytes, AMPLIFICATION),
            folder,
            open: Mutex::default(),
            created: Mutex::default(),
        }
    }

    /// Creates the directory if it is missing.
    pub(super) fn create_folder(&self) -> Result<(), StorageError> {
        crate::create_folder(&self.folder)
            .map_err(|error| self.write_error("create", &self.folder, &error))
    }

    /// Converts the error of a write whose bytes no record points to yet. If the disk is full, such
    /// a write has had no effect, so it fails with `DiskFull`.
    fn write_error(&self, what: &str, path: &Path, error: &std::io::Error) -> StorageError {
        if matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        ) {
            self.space.full()
        } else {
            errors::from_io(what, path, error)
        }
    }

    fn path(&self, number: u32) -> PathBuf {
        self.folder.join(format!("{number:06}.{EXTENSION}"))
    }

    /// Returns a handle to a file, and opens the file if it is not cached.
    fn file(&self, number: u32) -> Result<Arc<File>, StorageError> {
        if let Some((_, file)) = locked(&self.created)
            .iter()
            .find(|(known, _)| *known == number)
        {
            return Ok(Arc::clone(file));
        }
        let mut open = locked(&self.open);
        let place = open.iter().position(|(known, _)| *known == number);
        let file = match place.and_then(|place| open.remove(place)) {
            Some((_, file)) => file,
            None => Arc::new(self.opened(number)?),
        };
        open.push_back((number, Arc::clone(&file)));
        if open.len() > OPEN_MAX {
            open.pop_front();
        }
        Ok(file)
    }

    fn opened(&self, number: u32) -> Result<File, StorageError> {
        let path = self.path(number);
        let file = File::options().read(true).write(true).open(&path);
        file.map_err(|error| damaged_or("open", &path, &error))
    }
}

// Lock poisoning can be ignored, because nothing panics while a lock is held.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Converts the error of opening or reading a value file. A missing or truncated file and an
/// unreadable sector are corruption. All other failures are I/O errors.
fn damaged_or(what: &str, path: &Path, error: &std::io::Error) -> StorageError {
    let is_bad_sector = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    if !is_bad_sector && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) {
        return errors::from_io(what, path, error);
    }
    StorageError::Corruption {
        detail: format!("cannot {what} {}: {error}", path.display()),
    }
}

/// Parses the number from a file name such as `000012.values`.
fn number_of(path: &Path) -> Option<u32> {
    let is_ours = path.extension().is_some_and(|found| found == EXTENSION);
    path.file_stem().filter(|_| is_ours)?.to_str()?.parse().ok()
}

impl Files for DiskFiles {
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        let fail = |error: std::io::Error| errors::from_io("list", &self.folder, &error);
        let mut files = Vec::new();
        let entries = match std::fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
            entries => entries.map_err(fail)?,
        };
        for entry in entries {
            let entry = entry.map_err(fail)?;
            let Some(number) = number_of(&entry.path()) else {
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
        if let Err(error) = File::open(&self.folder).and_then(|folder| folder.sync_all()) {
            // The next attempt uses the same number.
            self.remove(number);
            return Err(fail(error));
        }
        let mut created = locked(&self.created);
        created.push_back((number, Arc::new(file)));
        if created.len() > CREATED_MAX {
            created.pop_front();
        }
        Ok(())
    }

    fn append(&self, number: u32, at: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let len = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.space.claim_bytes(len)?;
        let written = self.file(number)?.write_all_at(bytes, at);
        written.map_err(|error| self.write_error("write", &self.path(number), &error))
    }

    fn sync(&self, number: u32) -> Result<(), StorageError> {
        let synced = self.file(number)?.sync_data();
        synced.map_err(|error| errors::from_io("sync", &self.path(number), &error))
    }

    fn read(&self, number: u32, at: u64, into: &mut [u8]) -> Result<(), StorageError> {
        let read = self.file(number)?.read_exact_at(into, at);
        read.map_err(|error| damaged_or("read", &self.path(number), &error))
    }

    fn remove(&self, number: u32) {
        for files in [&self.created, &self.open] {
            locked(files).retain(|(known, _)| *known != number);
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
    fn only_a_full_disk_or_quota_is_reported_as_disk_full() {
        let store = tempfile::tempdir().unwrap();
        let files = DiskFiles::of(store.path(), 0);
        let error = |errno: Errno| files.write_error("create", store.path(), &errno.into());
        assert!(matches!(error(Errno::NOSPC), StorageError::DiskFull { .. }));
        assert!(matches!(error(Errno::DQUOT), StorageError::DiskFull { .. }));
        assert!(matches!(error(Errno::IO), StorageError::Io { .. }));
    }

    #[test]
    fn a_bad_sector_is_damage_and_a_shortage_of_descriptors_is_not() {
        let error = |errno: Errno| damaged_or("read", Path::new("file"), &errno.into());
        assert!(matches!(error(Errno::IO), StorageError::Corruption { .. }));
        assert!(matches!(error(Errno::MFILE), StorageError::Io { .. }));
    }
}
