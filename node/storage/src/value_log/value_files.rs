//! The set of value files, which hold the large values of records. A value file is append-only, and
//! is only ever deleted as a unit.
//!
//! Invariants:
//! * The active file (the one that receives new values) was created since the engine was opened, so
//!   no value is ever appended after a write that a crash has torn.
//! * After a failed fsync, no later fsync succeeds.
//! * A file is deleted only when no record points to it and no reader has it pinned (holds a handle
//!   to it).
//! * While the engine is open, readers and writers neither delete a file nor wait for a deletion.
//!   Each takes tens of milliseconds on some disks, and one view can pin thousands of files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use az::SaturatingAs;
use parking_lot::{Mutex, RwLock};

use super::dedup_cache::DedupCache;
use super::pointer::{ValuePointer, corruption_error};
use crate::{FileBackend, StorageError};

/// A handle to one value file. Once garbage collection has marked the file as obsolete, it is
/// deleted when the last reference to the handle is dropped.
pub(super) struct ValueFile {
    dir: Arc<dyn FileBackend>,
    number: u32,
    is_obsolete: AtomicBool,
}

impl Drop for ValueFile {
    fn drop(&mut self) {
        if self.is_obsolete.load(Ordering::Acquire) {
            self.dir.remove(self.number);
        }
    }
}

impl std::fmt::Debug for ValueFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ValueFile").field(&self.number).finish()
    }
}

impl ValueFile {
    /// Writes `value` over the bytes that `pointer` refers to.
    pub(super) fn overwrite(
        &self,
        pointer: ValuePointer,
        value: &[u8],
    ) -> Result<(), StorageError> {
        self.dir
            .overwrite(self.number, u64::from(pointer.offset), value)
    }

    /// Reads a value and verifies its checksum.
    pub(super) fn read(&self, pointer: ValuePointer, into: &mut [u8]) -> Result<(), StorageError> {
        self.dir
            .read(self.number, u64::from(pointer.offset), into)?;
        if crc32c::crc32c(into) == pointer.checksum {
            return Ok(());
        }
        let (file, offset) = (self.number, pointer.offset);
        Err(corruption_error(format!(
            "checksum mismatch in value file {file} at byte {offset}"
        )))
    }
}

/// The value files that existed at one point in time, by number. None of them is deleted while this
/// set is alive.
pub(super) type PinnedFiles = Arc<BTreeMap<u32, Arc<ValueFile>>>;

/// Reads the value at `pointer` from the set of files `pinned`, and verifies its checksum.
pub(super) fn read_value(
    pinned: &PinnedFiles,
    pointer: ValuePointer,
    into: &mut [u8],
) -> Result<(), StorageError> {
    let missing = || corruption_error(format!("value file {} is missing", pointer.file));
    pinned
        .get(&pointer.file)
        .ok_or_else(missing)?
        .read(pointer, into)
}

/// How much of a value file is known to be durable, and whether any fsync has failed.
#[derive(Debug, Default)]
struct FsyncState {
    /// The number of a value file, and how many of its leading bytes are known to be durable.
    durable_prefix: Option<(u32, u64)>,
    /// The error of the first fsync that failed.
    failure: Option<StorageError>,
}

impl FsyncState {
    fn covers(&self, pointer: ValuePointer) -> bool {
        let end = u64::from(pointer.offset) + u64::from(pointer.len);
        self.durable_prefix
            .is_some_and(|(file, len)| file == pointer.file && end <= len)
    }
}

/// The state of the active file, to which new values are appended.
#[derive(Debug, Default)]
struct ActiveFile {
    /// The number of the file that receives new values, or `None` if no file has been created since
    /// the engine was opened.
    number: Option<u32>,
    len: u64,
    /// The number of the next file to create. Numbers are not reused, because a reader may still be
    /// using the old file with that number.
    next_number: u32,
}

/// The value files of one engine. Appends, syncs, reads and deletes values, and finds duplicates of
/// recent values.
pub(super) struct ValueFiles {
    dir: Arc<dyn FileBackend>,
    file_bytes: u64,
    files: RwLock<PinnedFiles>,
    /// A reference to each obsolete file, so that a reader never drops the last one.
    obsolete: Mutex<Vec<Arc<ValueFile>>>,
    active: Mutex<ActiveFile>,
    /// Held during each fsync. Linux reports a writeback error to only one caller, so a concurrent
    /// or later fsync of the same file would succeed although its data is lost.
    sync_state: Mutex<FsyncState>,
    dedup: Mutex<DedupCache>,
}

impl ValueFiles {
    pub(super) fn open(dir: Arc<dyn FileBackend>, file_bytes: u64) -> Result<Self, StorageError> {
        let numbers = dir.list()?.into_iter().map(|(number, _)| number);
        let files: BTreeMap<u32, Arc<ValueFile>> = numbers
            .map(|number| (number, Self::new_handle(&dir, number)))
            .collect();
        let active = ActiveFile {
            next_number: files.last_key_value().map_or(0, |(last, _)| last + 1),
            ..ActiveFile::default()
        };
        Ok(Self {
            files: RwLock::new(Arc::new(files)),
            obsolete: Mutex::default(),
            dir,
            file_bytes,
            active: Mutex::new(active),
            sync_state: Mutex::default(),
            dedup: Mutex::default(),
        })
    }

    fn new_handle(dir: &Arc<dyn FileBackend>, number: u32) -> Arc<ValueFile> {
        Arc::new(ValueFile {
            dir: Arc::clone(dir),
            number,
            is_obsolete: AtomicBool::new(false),
        })
    }

    /// Pins the current files (prevents their deletion), and runs `action` while no file can be
    /// added or removed. Returns the pinned files and the result of `action`.
    pub(super) fn pin_while<T>(&self, action: impl FnOnce() -> T) -> (PinnedFiles, T) {
        let files = self.files.read();
        (Arc::clone(&files), action())
    }

    pub(super) fn pin(&self) -> PinnedFiles {
        self.pin_while(|| ()).0
    }

    /// Returns the number and length of each sealed file, that is, of every file except the one
    /// that receives new values.
    pub(super) fn list_sealed(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        // Pin before reading the active file's number, so that a file created in between is not
        // mistaken for a sealed file.
        let pinned = self.pin();
        let active = self.active.lock().number;
        let mut files = self.dir.list()?;
        files.retain(|(number, _)| Some(*number) != active && pinned.contains_key(number));
        Ok(files)
    }

    /// Makes the next value start a new file.
    pub(super) fn seal_active(&self) {
        self.active.lock().number = None;
    }

    /// Returns the files that are still in the directory, but no longer in use.
    pub(super) fn list_obsolete(&self) -> Result<BTreeSet<u32>, StorageError> {
        // A file is created and added under this lock.
        let _active = self.active.lock();
        let (listed, pinned) = (self.dir.list()?, self.pin());
        let numbers = listed.into_iter().map(|(number, _)| number);
        Ok(numbers.filter(|file| !pinned.contains_key(file)).collect())
    }

    /// Returns the files that are in use, but no longer in the directory.
    pub(super) fn deleted_files(&self) -> Result<Vec<u32>, StorageError> {
        let (pinned, listed) = (self.pin(), self.dir.list()?);
        let is_listed = |number: &u32| listed.binary_search_by_key(number, |file| file.0).is_ok();
        Ok(pinned
            .keys()
            .copied()
            .filter(|number| !is_listed(number))
            .collect())
    }

    pub(super) fn check_writable(&self) -> Result<(), StorageError> {
        self.dir.check_writable()
    }

    pub(super) fn size_bytes(&self) -> Result<u64, StorageError> {
        Ok(self.dir.list()?.iter().map(|(_, bytes)| bytes).sum())
    }

    /// Returns a pointer to a recently written copy of `value`, if there is one.
    pub(super) fn find_duplicate(&self, value: &[u8], checksum: u32) -> Option<ValuePointer> {
        let len = u32::try_from(value.len()).ok()?;
        let pointer = self.dedup.lock().find(checksum, len)?;
        let mut stored = vec![0; value.len()];
        let file = self.pin().get(&pointer.file).cloned()?;
        // If the earlier copy is unreadable, the caller writes a new one.
        let is_same = file.read(pointer, &mut stored).is_ok() && stored == value;
        is_same.then_some(pointer)
    }

    /// Reads the value at `pointer` into a new buffer, and verifies its checksum.
    pub(super) fn load_value(&self, pointer: ValuePointer) -> Result<Vec<u8>, StorageError> {
        let mut value = vec![0; pointer.len.saturating_as::<usize>()];
        read_value(&self.pin(), pointer, &mut value)?;
        Ok(value)
    }

    /// Appends values, each given with its checksum, and returns their pointers. The values are not
    /// durable until they are synced.
    pub(super) fn append(
        &self,
        values: &[(u32, &[u8])],
    ) -> Result<Vec<ValuePointer>, StorageError> {
        let mut active = self.active.lock();
        let mut pointers = Vec::with_capacity(values.len());
        for (checksum, value) in values {
            let number = self.ensure_active_file(&mut active)?;
            let offset = active.len;
            // After a failure the next value overwrites these bytes, so retries on a full disk do
            // not create one new file after another.
            self.dir.append(number, offset, value)?;
            active.len += value.len().saturating_as::<u64>();
            pointers.push(ValuePointer {
                file: number,
                offset: offset.saturating_as::<u32>(),
                len: value.len().saturating_as::<u32>(),
                checksum: *checksum,
            });
        }
        Ok(pointers)
    }

    /// Returns the number of the file that receives new values. Creates a new file first if there
    /// is none, or if the current one is full.
    fn ensure_active_file(&self, active: &mut ActiveFile) -> Result<u32, StorageError> {
        if let Some(number) = active.number.filter(|_| active.len < self.file_bytes) {
            return Ok(number);
        }
        let number = active.next_number;
        // Creating a file takes an fsync. Do it before taking the write lock, so that readers do
        // not wait for it.
        self.dir.create(number)?;
        let mut files = self.files.write();
        Arc::make_mut(&mut files).insert(number, Self::new_handle(&self.dir, number));
        *active = ActiveFile {
            number: Some(number),
            len: 0,
            next_number: number + 1,
        };
        Ok(number)
    }

    /// Makes the given values durable, and then adds them to the cache of recently written values,
    /// so that later writes can share them.
    pub(super) fn sync(&self, pointers: &[ValuePointer]) -> Result<(), StorageError> {
        for in_file in pointers.chunk_by(|a, b| a.file == b.file) {
            in_file
                .last()
                .map_or(Ok(()), |last| self.sync_through(*last))?;
        }
        let mut dedup = self.dedup.lock();
        for pointer in pointers {
            dedup.add(*pointer);
        }
        Ok(())
    }

    /// Makes a file durable up to the end of the value at `pointer`. A writer that waited for
    /// another thread's fsync often needs none of its own.
    fn sync_through(&self, pointer: ValuePointer) -> Result<(), StorageError> {
        let mut sync_state = self.sync_state.lock();
        if let Some(failure) = &sync_state.failure {
            return Err(failure.clone());
        }
        if sync_state.covers(pointer) {
            return Ok(());
        }
        let active = self.active.lock();
        let appended = (active.number == Some(pointer.file)).then_some((pointer.file, active.len));
        drop(active);
        let outcome = self.dir.sync(pointer.file);
        match &outcome {
            Ok(()) => sync_state.durable_prefix = appended.or(sync_state.durable_prefix),
            Err(error) => sync_state.failure = Some(error.clone()),
        }
        outcome
    }

    /// Evicts a file's values from the cache of recently written values, so that no new record
    /// points to the file.
    pub(super) fn evict_from_dedup(&self, number: u32) {
        self.dedup.lock().evict_file(number);
    }

    /// Marks a file as obsolete. No record may point to it any more.
    pub(super) fn mark_obsolete(&self, number: u32) {
        let mut files = self.files.write();
        if let Some(file) = Arc::make_mut(&mut files).remove(&number) {
            file.is_obsolete.store(true, Ordering::Release);
            self.obsolete.lock().push(file);
        }
    }

    /// Deletes up to `files_max` obsolete files that no reader has pinned, and returns their number.
    pub(super) fn delete_unpinned(&self, files_max: usize) -> usize {
        let unpinned: Vec<Arc<ValueFile>> = self
            .obsolete
            .lock()
            .extract_if(.., |file| Arc::strong_count(file) == 1)
            .take(files_max)
            .collect();

        // Dropping the handles deletes the files, while no lock is held.
        unpinned.len()
    }
}
