//! Large values in files of their own: each is written once, however many records hold it.
//!
//! A value stands in three records: the log's entry, the key's version, and what other zones get of it. The engine below would write each
//! of them to its log, and again whenever it merges. So this engine, which stands over another one, appends a large value to a file, syncs
//! it, and then writes the records with the place of the value in it. Whoever reads sees them whole.
//!
//! ```text
//! write    values -> file -> sync -> records that name their places -> sync
//! read     record -> the places that it names -> the whole record
//! collect  the file with the least that is alive: its values to another one, its records again, sync, and it goes (`collect`)
//! ```
//!
//! What it is not: it knows no record. Whoever opens it says where large values stand ([`ValueOptions::locate`]).
//!
//! Invariants:
//! * a value that a record names is on the disk, or the record is not there;
//! * only a synced write brings values. One that is not names those that are there, and keeps others in its records;
//! * a store does not open if a record refers to a missing file;
//! * until [`Engine::keep_values_apart`], records are written as the engine below would write them: an older release reads them.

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

/// Tells where values of at least so many bytes stand in a record: each range once, ascending.
pub type Locate =
    fn(key: &[u8], record: &Bytes, bytes_min: usize, found: &mut dyn FnMut(Range<usize>));

/// Which values lie apart.
#[derive(Clone, Copy, Debug)]
pub struct ValueOptions {
    /// Finds the values of a record.
    pub locate: Locate,
    /// Shorter values stay in their records.
    pub value_bytes_min: usize,
    /// Fewer bytes of new values in one write stay in their records: they are not worth a second sync.
    pub write_bytes_min: usize,
    /// The same for a value that comes alone: somebody waits for it, and for each sync.
    pub alone_bytes_min: usize,
    /// A file that is as long is full.
    pub file_bytes: u64,
    /// Faults that checkers are to find; none.
    pub planted: PlantedValueBugs,
}

/// Faults of this engine that were put in on purpose.
///
/// A switch can only be turned on in builds with the Cargo feature `injected-bugs`.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlantedValueBugs {
    /// Records are written before the values that they name are on the disk.
    pub early_record: BugSwitch,
    /// Files are collected as if only those records counted that were written first.
    pub forgets_owners: BugSwitch,
}

/// See the module.
pub struct ApartEngine {
    records: Arc<dyn Engine>,
    files: ValueFiles,
    options: ValueOptions,
    may_name: AtomicBool,
    /// A file could not be synced: what is on the disk is not known.
    has_failed: AtomicBool,
    moving: Moving,
    owners: Owners,
    collected: Collected,
    damage: Arc<DamageList>,
    /// Writes so far: where there was none there is nothing new to collect.
    writes: AtomicU64,
}

impl ApartEngine {
    /// Over an engine that this one has for itself, with a folder of files.
    ///
    /// # Errors
    /// Those of the folder and of the engine below; [`StorageError::MissingValueFiles`] if a record refers to a file that is not there.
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

    /// Where the large values of a record are stored: the file, and the bytes in it. For tools that inject corruption.
    ///
    /// # Errors
    /// Those of the engine below.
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

    /// A view of the records, and the files that they name.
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

    /// Reads a record of the newest state with its values.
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
            // What a record names that is read after this stays, or was made since: then it is there the next time.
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

    /// Resolves the records of one scan of the newest state. What a record names is there as the scan begins, or was made until it
    /// shows the first.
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

/// Reads the values of a marked record, given its key and its stored bytes.
trait Resolve: Fn(&[u8], &[u8]) -> Result<Resolved, StorageError> {}

impl<T: Fn(&[u8], &[u8]) -> Result<Resolved, StorageError>> Resolve for T {}

/// Runs a scan of the engine below, and visits each record with its values. Damaged values are replaced by stand-ins.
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

/// One state of an [`ApartEngine`], with the files that it names.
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
