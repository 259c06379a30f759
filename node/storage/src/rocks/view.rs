//! Views (read-only snapshots) of the RocksDB engine. A RocksDB snapshot borrows its database, so a
//! view stores the snapshot together with a shared reference to the database.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{ReadOptions, SnapshotWithThreadMode};
use self_cell::self_cell;

use super::column_family::ColumnFamilyId;
use super::scan::{self, ScanDirection};
use super::{Db, SharedDb};
use crate::{Read, ScanCallback, StorageError, View};

type Snapshot<'a> = SnapshotWithThreadMode<'a, Db>;

self_cell!(
    /// A snapshot and the database that it borrows. The snapshot is always released first,
    /// regardless of the order in which the engine and its views are dropped.
    struct Pinned {
        owner: Arc<SharedDb>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// A snapshot of a [`super::RocksEngine`].
pub(super) struct RocksView {
    pinned: Pinned,
    /// Whether scans add the blocks that they read to the cache.
    fills_cache: bool,
}

impl RocksView {
    pub(super) fn new(inner: Arc<SharedDb>, fills_cache: bool) -> Self {
        Self {
            fills_cache,
            pinned: Pinned::new(inner, |inner| inner.db.snapshot()),
        }
    }
}

impl Read for RocksView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let inner = self.pinned.borrow_owner();
        inner.check_poison()?;
        let mut options = ReadOptions::default();
        options.set_verify_checksums(true);
        let value = self.pinned.borrow_dependent().get_cf_opt(
            inner.family_handle(ColumnFamilyId::for_key(key))?,
            key,
            options,
        );
        Ok(value
            .map_err(|error| inner.record_error(&error))?
            .map(Bytes::from))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        scan::scan_source(
            self.pinned.borrow_owner(),
            self.pinned.borrow_dependent(),
            (from, to),
            ScanDirection::Forward,
            self.fills_cache,
            visit,
        )
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        scan::scan_source(
            self.pinned.borrow_owner(),
            self.pinned.borrow_dependent(),
            (from, to),
            ScanDirection::Backward,
            self.fills_cache,
            visit,
        )
    }
}

impl View for RocksView {}
