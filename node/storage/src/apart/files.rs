//! The set of value files. A value file is append-only, and is only ever deleted as a unit.
//!
//! Invariants:
//! * The active file was created since the engine was opened, so no value is ever appended after a
//!   write that a crash has torn.
//! * After a failed fsync, no later fsync succeeds.
//! * A file is deleted only when no record points to it and no reader has it pinned.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use super::place::{Place, corrupt};
use super::recent::Recent;
use crate::StorageError;

/// A directory of numbered value files, on disk or in memory.
pub trait Files: Send + Sync + 'static {
    /// Returns the number and length of each existing file.
    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError>;

    /// Creates an empty file that survives a crash. Returns [`StorageError::DiskFull`] if the disk
    /// is full.
    fn create(&self, number: u32) -> Result<(), StorageError>;

    /// Writes `bytes` at `offset`. All bytes before `offset` must already be written. Returns
    /// [`StorageError::DiskFull`] if the disk is full.
    fn append(&self, number: u32, at: u64, bytes: &[u8]) -> Result<(), StorageError>;

    /// Makes all bytes that were appended to the file so far durable.
    fn sync(&self, number: u32) -> Result<(), StorageError>;

    /// Fills `into` with the bytes at `offset`. A short read is an error.
    fn read(&self, number: u32, at: u64, into: &mut [u8]) -> Result<(), StorageError>;

    /// Removes a file if it exists. The implementation reports a failure itself, and the file is
    /// then garbage-collected after the next restart.
    fn remove(&self, number: u32);
}

/// A handle to one value file. If the file is obsolete, it is deleted when the last reference to
/// the handle is dropped.
pub(super) struct ValueFile {
    folder: Arc<dyn Files>,
    number: u32,
    goes: AtomicBool,
}

impl Drop for ValueFile {
    fn drop(&mut self) {
        if self.goes.load(Ordering::Acquire) {
            self.folder.remove(self.number);
        }
    }
}

impl std::fmt::Debug for ValueFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ValueFile").field(&self.number).finish()
    }
}

impl ValueFile {
    /// Reads a value and verifies its checksum.
    pub(super) fn read(&self, place: Place, into: &mut [u8]) -> Result<(), StorageError> {
        self.folder.read(self.number, u64::from(place.at), into)?;
        if crc32c::crc32c(into) == place.checksum {
            return Ok(());
        }
        let (file, at) = (self.number, place.at);
        Err(corrupt(format!(
            "checksum mismatch in value file {file} at byte {at}"
        )))
    }
}

/// The value files that existed at one point in time, by number. None of them is deleted while this
/// set is alive.
pub(super) type Pinned = Arc<BTreeMap<u32, Arc<ValueFile>>>;

/// Reads a value from one of the pinned files, and verifies its checksum.
pub(super) fn read_value(
    pinned: &Pinned,
    place: Place,
    into: &mut [u8],
) -> Result<(), StorageError> {
    let missing = || corrupt(format!("value file {} is missing", place.file));
    pinned
        .get(&place.file)
        .ok_or_else(missing)?
        .read(place, into)
}

/// The outcome of the fsyncs so far.
#[derive(Debug, Default)]
struct Synced {
    /// A file, and the number of its bytes that are known to be durable.
    prefix: Option<(u32, u64)>,
    /// The error of the first fsync that failed.
    failure: Option<StorageError>,
}

impl Synced {
    fn covers(&self, place: Place) -> bool {
        let end = u64::from(place.at) + u64::from(place.len);
        self.prefix
            .is_some_and(|(file, len)| file == place.file && end <= len)
    }
}

/// The state of the active file, to which new values are appended.
#[derive(Debug, Default)]
struct Open {
    /// The number of the active file, or `None` if no file has been created since the engine was
    /// opened.
    number: Option<u32>,
    len: u64,
    /// The number of the next file to create. Numbers are not reused, because a reader may still
    /// have the old file pinned.
    next: u32,
}

/// The value files of one engine. Appends, syncs, reads and deletes values, and finds duplicates of
/// recent values.
pub(super) struct ValueFiles {
    folder: Arc<dyn Files>,
    file_bytes: u64,
    all: RwLock<Pinned>,
    open: Mutex<Open>,
    /// Held during each fsync. Linux reports a writeback error to only one caller, so a concurrent
    /// or later fsync of the same file would succeed although its data is lost.
    synced: Mutex<Synced>,
    recent: Mutex<Recent>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ValueFiles {
    pub(super) fn open(folder: Arc<dyn Files>, file_bytes: u64) -> Result<Self, StorageError> {
        let numbers = folder.list()?.into_iter().map(|(number, _)| number);
        let all: BTreeMap<u32, Arc<ValueFile>> = numbers
            .map(|number| (number, Self::file(&folder, number)))
            .collect();
        let open = Open {
            next: all.last_key_value().map_or(0, |(last, _)| last + 1),
            ..Open::default()
        };
        Ok(Self {
            all: RwLock::new(Arc::new(all)),
            folder,
            file_bytes,
            open: Mutex::new(open),
            synced: Mutex::default(),
            recent: Mutex::default(),
        })
    }

    fn file(folder: &Arc<dyn Files>, number: u32) -> Arc<ValueFile> {
        Arc::new(ValueFile {
            folder: Arc::clone(folder),
            number,
            goes: AtomicBool::new(false),
        })
    }

    /// Pins the current files, and runs `action` while no file can be added or removed. Returns the
    /// pinned files and the result of `action`.
    pub(super) fn pin_while<T>(&self, look: impl FnOnce() -> T) -> (Pinned, T) {
        let all = self.all.read().unwrap_or_else(PoisonError::into_inner);
        (Arc::clone(&all), look())
    }

    pub(super) fn pin(&self) -> Pinned {
        self.pin_while(|| ()).0
    }

    /// Returns the number and length of each sealed file, that is, of every file except the active
    /// one.
    pub(super) fn full(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        // Pin before reading the active file's number, so that a file created in between is not
        // mistaken for a sealed file.
        let pinned = self.pin();
        let open = locked(&self.open).number;
        let mut files = self.folder.list()?;
        files.retain(|(number, _)| Some(*number) != open && pinned.contains_key(number));
        Ok(files)
    }

    pub(super) fn size_bytes(&self) -> Result<u64, StorageError> {
        Ok(self.folder.list()?.iter().map(|(_, bytes)| bytes).sum())
    }

    /// Returns a pointer to a recently written copy of `value`, if there is one.
    pub(super) fn find(&self, value: &[u8], checksum: u32) -> Option<Place> {
        let len = u32::try_from(value.len()).ok()?;
        let place = locked(&self.recent).find(checksum, len)?;
        let mut known = vec![0; value.len()];
        let file = self.pin().get(&place.file).cloned()?;
        // If the earlier copy is unreadable, the caller writes a new one.
        let is_same = file.read(place, &mut known).is_ok() && known == value;
        is_same.then_some(place)
    }

    /// Reads a value from one of the current files.
    pub(super) fn value(&self, place: Place) -> Result<Vec<u8>, StorageError> {
        let mut value = vec![0; usize::try_from(place.len).unwrap_or(usize::MAX)];
        read_value(&self.pin(), place, &mut value)?;
        Ok(value)
    }

    /// Appends values, each given with its checksum, and returns their pointers. The values are not
    /// durable until they are synced.
    pub(super) fn append(&self, values: &[(u32, &[u8])]) -> Result<Vec<Place>, StorageError> {
        let mut open = locked(&self.open);
        let mut places = Vec::with_capacity(values.len());
        for (checksum, value) in values {
            let number = self.with_room(&mut open)?;
            let at = open.len;
            // After a failure the next value overwrites these bytes, so retries on a full disk do
            // not create one new file after another.
            self.folder.append(number, at, value)?;
            open.len += u64::try_from(value.len()).unwrap_or(u64::MAX);
            places.push(Place {
                file: number,
                at: u32::try_from(at).unwrap_or(u32::MAX),
                len: u32::try_from(value.len()).unwrap_or(u32::MAX),
                checksum: *checksum,
            });
        }
        Ok(places)
    }

    /// Returns the number of the active file. Creates a new active file first if there is none, or
    /// if the current one is full.
    fn with_room(&self, open: &mut Open) -> Result<u32, StorageError> {
        if let Some(number) = open.number.filter(|_| open.len < self.file_bytes) {
            return Ok(number);
        }
        let number = open.next;
        // Creating a file takes an fsync. Do it before taking the write lock, so that readers do
        // not wait for it.
        self.folder.create(number)?;
        let mut all = self.all.write().unwrap_or_else(PoisonError::into_inner);
        Arc::make_mut(&mut all).insert(number, Self::file(&self.folder, number));
        *open = Open {
            number: Some(number),
            len: 0,
            next: number + 1,
        };
        Ok(number)
    }

    /// Makes the given values durable, and then adds them to the dedup cache so that later writes
    /// can point to them.
    pub(super) fn sync(&self, places: &[Place]) -> Result<(), StorageError> {
        for in_file in places.chunk_by(|a, b| a.file == b.file) {
            in_file
                .last()
                .map_or(Ok(()), |last| self.sync_through(*last))?;
        }
        let mut recent = locked(&self.recent);
        for place in places {
            recent.add(*place);
        }
        Ok(())
    }

    /// Makes a file durable up to the end of the value at `pointer`. A writer that waited for
    /// another thread's fsync often needs none of its own.
    fn sync_through(&self, place: Place) -> Result<(), StorageError> {
        let mut synced = locked(&self.synced);
        if let Some(failure) = &synced.failure {
            return Err(failure.clone());
        }
        if synced.covers(place) {
            return Ok(());
        }
        let open = locked(&self.open);
        let appended = (open.number == Some(place.file)).then_some((place.file, open.len));
        drop(open);
        let outcome = self.folder.sync(place.file);
        match &outcome {
            Ok(()) => synced.prefix = appended.or(synced.prefix),
            Err(error) => synced.failure = Some(error.clone()),
        }
        outcome
    }

    /// Evicts a file's values from the dedup cache, so that no new record points to the file.
    pub(super) fn forget(&self, number: u32) {
        locked(&self.recent).forget_file(number);
    }

    /// Marks a file as obsolete. No record may point to it any more. The file is deleted when its
    /// last pin is released.
    pub(super) fn remove(&self, number: u32) {
        let mut all = self.all.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = Arc::make_mut(&mut all).remove(&number) {
            file.goes.store(true, Ordering::Release);
        }
    }
}
