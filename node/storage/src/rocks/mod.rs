//! The engine on a real disk: RocksDB with two column families and one write-ahead log.
//!
//! What this is not: RocksDB's transactions, merge operators and compaction filters are not used; what is stored is
//! decided above, and a replica's bytes depend on nothing but its log.
//!
//! Invariants:
//! * Every batch goes through the one write-ahead log, so it is atomic across the families and batches are lost only
//!   from the end (`recovery.rs` says how that is kept at a restart).
//! * After a write with unknown outcome, nothing is read or written (`poisoned`): RocksDB may show what its log does not
//!   hold. A write is refused with `DiskFull` before anything happens, while there is still room for what RocksDB does
//!   in the background (`space.rs`); running out of space inside RocksDB poisons.
//! * The folder has one owner, until the engine and every view of it are dropped.

mod background;
mod errors;
mod family;
mod log;
mod options;
mod reclaim;
mod recovery;
mod scan;
mod space;
mod store;
mod values;
mod view;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use rocksdb::{
    ColumnFamily, DBWithThreadMode, ReadOptions, SingleThreaded, WriteBatch, WriteOptions,
};

use crate::{Batch, DamagedRecord, Durability, Engine, Op, Read, StorageError, View, Visitor};
use family::Family;
use reclaim::Reclaim;
use scan::Direction;
use space::Space;

pub use options::RocksOptions;
pub use store::DiskEngine;

/// What stands before a batch, and beside the key and value of each change: so that the batch is not copied as it grows.
const BATCH_HEAD_BYTES: usize = 12 + log::MARKED_BYTES;
const BATCH_OP_BYTES: usize = 12;

/// Column families are fixed at opening, so no lock is needed to find them.
type Db = DBWithThreadMode<SingleThreaded>;

/// An [`Engine`] on RocksDB.
#[derive(Debug)]
pub struct RocksEngine {
    _reclaim: Reclaim,
    inner: Arc<Inner>,
}

/// What the engine shares with its views. Fields drop in order: the database before the lock.
struct Inner {
    db: Db,
    path: PathBuf,
    poisoned: AtomicBool,
    /// Number of a write up to which all are on the disk. Each batch says so in the log.
    synced_to: AtomicU64,
    space: Space,
    point_read: ReadOptions,
    synced: WriteOptions,
    buffered: WriteOptions,
    _lock: File,
}

impl RocksEngine {
    /// Opens the folder `path`, creating it when it is missing, and replays its log.
    ///
    /// # Errors
    /// [`StorageError::Locked`] when it is open elsewhere; [`StorageError::Corruption`] when synced bytes are damaged or
    /// missing; [`StorageError::Torn`] when they may be; [`StorageError::Format`] when it is not ours to read.
    pub fn open(path: impl AsRef<Path>, options: &RocksOptions) -> Result<Self, StorageError> {
        let path = path.as_ref();
        let (db, lock) = recovery::open(path, options)?;
        space::drop_second_names(path);
        let mut point_read = ReadOptions::default();
        point_read.set_verify_checksums(true);
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        let inner = Inner {
            // What the log held was written to tables.
            synced_to: AtomicU64::new(db.latest_sequence_number()),
            db,
            path: path.to_path_buf(),
            poisoned: AtomicBool::new(false),
            space: Space::new(path, options.reserve_bytes, space::AMPLIFICATION),
            point_read,
            synced,
            buffered: WriteOptions::default(),
            _lock: lock,
        };
        let inner = Arc::new(inner);
        Ok(Self {
            _reclaim: Reclaim::start(&inner)?,
            inner,
        })
    }
}

impl Inner {
    fn check_poison(&self) -> Result<(), StorageError> {
        if self.poisoned.load(Ordering::Acquire) {
            Err(StorageError::Poisoned)
        } else {
            Ok(())
        }
    }

    fn family(&self, family: Family) -> Result<&ColumnFamily, StorageError> {
        let name = options::family_name(family);
        self.db.cf_handle(name).ok_or_else(|| StorageError::Format {
            detail: format!("column family {name} is missing"),
        })
    }

    fn encode(&self, batch: &Batch) -> Result<WriteBatch, StorageError> {
        let [state, log] = [self.family(Family::State)?, self.family(Family::Log)?];
        let handle = |family| match family {
            Family::State => state,
            Family::Log => log,
        };
        let encoded_bytes = BATCH_HEAD_BYTES + batch.size_bytes() + BATCH_OP_BYTES * batch.len();
        let mut encoded = WriteBatch::with_capacity_bytes(encoded_bytes);
        encoded.put_log_data(log::mark(self.synced_to.load(Ordering::Acquire)));
        for op in batch {
            match op {
                Op::Put { key, value } => encoded.put_cf(handle(Family::of(key)), key, value),
                Op::PutPartial { .. } => {
                    unreachable!("only an engine with value files returns partial records")
                }
                Op::Delete { key } => encoded.delete_cf(handle(Family::of(key)), key),
                Op::DeleteRange { from, to } => {
                    for family in Family::ALL {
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
            (true, Durability::Synced) => self.syncing(0, || self.db.flush_wal(true)),
            (false, _) => self.write_some(batch, durability),
        }
    }

    fn write_some(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.space.claim(batch)?;
        let encoded = self.encode(batch)?;
        match durability {
            Durability::Synced => {
                self.syncing(encoded.len(), || self.db.write_opt(encoded, &self.synced))
            }
            Durability::Buffered => self.outcome(self.db.write_opt(encoded, &self.buffered)),
        }
    }

    /// Syncs, and notes up to which write. Others may write meanwhile: what was there before and as many as are written here are
    /// no more than what is synced.
    fn syncing(
        &self,
        writes: usize,
        sync: impl FnOnce() -> Result<(), rocksdb::Error>,
    ) -> Result<(), StorageError> {
        let before = self.db.latest_sequence_number();
        self.outcome(sync())?;
        let writes = u64::try_from(writes).unwrap_or(0);
        self.synced_to.fetch_max(before + writes, Ordering::AcqRel);
        Ok(())
    }

    /// Whatever RocksDB fails in writing has an unknown outcome.
    fn outcome(&self, result: Result<(), rocksdb::Error>) -> Result<(), StorageError> {
        result.map_err(|error| {
            self.poisoned.store(true, Ordering::Release);
            errors::from_rocksdb(&error)
        })
    }

    /// Bytes of all files in the folder; files that go away meanwhile do not count.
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

impl std::fmt::Debug for Inner {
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
        let family = self.inner.family(Family::of(key))?;
        let value = self
            .inner
            .db
            .get_cf_opt(family, key, &self.inner.point_read);
        Ok(value
            .map_err(|error| errors::from_rocksdb(&error))?
            .map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        scan::newest(&self.inner, (from, to), Direction::Up, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        scan::newest(&self.inner, (from, to), Direction::Down, visit)
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        self.inner.write(batch, durability)
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        self.inner.check_poison()?;
        Ok(Box::new(view::RocksView::take(Arc::clone(&self.inner))))
    }

    fn synced_to(&self) -> u64 {
        self.inner.synced_to.load(Ordering::Acquire)
    }

    fn size_bytes(&self) -> Result<u64, StorageError> {
        self.inner.size_bytes()
    }

    fn damaged_records(&self) -> Result<Vec<DamagedRecord>, StorageError> {
        self.inner.check_poison().map(|()| Vec::new())
    }
}
