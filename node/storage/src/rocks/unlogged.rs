//! RocksDB as the tables below a journal: writes bypass its WAL, and become durable with a flush.

use std::sync::Arc;

use rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES;

use super::RocksEngine;
use super::column_family::ColumnFamilyId;
use super::new_table::SstTable;
use crate::{Batch, NewTable, Op, StorageError, Tables};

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
        inner.record_deletions(ops.iter().copied());
        Ok(())
    }

    fn admit_flush(&self, more_bytes: u64) -> Result<(), StorageError> {
        let mut bytes = more_bytes;
        for family in ColumnFamilyId::ALL {
            bytes += self.inner.int_property(family, CUR_SIZE_ALL_MEM_TABLES)?;
        }
        self.inner.space.check_flush(bytes)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.inner.flush()
    }

    fn create_unlogged_table(
        self: Arc<Self>,
        key: &[u8],
    ) -> Result<Box<dyn NewTable>, StorageError> {
        Ok(Box::new(SstTable::create(&self.inner, key)?))
    }
}
