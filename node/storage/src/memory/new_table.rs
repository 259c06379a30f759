//! The table of a load in the in-memory engine, which becomes one synced batch.

use std::sync::Arc;

use super::MemoryEngine;
use crate::{Batch, Durability, Engine, NewTable, Op, StorageError};

pub(super) struct MemoryTable {
    engine: Arc<MemoryEngine>,
    records: Batch,
}

impl MemoryTable {
    pub(super) fn new(engine: Arc<MemoryEngine>) -> Self {
        let records = Batch::new();
        Self { engine, records }
    }
}

impl NewTable for MemoryTable {
    fn put(&mut self, key: &[u8], record: &[u8]) -> Result<bool, StorageError> {
        if let Some(Op::Put { key: last, .. }) = self.records.iter().next_back()
            && last[..] >= *key
        {
            let detail = "the keys of a table must ascend".to_owned();
            return Err(StorageError::Io { detail });
        }

        self.records.put(key.to_vec(), record.to_vec());
        Ok(true)
    }

    fn finish(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn ingest(&mut self, _may_stall: bool) -> Result<bool, StorageError> {
        self.engine.write(&self.records, Durability::Synced)?;
        Ok(true)
    }
}
