//! The value log: stores each large value once in an append-only file, however many records contain
//! it.
//!
//! A value appears in three records: the Raft log entry, the key's version, and the outbox entry
//! for other zones. The underlying engine would write each copy to its WAL, and again in every
//! compaction. This engine wraps the underlying engine: it appends a large value to a value file,
//! fsyncs the file, and then writes the records with a pointer in place of the value. Reads return
//! complete records.
//!
//! ```text
//! write  append values to a file -> fsync -> write records with pointers -> fsync
//! read   read the record -> follow its pointers -> return the complete record
//! GC     pick the file with the least live data -> copy its live values to another file
//!        -> rewrite their records -> fsync -> delete the file (see `gc`)
//! ```
//!
//! This module does not parse records. The caller supplies a function that finds the large values
//! in a record ([`ValueOptions::locate`]).
//!
//! Invariants:
//! * A record is on disk only if every value that it points to is on disk.
//! * Only a synced write appends values. A buffered write points to values that are already in a
//!   file, and keeps all others inline.
//! * A store does not open if a record refers to a missing file.
//! * Until [`Engine::enable_value_log`] is called, records are stored exactly as the underlying
//!   engine would store them, so an older release can read them.

mod collect;
mod damage;
mod files;
mod memory;
mod moving;
mod owners;
mod partial;
mod place;
mod recent;
mod resolve;
mod split;

use std::cell::OnceCell;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use crate::BugSwitch;
use crate::{Batch, Durability, Engine, PartialVisitor, Read, StorageError, View, Visitor};
use collect::Collected;
use damage::DamageList;
use files::{Pinned, ValueFiles};
use moving::Moving;
use owners::Owners;
use resolve::{Resolved, Resolver};

pub use damage::DamagedRecord;
pub use files::Files;
pub use memory::MemoryFiles;
pub use partial::{DamagedValue, PartialRecord, checksum};

/// A function that finds the values of at least `bytes_min` bytes in a record. It calls `found`
/// once with the byte range of each such value, in ascending order.
pub type Locate =
    fn(key: &[u8], record: &Bytes, bytes_min: usize, found: &mut dyn FnMut(Range<usize>));

/// Options that determine which values are stored in the value log.
#[derive(Clone, Copy, Debug)]
pub struct ValueOptions {
    /// Finds the large values in a record.
    pub locate: Locate,
    /// The minimum size of a value in the value log. Shorter values stay inline in their records.
    pub value_bytes_min: usize,
    /// The minimum total size of the new values in one write. Below this size the values stay
    /// inline, because they do not justify a second fsync.
    pub write_bytes_min: usize,
    /// Replaces `write_bytes_min` for a write with only one new value. Such a write has a single
    /// client, which waits for each fsync.
    pub alone_bytes_min: usize,
    /// The size at which a value file is sealed and a new file is started.
    pub file_bytes: u64,
    /// Bugs to inject in order to test the checkers. Production enables none.
    pub planted: PlantedValueBugs,
}

/// Faults of this engine that were put in on purpose.
///
/// A switch can only be turned on in builds with the Cargo feature `injected-bugs`.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlantedValueBugs {
    /// Writes records before the values that they point to are on disk.
    pub early_record: BugSwitch,
    /// Records back references only for the first record of a batch that points to a value file, so
    /// that GC overlooks the other records.
    pub forgets_owners: BugSwitch,
}

/// An engine that stores large values in value files, and all other data in an underlying engine.
pub struct ApartEngine {
    records: Arc<dyn Engine>,
    files: ValueFiles,
    options: ValueOptions,
    may_name: AtomicBool,
    /// Set when the state on disk is unknown, for example because the fsync of a value file failed.
    /// The engine is then poisoned.
    has_failed: AtomicBool,
    moving: Moving,
    owners: Owners,
    collected: Collected,
    damage: Arc<DamageList>,
    /// The number of writes so far. While it is unchanged, there is no new garbage to collect.
    writes: AtomicU64,
}

impl ApartEngine {
    /// Opens a value log that stores its records in `records` and its value files in `dir`. No
    /// other code may use `records`.
    ///
    /// # Errors
    /// Returns the errors of `dir` and of the underlying engine, and
    /// [`StorageError::MissingValueFiles`] if a record refers to a file that does not exist.
    pub fn open(
        records: Arc<dyn Engine>,
        folder: Arc<dyn Files>,
        options: ValueOptions,
    ) -> Result<Self, StorageError> {
        let engine = Self {
            files: ValueFiles::open(folder, options.file_bytes)?,
            records,
            options,
            may_name: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            moving: Moving::default(),
            owners: Owners::default(),
            collected: Collected::default(),
            damage: Arc::default(),
            writes: AtomicU64::new(0),
        };
        engine.check_missing_files()?;
        Ok(engine)
    }

    /// Returns the file number and byte range of each value of a record that is in the value log.
    /// Used by tools that inject corruption.
    ///
    /// # Errors
    /// Returns the errors of the underlying engine.
    pub fn value_locations(&self, key: &[u8]) -> Result<Vec<(u32, Range<u32>)>, StorageError> {
        let Some(record) = self
            .records
            .get(key)?
            .filter(|record| place::is_marked(record))
        else {
            return Ok(Vec::new());
        };
        let places = place::parts(&record)?.0.into_iter().map(|part| part.place);
        let located =
            places.map(|place| (place.file, place.at..place.at.saturating_add(place.len)));
        Ok(located.collect())
    }

    fn check_failed(&self) -> Result<(), StorageError> {
        if self.has_failed.load(Ordering::Acquire) {
            Err(StorageError::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Takes a snapshot of the records, and pins the value files that they point to.
    fn take_view(&self) -> Result<ApartView, StorageError> {
        self.check_failed()?;
        let (pinned, records) = self.files.pin_while(|| self.records.view());
        let records = records?;
        let damage = Arc::clone(&self.damage);
        Ok(ApartView {
            records,
            pinned,
            damage,
        })
    }

    fn resolver<'a>(&'a self, files: &'a Pinned) -> Resolver<'a> {
        let damage = &self.damage;
        Resolver { files, damage }
    }

    /// Reads the latest version of a record, together with its values from the value files.
    fn get_resolved(&self, key: &[u8]) -> Result<Option<Resolved>, StorageError> {
        self.check_failed()?;
        let found = self.records.get(key)?.filter(|_| !owners::is_own(key));
        if found
            .as_ref()
            .is_none_or(|record| !place::is_marked(record))
        {
            return Ok(found.map(Resolved::inline));
        }
        let mut before = None;
        loop {
            // A file that the record points to is either pinned here, or was created after the pin.
            // In the second case, the next iteration pins it.
            let pinned = self.files.pin();
            let Some(record) = self.records.get(key)? else {
                return Ok(None);
            };
            if !place::is_marked(&record) {
                return Ok(Some(Resolved::inline(record)));
            }
            let resolver = self.resolver(&pinned);
            if resolver.has_files_of(&record)? || before.as_ref() == Some(&record) {
                return resolver.resolve(key, &record).map(Some);
            }
            before = Some(record);
        }
    }

    /// Returns a resolver for one scan of the latest state.
    ///
    /// Every file that a scanned record points to either exists before the scan begins, or was
    /// created before the scan returns its first record. The resolver therefore pins the files at
    /// both points.
    fn scan_resolver(&self) -> Result<impl Resolve, StorageError> {
        self.check_failed()?;
        let (before, since) = (self.files.pin(), OnceCell::new());
        Ok(move |key: &[u8], record: &[u8]| {
            let since = since.get_or_init(|| self.files.pin());
            let is_older = self.resolver(&before).has_files_of(record)?;
            let files = if is_older { &before } else { since };
            self.resolver(files).resolve(key, record)
        })
    }

    /// Writes the large values of a batch, then its records.
    fn write_split(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        let split = self.split(batch, durability)?;
        // Another thread's fsync may have failed while this one appended its values.
        self.check_failed()?;
        self.records
            .write(split.as_ref().unwrap_or(batch), durability)
    }
}

/// A function that reads the external values of a record with a pointer header, given the record's
/// key and stored bytes.
trait Resolve: Fn(&[u8], &[u8]) -> Result<Resolved, StorageError> {}

impl<T: Fn(&[u8], &[u8]) -> Result<Resolved, StorageError>> Resolve for T {}

/// Runs a scan of the underlying engine, and visits each record with its values filled in. Damaged
/// values are replaced by stand-ins.
fn visit_partial(
    visit: &mut PartialVisitor<'_>,
    resolve: impl Resolve,
    scan: impl FnOnce(&mut Visitor<'_>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut outcome = Ok(());
    scan(&mut |key, record| {
        if owners::is_own(key) {
            return ControlFlow::Continue(());
        }
        if !place::is_marked(record) {
            return visit(key, record, false);
        }
        match resolve(key, record) {
            Ok(Resolved { record, .. }) => visit(key, &record.bytes, !record.damaged.is_empty()),
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        }
    })?;
    outcome
}

/// Like [`visit_partial`], but a damaged value ends the scan with an error.
fn visit_whole(
    visit: &mut Visitor<'_>,
    resolve: impl Resolve,
    scan: impl FnOnce(&mut Visitor<'_>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let intact = |key: &[u8], record: &[u8]| resolve(key, record)?.intact().map(Resolved::inline);
    visit_partial(&mut |key, record, _| visit(key, record), intact, scan)
}

impl Read for ApartEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get_resolved(key)?.map(Resolved::intact).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        let resolve = self.scan_resolver()?;
        visit_whole(visit, resolve, |each| self.records.scan(from, to, each))
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        let resolve = self.scan_resolver()?;
        visit_whole(visit, resolve, |each| {
            self.records.scan_back(from, to, each)
        })
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        Ok(self.get_resolved(key)?.map(|resolved| resolved.record))
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.check_failed()?;
        let record = self.records.get(key)?.filter(|_| !owners::is_own(key));
        record.map(resolve::with_stand_ins).transpose()
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialVisitor<'_>,
    ) -> Result<(), StorageError> {
        let resolve = self.scan_resolver()?;
        visit_partial(visit, resolve, |each| self.records.scan(from, to, each))
    }
}

impl Engine for ApartEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.check_failed()?;
        let _writing = self.moving.begin(batch);
        self.writes.fetch_add(1, Ordering::Relaxed);
        let restored = split::with_restored_values(batch);
        let written = self.write_split(restored.as_ref().unwrap_or(batch), durability);
        if written.as_ref().is_err_and(|error| !error.has_no_effect()) {
            self.has_failed.store(true, Ordering::Release);
        }
        written
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.take_view()?))
    }

    fn synced_to(&self) -> u64 {
        self.records.synced_to()
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        Ok(self.records.size_bytes()? + self.files.size_bytes()?)
    }

    fn keep_values_apart(&self) {
        self.may_name.store(true, Ordering::Release);
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.check_failed()?;
        self.records.damaged_records()?;
        Ok(self.damage.records())
    }
}

/// A snapshot of a [`ValueLogEngine`]. It pins the value files that its records point to.
struct ApartView {
    records: Box<dyn View>,
    pinned: Pinned,
    damage: Arc<DamageList>,
}

impl ApartView {
    fn resolver(&self) -> impl Resolve {
        let (files, damage) = (&self.pinned, &*self.damage);
        move |key: &[u8], record: &[u8]| Resolver { files, damage }.resolve(key, record)
    }

    fn get_resolved(&self, key: &[u8]) -> Result<Option<Resolved>, StorageError> {
        match self.records.get(key)?.filter(|_| !owners::is_own(key)) {
            Some(record) if place::is_marked(&record) => self.resolver()(key, &record).map(Some),
            record => Ok(record.map(Resolved::inline)),
        }
    }
}

impl Read for ApartView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get_resolved(key)?.map(Resolved::intact).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        visit_whole(visit, self.resolver(), |each| {
            self.records.scan(from, to, each)
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        visit_whole(visit, self.resolver(), |each| {
            self.records.scan_back(from, to, each)
        })
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        Ok(self.get_resolved(key)?.map(|resolved| resolved.record))
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let record = self.records.get(key)?.filter(|_| !owners::is_own(key));
        record.map(resolve::with_stand_ins).transpose()
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialVisitor<'_>,
    ) -> Result<(), StorageError> {
        visit_partial(visit, self.resolver(), |each| {
            self.records.scan(from, to, each)
        })
    }
}

impl View for ApartView {}
