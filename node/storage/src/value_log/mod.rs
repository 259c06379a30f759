//! The value log: stores each large value once in an append-only file, however many records contain
//! it.
//!
//! A value appears in three records: the Raft log entry, the key's version, and the entry that is
//! queued for replication to other zones (the outbox entry). The underlying engine would write each
//! copy to its WAL, and again in every compaction. This engine wraps the underlying engine: it
//! appends a large value to a value file, fsyncs the file, and then writes the records with a
//! pointer in place of the value. Reads return complete records.
//!
//! ```text
//! write  append values to a file -> fsync -> write records with pointers -> fsync
//! read   read the record -> follow its pointers -> return the complete record
//! GC     pick the file with the least live data -> copy its live values to another file
//!        -> rewrite their records -> fsync -> delete the file (see `gc`)
//! ```
//!
//! This module does not parse records. The caller supplies a function that finds the large values
//! in a record ([`ValueLogOptions::locate`]).
//!
//! Invariants:
//! * A record is on disk only if every value that it points to is on disk.
//! * A buffered write points to values that are already in a file, and keeps the others inline. It
//!   appends values only if a record has many, which later writes would copy again.
//! * A store does not open if a record refers to a missing file.
//! * Until [`Engine::enable_value_log`] is called, records are stored exactly as the underlying
//!   engine would store them, so an older release can read them.

mod back_references;
mod damage_list;
mod dedup_cache;
mod gc;
mod inline_table;
mod inline_values;
mod partial_record;
mod pointer;
mod pointer_resolver;
mod purge;
mod relocation_tracker;
mod size_estimate;
mod value_files;
mod value_separation;

use std::cell::OnceCell;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::BugSwitch;
use crate::{
    Batch, Durability, Engine, EngineStats, FileBackend, FileCheck, NewTable, PartialScanCallback,
    Read, ReadJob, ScanCallback, StorageError, View,
};
use back_references::BackReferenceWriter;
use damage_list::DamageList;
use gc::GcEstimates;
use inline_table::InlineTable;
use pointer_resolver::{PointerResolver, ResolvedRecord};
use relocation_tracker::RelocationTracker;
use value_files::{PinnedFiles, ValueFiles};

pub use damage_list::DamagedRecord;
pub(crate) use inline_values::locate_inline_values;
pub use partial_record::{DamagedValue, PartialRecord, checksum};

/// A function that finds the values of at least `bytes_min` bytes in a record. It calls `found`
/// once with the byte range of each such value, in ascending order.
pub type ValueLocator =
    fn(key: &[u8], record: &Bytes, bytes_min: usize, found: &mut dyn FnMut(Range<usize>));

/// Options that determine which values are stored in the value log.
#[derive(Clone, Copy, Debug)]
pub struct ValueLogOptions {
    /// Finds the large values in a record.
    pub locate: ValueLocator,
    /// The minimum size of a value in the value log. Shorter values stay inline in their records.
    pub value_bytes_min: usize,
    /// The minimum total size of the new values in one write. Below this size the values stay
    /// inline, because they do not justify a second fsync.
    pub write_bytes_min: usize,
    /// The minimum total size of a value's copies if it is the only new value in its write. It
    /// applies instead of `write_bytes_min`, because such a write usually has a single client, which
    /// waits for each fsync.
    pub single_value_bytes_min: usize,
    /// The size at which a value file stops receiving values and a new file is started.
    pub file_bytes: u64,
    /// Deliberate bugs that verify that the tests detect them. Production enables none.
    pub injected_bugs: InjectedValueBugs,
}

/// Switches for deliberate bugs in the value log, which verify that the tests detect them.
///
/// A switch can only be turned on in builds with the Cargo feature `injected-bugs`.
#[derive(Clone, Copy, Debug, Default)]
pub struct InjectedValueBugs {
    /// Writes records before the values that they point to are on disk.
    pub record_before_value: BugSwitch,
    /// Adds only a batch's first record with pointers to the index from value files to keys (the
    /// back references), so that garbage collection overlooks the other records.
    pub skip_back_refs: BugSwitch,
}

/// An engine that stores large values in value files, and all other data in an underlying engine.
pub struct ValueLogEngine {
    records: Arc<dyn Engine>,
    files: ValueFiles,
    options: ValueLogOptions,
    is_enabled: AtomicBool,
    /// Set when the state on disk is unknown, for example because the fsync of a value file failed.
    /// All later reads and writes then fail with `Poisoned`.
    has_failed: AtomicBool,
    relocation: RelocationTracker,
    /// Held while a file is collected, which both GC and a purge do.
    collecting: Mutex<()>,
    back_refs: BackReferenceWriter,
    gc_estimates: GcEstimates,
    damage: Arc<DamageList>,
    /// The number of writes so far. While it is unchanged, there is no new garbage to collect.
    write_count: AtomicU64,
}

impl ValueLogEngine {
    /// Opens a value log that stores its records in `records` and its value files in `dir`. No
    /// other code may use `records`.
    ///
    /// # Errors
    /// Returns the errors of `dir` and of the underlying engine, and
    /// [`StorageError::MissingValueFiles`] if a record refers to a file that does not exist.
    pub fn open(
        records: Arc<dyn Engine>,
        dir: Arc<dyn FileBackend>,
        options: ValueLogOptions,
    ) -> Result<Self, StorageError> {
        let engine = Self {
            files: ValueFiles::open(dir, options.file_bytes)?,
            records,
            options,
            is_enabled: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            relocation: RelocationTracker::default(),
            collecting: Mutex::default(),
            back_refs: BackReferenceWriter::default(),
            gc_estimates: GcEstimates::default(),
            damage: Arc::default(),
            write_count: AtomicU64::new(0),
        };
        engine.files.check_writable()?;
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
            .filter(|record| pointer::has_header(record))
        else {
            return Ok(Vec::new());
        };
        let pointers = pointer::decode(&record)?
            .0
            .into_iter()
            .map(|external| external.pointer);
        let located = pointers.map(|pointer| {
            (
                pointer.file,
                pointer.offset..pointer.offset.saturating_add(pointer.len),
            )
        });
        Ok(located.collect())
    }

    fn check_failed(&self) -> Result<(), StorageError> {
        if self.has_failed.load(Ordering::Acquire) {
            Err(StorageError::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Takes a snapshot of the records. The value files that they point to are not deleted while
    /// the snapshot exists.
    fn take_view(&self) -> Result<ValueLogView, StorageError> {
        self.wrap_view(|| self.records.view())
    }

    fn wrap_view(
        &self,
        open: impl FnOnce() -> Result<Box<dyn View>, StorageError>,
    ) -> Result<ValueLogView, StorageError> {
        self.check_failed()?;
        let (pinned, records) = self.files.pin_while(open);
        let records = records?;
        let damage = Arc::clone(&self.damage);
        Ok(ValueLogView {
            records,
            pinned,
            damage,
        })
    }

    fn resolver<'a>(&'a self, files: &'a PinnedFiles) -> PointerResolver<'a> {
        let damage = &self.damage;
        PointerResolver { files, damage }
    }

    /// Reads the latest version of a record, together with its values from the value files.
    fn get_resolved(&self, key: &[u8]) -> Result<Option<ResolvedRecord>, StorageError> {
        self.check_failed()?;
        let found = self
            .records
            .get(key)?
            .filter(|_| !back_references::is_index_key(key));
        if found
            .as_ref()
            .is_none_or(|record| !pointer::has_header(record))
        {
            return Ok(found.map(ResolvedRecord::inline));
        }
        let mut previous = None;
        loop {
            // A file that the record points to is either pinned here, or was created after the pin.
            // In the second case, the next iteration pins it.
            let pinned = self.files.pin();
            let Some(record) = self.records.get(key)? else {
                return Ok(None);
            };
            if !pointer::has_header(&record) {
                return Ok(Some(ResolvedRecord::inline(record)));
            }
            let resolver = self.resolver(&pinned);
            if resolver.has_all_files(&record)? || previous.as_ref() == Some(&record) {
                return resolver.resolve(key, &record).map(Some);
            }
            previous = Some(record);
        }
    }

    /// Returns a function that reads the values of records from the value files, for one scan of
    /// the latest state.
    ///
    /// Every file that a scanned record points to either exists before the scan begins, or was
    /// created before the scan returns its first record. The function therefore pins the files
    /// (prevents their deletion) at both points.
    fn scan_resolver(&self) -> Result<impl ResolveFn, StorageError> {
        self.check_failed()?;
        let (pinned_before, pinned_after) = (self.files.pin(), OnceCell::new());
        Ok(move |key: &[u8], record: &[u8]| {
            let pinned_after = pinned_after.get_or_init(|| self.files.pin());
            let is_in_first_pin = self.resolver(&pinned_before).has_all_files(record)?;
            let files = if is_in_first_pin {
                &pinned_before
            } else {
                pinned_after
            };
            self.resolver(files).resolve(key, record)
        })
    }

    /// Writes the large values of a batch to value files, and then writes its records with pointers
    /// to them.
    fn write_separated(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        let separated = self.separate_values(batch, durability)?;
        // Another thread's fsync may have failed while this one appended its values.
        self.check_failed()?;
        self.records
            .write(separated.as_ref().unwrap_or(batch), durability)
    }
}

/// A function that takes the key and stored bytes of a record that points into value files, and
/// returns the record with those values filled in.
trait ResolveFn: Fn(&[u8], &[u8]) -> Result<ResolvedRecord, StorageError> {}

impl<T: Fn(&[u8], &[u8]) -> Result<ResolvedRecord, StorageError>> ResolveFn for T {}

/// Runs a scan of the underlying engine, and visits each record with its values filled in from the
/// value files. Damaged values are replaced by placeholder bytes.
fn visit_partial(
    visit: &mut PartialScanCallback<'_>,
    resolve: impl ResolveFn,
    scan: impl FnOnce(&mut ScanCallback<'_>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut outcome = Ok(());
    scan(&mut |key, record| {
        if back_references::is_index_key(key) {
            return ControlFlow::Continue(());
        }
        if !pointer::has_header(record) {
            return visit(key, record, false);
        }
        match resolve(key, record) {
            Ok(ResolvedRecord { record, .. }) => {
                visit(key, &record.bytes, !record.damaged.is_empty())
            }
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        }
    })?;
    outcome
}

/// Runs a scan and visits each record with its values filled in. Unlike in [`visit_partial`], a
/// damaged value ends the scan with an error.
fn visit_intact(
    visit: &mut ScanCallback<'_>,
    resolve: impl ResolveFn,
    scan: impl FnOnce(&mut ScanCallback<'_>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let intact = |key: &[u8], record: &[u8]| {
        resolve(key, record)?
            .into_intact()
            .map(ResolvedRecord::inline)
    };
    visit_partial(&mut |key, record, _| visit(key, record), intact, scan)
}

impl Read for ValueLogEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get_resolved(key)?
            .map(ResolvedRecord::into_intact)
            .transpose()
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        let resolve = self.scan_resolver()?;
        visit_intact(visit, resolve, |visit_stored| {
            self.records.scan(from, to, visit_stored)
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        let resolve = self.scan_resolver()?;
        visit_intact(visit, resolve, |visit_stored| {
            self.records.scan_back(from, to, visit_stored)
        })
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        Ok(self.get_resolved(key)?.map(|resolved| resolved.record))
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.check_failed()?;
        let record = self
            .records
            .get(key)?
            .filter(|_| !back_references::is_index_key(key));
        record.map(pointer_resolver::with_stand_ins).transpose()
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        let resolve = self.scan_resolver()?;
        visit_partial(visit, resolve, |visit_stored| {
            self.records.scan(from, to, visit_stored)
        })
    }
}

impl Engine for ValueLogEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.check_failed()?;
        let _guard = self.relocation.begin_write(batch);
        self.write_count.fetch_add(1, Ordering::Relaxed);
        let restored = value_separation::with_restored_values(batch);
        let result = self.write_separated(restored.as_ref().unwrap_or(batch), durability);
        if result.as_ref().is_err_and(|error| !error.has_no_effect()) {
            self.has_failed.store(true, Ordering::Release);
        }
        result
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.take_view()?))
    }

    fn uncached_view(&self) -> Result<Box<dyn View>, StorageError> {
        Ok(Box::new(self.wrap_view(|| self.records.uncached_view())?))
    }

    fn schedule_read(&self, job: ReadJob) {
        self.records.schedule_read(job);
    }

    fn create_table(&self, key: &[u8]) -> Result<Option<Box<dyn NewTable>>, StorageError> {
        self.check_failed()?;
        let table = self.records.create_table(key)?;
        Ok(table.map(|table| Box::new(InlineTable::new(table, self.options)) as _))
    }

    fn clear_cache(&self) {
        self.records.clear_cache();
    }

    fn verify_files(&self, from: u32) -> Result<FileCheck, StorageError> {
        self.check_failed()?;
        let check = self.records.verify_files(from)?;
        if check.next.is_none() {
            // A file that has been deleted can still be read through its open handle.
            self.check_unreferenced(&self.files.deleted_files()?)?;
            self.files.check_writable()?;
        }
        Ok(check)
    }

    fn table_damage(&self) -> Option<String> {
        self.records.table_damage()
    }

    fn synced_to(&self) -> u64 {
        self.records.synced_to()
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        Ok(self.records.size_bytes()? + self.files.size_bytes()?)
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        self.records.stats()
    }

    fn estimate_bytes(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StorageError> {
        self.check_failed()?;
        let records = self.records.estimate_bytes(ranges)?;
        let values = self.estimate_value_bytes(ranges)?;
        Ok(records
            .iter()
            .zip(values)
            .map(|(records, values)| records + values)
            .collect())
    }

    fn set_reserve_usable(&self, is_usable: bool) {
        self.records.set_reserve_usable(is_usable);
    }

    fn enable_value_log(&self) {
        self.is_enabled.store(true, Ordering::Release);
    }

    fn enable_journal(&self) {
        self.records.enable_journal();
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.check_failed()?;
        self.records.damaged_records()?;
        Ok(self.damage.records())
    }
}

/// A snapshot of a [`ValueLogEngine`]. It prevents the deletion of the value files that its records
/// point to.
struct ValueLogView {
    records: Box<dyn View>,
    pinned: PinnedFiles,
    damage: Arc<DamageList>,
}

impl ValueLogView {
    fn resolver(&self) -> impl ResolveFn {
        let (files, damage) = (&self.pinned, &*self.damage);
        move |key: &[u8], record: &[u8]| PointerResolver { files, damage }.resolve(key, record)
    }

    fn get_resolved(&self, key: &[u8]) -> Result<Option<ResolvedRecord>, StorageError> {
        match self
            .records
            .get(key)?
            .filter(|_| !back_references::is_index_key(key))
        {
            Some(record) if pointer::has_header(&record) => self.resolver()(key, &record).map(Some),
            record => Ok(record.map(ResolvedRecord::inline)),
        }
    }
}

impl Read for ValueLogView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get_resolved(key)?
            .map(ResolvedRecord::into_intact)
            .transpose()
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        visit_intact(visit, self.resolver(), |visit_stored| {
            self.records.scan(from, to, visit_stored)
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        visit_intact(visit, self.resolver(), |visit_stored| {
            self.records.scan_back(from, to, visit_stored)
        })
    }

    fn get_partial(&self, key: &[u8]) -> Result<Option<PartialRecord>, StorageError> {
        Ok(self.get_resolved(key)?.map(|resolved| resolved.record))
    }

    fn get_without_values(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let record = self
            .records
            .get(key)?
            .filter(|_| !back_references::is_index_key(key));
        record.map(pointer_resolver::with_stand_ins).transpose()
    }

    fn scan_partial(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        visit_partial(visit, self.resolver(), |visit_stored| {
            self.records.scan(from, to, visit_stored)
        })
    }

    fn scan_without_values(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut PartialScanCallback<'_>,
    ) -> Result<(), StorageError> {
        let has_stand_ins = std::cell::Cell::new(false);
        let resolve = |_: &[u8], record: &[u8]| {
            has_stand_ins.set(true);
            pointer_resolver::with_stand_ins(Bytes::copy_from_slice(record))
                .map(ResolvedRecord::inline)
        };
        visit_partial(
            &mut |key, record, _| visit(key, record, has_stand_ins.take()),
            resolve,
            |visit_stored| self.records.scan(from, to, visit_stored),
        )
    }
}

impl View for ValueLogView {}
