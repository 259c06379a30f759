//! RocksDB as the tables below a journal: writes bypass its WAL, and become durable with a flush.

use rocksdb::FlushOptions;

use super::RocksEngine;
use super::column_family::ColumnFamilyId;
use crate::{Batch, Op, StorageError, Tables};

impl Tables for RocksEngine {
    fn admit(&self, batch: &Batch, padding_bytes: u64) -> Result<(), StorageError> {
        self.inner.check_poison()?;
        self.inner.space.claim(batch, padding_bytes)
    }

    fn insert(&self, ops: &[&Op]) -> Result<(), StorageError> {
        let inner = &self.inner;
        inner.check_poison()?;
        let encoded = inner.encode(ops.iter().copied())?;
        inner.poison_on_error(inner.db.write_opt(encoded, &inner.unlogged_write))?;
        inner.record_deleted_ranges(ops.iter().copied());
        Ok(())
    }

    fn flush(&self) -> Result<(), StorageError> {
        let inner = &self.inner;
        inner.check_poison()?;
        let [state, log] = ColumnFamilyId::ALL.map(|family| inner.family_handle(family));
        let families = [state?, log?];
        inner.poison_on_error(inner.db.flush_cfs_opt(&families, &FlushOptions::default()))
    }
}
