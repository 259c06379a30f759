//! The on-disk engine: RocksDB with two column families and one write-ahead log (WAL).
//!
//! RocksDB's transactions, merge operators and compaction filters are not used. The engine's caller
//! alone determines the stored data, so the bytes of a replica depend only on its Raft log.
//!
//! Invariants:
//! * A batch is atomic across the column families, and a crash loses only a suffix of the batches.
//!   Below a journal, the families flush together for this (`unlogged.rs`). Otherwise every batch
//!   goes through the single WAL, which `recovery.rs` verifies at a restart.
//! * After a write with an unknown outcome, all reads and writes fail (`poisoned`), because RocksDB
//!   may return data that is not in its WAL.
//! * A write is rejected with `DiskFull` before it has any effect, while there is still space for
//!   RocksDB's background work (`free_space.rs`). If RocksDB itself runs out of space, the engine
//!   is poisoned.
//! * The directory stays locked until the engine and all of its views are dropped.

mod background_threads;
mod column_family;
mod deleted_ranges;
mod deletion_probes;
mod disk_engine;
mod disk_files;
mod disk_journal;
mod disk_mark;
mod errors;
mod free_space;
mod manifest_copy;
mod new_table;
mod options;
mod purge;
mod purge_tables;
mod read_threads;
mod reclaim_space;
mod recovery;
mod salvage;
mod scan;
mod slow_ranges;
mod trial_open;
mod unlogged;
mod view;
mod wal;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rocksdb::properties::{
    BLOCK_CACHE_USAGE, ESTIMATE_PENDING_COMPACTION_BYTES, PropName, num_files_at_level,
};
use rocksdb::statistics::Ticker;
use rocksdb::{
    Cache, ColumnFamily, DBWithThreadMode, FlushOptions, ReadOptions, SingleThreaded, WriteBatch,
    WriteOptions,
};

use crate::{
    Batch, DamagedRecord, Durability, Engine, EngineStats, FileCheck, Op, Read, ScanCallback,
    StorageError, View,
};
use column_family::ColumnFamilyId;
use deleted_ranges::DeletedRanges;
use deletion_probes::DeletionProbes;
use free_space::SpaceBudget;
use manifest_copy::ManifestCopy;
use reclaim_space::SpaceReclaimer;
use scan::ScanDirection;
use slow_ranges::SlowRanges;

pub use disk_engine::{DiskEngine, RecordLayout};
pub use options::RocksOptions;
pub use purge::{Purge, PurgeStatus};
pub use salvage::{SalvageLoss, salvage_into};

/// The encoding overhead of a batch, and of each of its changes. Used to preallocate the encoded
/// batch, so that it is not copied as it grows.
const BATCH_HEADER_BYTES: usize = 12 + wal::SYNC_MARK_OVERHEAD_BYTES;
const BATCH_OP_BYTES: usize = 12;

/// The RocksDB handle. The column families are fixed when the database is opened, so looking them
/// up needs no lock.
type Db = DBWithThreadMode<SingleThreaded>;

/// An [`Engine`] that stores all data in RocksDB.
#[derive(Debug)]
pub struct RocksEngine {
    _reclaimer: Option<SpaceReclaimer>,
    inner: Arc<SharedDb>,
}

/// The RocksDB handle and the related state that the engine shares with its snapshots. Fields are
/// dropped in order, so the database is closed before the directory lock is released.
struct SharedDb {
    db: Db,
    /// The options with which `db` was opened. They own its statistics.
    db_options: rocksdb::Options,
    path: PathBuf,
    poisoned: AtomicBool,
    /// See [`RocksOptions::compactions`].
    compacts: bool,
    /// The first checksum error that a read or a write has returned.
    damage: OnceLock<String>,
    cache: Cache,
    cache_bytes: usize,
    /// The RocksDB sequence number up to which all writes are durable. Every batch records this
    /// number in the WAL (its sync mark), so that recovery can distinguish lost synced writes from
    /// a torn tail.
    synced_to: AtomicU64,
    space: SpaceBudget,
    manifest_copy: ManifestCopy,
    deleted_ranges: DeletedRanges,
    slow_ranges: SlowRanges,
    deletion_probes: DeletionProbes,
    /// The number of tables that loads have begun.
    loaded_tables: AtomicU64,
    point_read: ReadOptions,
    synced_write: WriteOptions,
    buffered_write: WriteOptions,
    unlogged_write: WriteOptions,
    _lock: File,
}

impl RocksEngine {
    /// Opens the database in the directory `path` and replays its WAL. Creates the directory if it
    /// is missing.
    ///
    /// # Errors
    /// * [`StorageError::Locked`] if the directory is already open.
    /// * [`StorageError::Corruption`] if synced data is damaged or missing.
    /// * [`StorageError::Torn`] if synced data may be damaged or missing.
    /// * [`StorageError::Format`] if the directory has an unsupported format.
    pub fn open(path: impl AsRef<Path>, options: &RocksOptions) -> Result<Self, StorageError> {
        let path = path.as_ref();
        let cache_bytes = options::to_usize(options.block_cache_bytes);
        let cache = Cache::new_lru_cache(cache_bytes);
        let (db, db_options, lock) = recovery::open(path, options, &cache)?;
        free_space::remove_old_hard_links(path);
        new_table::remove_unfinished(path)?;
        let mut point_read = ReadOptions::default();
        point_read.set_verify_checksums(true);
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let mut unlogged_write = WriteOptions::default();
        unlogged_write.disable_wal(true);
        let inner = SharedDb {
            // Opening flushed the contents of the WAL to SST files, so all writes are durable.
            synced_to: AtomicU64::new(db.latest_sequence_number()),
            db,
            db_options,
            path: path.to_path_buf(),
            poisoned: AtomicBool::new(false),
            compacts: options.compactions,
            damage: OnceLock::new(),
            cache,
            cache_bytes,
            space: SpaceBudget::new(path, options.reserve_bytes, free_space::AMPLIFICATION),
            manifest_copy: ManifestCopy::new(path),
            deleted_ranges: DeletedRanges::default(),
            slow_ranges: SlowRanges::default(),
            deletion_probes: DeletionProbes::default(),
            loaded_tables: AtomicU64::new(0),
            point_read,
            synced_write: synced,
            buffered_write: WriteOptions::default(),
            unlogged_write,
            _lock: lock,
        };
        let inner = Arc::new(inner);
        Ok(Self {
            _reclaimer: options
                .compactions
                .then(|| SpaceReclaimer::start(&inner))
                .transpose()?,
            inner,
        })
    }
}

impl SharedDb {
    fn check_poison(&self) -> Result<(), StorageError> {
        if self.poisoned.load(Ordering::Acquire) {
            Err(StorageError::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Converts a RocksDB error, and remembers it if it reports damage.
    fn record_error(&self, error: &rocksdb::Error) -> StorageError {
        let error = errors::from_rocksdb(error);
        if let StorageError::Corruption { detail } = &error {
            self.damage.get_or_init(|| detail.clone());
        }
        error
    }

    fn family_handle(&self, family: ColumnFamilyId) -> Result<&ColumnFamily, StorageError> {
        let name = options::family_name(family);
        self.db.cf_handle(name).ok_or_else(|| StorageError::Format {
            detail: format!("column family {name} is missing"),
        })
    }

    fn encode<'a>(
        &self,
        ops: impl Iterator<Item = &'a Op> + Clone,
    ) -> Result<WriteBatch, StorageError> {
        let [state, log] = [
            self.family_handle(ColumnFamilyId::State)?,
            self.family_handle(ColumnFamilyId::Log)?,
        ];
        let handle = |family| match family {
            ColumnFamilyId::State => state,
            ColumnFamilyId::Log => log,
        };
        let ops_bytes: usize = ops.clone().map(|op| op.size_bytes() + BATCH_OP_BYTES).sum();
        let mut encoded = WriteBatch::with_capacity_bytes(BATCH_HEADER_BYTES + ops_bytes);
        encoded.put_log_data(wal::sync_mark(self.synced_to.load(Ordering::Acquire)));
        for op in ops {
            match op {
                Op::Put { key, value } => {
                    encoded.put_cf(handle(ColumnFamilyId::for_key(key)), key, value);
                }
                Op::PutPartial { .. } => {
                    unreachable!("only an engine with value files returns partial records")
                }
                Op::Delete { key } => encoded.delete_cf(handle(ColumnFamilyId::for_key(key)), key),
                Op::DeleteRange { from, to } => {
                    for family in ColumnFamilyId::ALL {
                        if let Some((from, to)) = family.clip(from, to) {
                            encoded.delete_range_cf(handle(family), from, to);
                        }
                    }
                }
            }
        }
        Ok(encoded)
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.check_poison()?;
        match (batch.is_empty(), durability) {
            (true, Durability::Buffered) => Ok(()),
            (true, Durability::Synced) => self.run_synced(0, || self.db.flush_wal(true)),
            (false, _) => self.write_non_empty(batch, durability),
        }
    }

    fn write_non_empty(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.space.claim(batch, 0)?;
        let encoded = self.encode(batch.iter())?;
        match durability {
            Durability::Synced => self.run_synced(encoded.len(), || {
                self.db.write_opt(encoded, &self.synced_write)
            }),
            Durability::Buffered => {
                self.poison_on_error(self.db.write_opt(encoded, &self.buffered_write))
            }
        }?;

        self.record_deletions(batch.iter());
        Ok(())
    }

    /// Runs `sync`, which writes `writes` operations and fsyncs the WAL, and then advances
    /// `synced_to`.
    ///
    /// Other threads may write concurrently, so the new value is a lower bound: the sequence number
    /// before the call plus `writes` never exceeds the last synced write.
    fn run_synced(
        &self,
        writes: usize,
        sync: impl FnOnce() -> Result<(), rocksdb::Error>,
    ) -> Result<(), StorageError> {
        let before = self.db.latest_sequence_number();
        self.poison_on_error(sync())?;
        let writes = u64::try_from(writes).unwrap_or(0);
        self.synced_to.fetch_max(before + writes, Ordering::AcqRel);
        Ok(())
    }

    /// Writes the write buffers of both families to tables.
    fn flush(&self) -> Result<(), StorageError> {
        self.check_poison()?;
        let [state, log] = ColumnFamilyId::ALL.map(|family| self.family_handle(family));
        let families = [state?, log?];
        self.poison_on_error(self.db.flush_cfs_opt(&families, &FlushOptions::default()))?;
        self.copy_manifest()
    }

    /// Adds the edit of a flush or an ingestion to the manifest's copy. A failure poisons the engine, because
    /// the change is visible but not safe.
    fn copy_manifest(&self) -> Result<(), StorageError> {
        let copied = self.manifest_copy.update();
        copied.inspect_err(|_| self.poisoned.store(true, Ordering::Release))
    }

    /// Converts the result of a RocksDB write. A failure has an unknown outcome, so it poisons the
    /// engine: all later reads and writes fail.
    fn poison_on_error(&self, result: Result<(), rocksdb::Error>) -> Result<(), StorageError> {
        result.map_err(|error| {
            let error = self.record_error(&error);
            self.poisoned.store(true, Ordering::Release);
            error
        })
    }

    /// Returns the approximate size of `[from, to)` in the SST files, according to their indexes.
    fn table_bytes(&self, from: &[u8], to: &[u8]) -> Result<u64, StorageError> {
        let mut total = 0;
        for family in ColumnFamilyId::ALL {
            if let Some((from, to)) = family.clip(from, to) {
                let (handle, range) = (self.family_handle(family)?, rocksdb::Range::new(from, to));
                total += self
                    .db
                    .get_approximate_sizes_cf(handle, &[range])
                    .iter()
                    .sum::<u64>();
            }
        }
        Ok(total)
    }

    fn int_property(&self, family: ColumnFamilyId, name: &PropName) -> Result<u64, StorageError> {
        let value = self
            .db
            .property_int_value_cf(self.family_handle(family)?, name);
        Ok(value
            .map_err(|error| self.record_error(&error))?
            .unwrap_or(0))
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        let (mut compaction_debt_bytes, mut is_compaction_behind) = (0, false);
        for family in ColumnFamilyId::ALL {
            compaction_debt_bytes +=
                self.int_property(family, ESTIMATE_PENDING_COMPACTION_BYTES)?;
            is_compaction_behind |=
                self.int_property(family, &num_files_at_level(0))? >= options::L0_FILES_BEHIND;
        }

        Ok(EngineStats {
            cache_bytes: self.int_property(ColumnFamilyId::State, BLOCK_CACHE_USAGE)?,
            is_compaction_behind,
            compaction_debt_bytes,
            write_stall_us: self.db_options.get_ticker_count(Ticker::StallMicros),
            cache_hits: self.db_options.get_ticker_count(Ticker::BlockCacheHit),
            cache_misses: self.db_options.get_ticker_count(Ticker::BlockCacheMiss),
        })
    }

    /// Returns the total size of the files in the directory. Files that are deleted during the
    /// listing are not counted.
    fn size_bytes(&self) -> Result<u64, StorageError> {
        let mut total = 0;
        for entry in std::fs::read_dir(&self.path)
            .map_err(|error| errors::from_io("list", &self.path, &error))?
        {
            let entry = entry.map_err(|error| errors::from_io("list", &self.path, &error))?;
            match entry.metadata() {
                Ok(metadata) => total += metadata.len(),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(errors::from_io("stat", &entry.path(), &error)),
            }
        }
        Ok(total)
    }
}

impl std::fmt::Debug for SharedDb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksEngine")
            .field("path", &self.path)
            .field("poisoned", &self.poisoned)
            .finish()
    }
}

impl Read for RocksEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.inner.check_poison()?;
        let family = self.inner.family_handle(ColumnFamilyId::for_key(key))?;
        let value = self
            .inner
            .db
            .get_cf_opt(family, key, &self.inner.point_read);
        Ok(value
            .map_err(|error| self.inner.record_error(&error))?
            .map(Bytes::from))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        scan::scan_latest(&self.inner, (from, to), ScanDirection::Forward, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        scan::scan_latest(&self.inner, (from, to), ScanDirection::Backward, visit)
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.inner.write(batch, durability)
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        self.inner.check_poison()?;
        Ok(Box::new(view::RocksView::new(
            Arc::clone(&self.inner),
            true,
        )))
    }

    fn uncached_view(&self) -> Result<Box<dyn View>, StorageError> {
        self.inner.check_poison()?;
        Ok(Box::new(view::RocksView::new(
            Arc::clone(&self.inner),
            false,
        )))
    }

    fn clear_cache(&self) {
        let mut cache = self.inner.cache.clone();
        cache.set_capacity(0);
        cache.set_capacity(self.inner.cache_bytes);
    }

    fn verify_files(&self, _from: u32) -> Result<FileCheck, StorageError> {
        self.inner.check_poison()?;
        self.inner.manifest_copy.repair_both()?;

        // Otherwise, a crash soon after any later compaction would leave a manifest that lists deleted tables.
        if self.inner.manifest_copy.is_manifest_unlinked()? {
            self.inner.space.claim_bytes(0)?;
            self.inner.replace_manifest()?;
        }
        trial_open::check(&self.inner).map(|()| FileCheck::default())
    }

    fn table_damage(&self) -> Option<String> {
        self.inner.damage.get().cloned()
    }

    fn synced_to(&self) -> u64 {
        self.inner.synced_to.load(Ordering::Acquire)
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        self.inner.size_bytes()
    }

    fn stats(&self) -> Result<EngineStats, StorageError> {
        self.inner.stats()
    }

    fn estimate_bytes(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StorageError> {
        self.inner.check_poison()?;
        ranges
            .iter()
            .map(|(from, to)| self.inner.table_bytes(from, to))
            .collect()
    }

    fn set_reserve_usable(&self, is_usable: bool) {
        self.inner.space.set_reserve_usable(is_usable);
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.inner.check_poison().map(|()| Vec::new())
    }
}
