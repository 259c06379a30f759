//! The table of a load above a value log. It takes only records without large values, because garbage
//! collection would not find the pointers in a table that is not ingested yet.

use bytes::Bytes;

use super::ValueLogOptions;
use crate::{NewTable, StorageError};

pub(super) struct InlineTable {
    table: Box<dyn NewTable>,
    options: ValueLogOptions,
}

impl InlineTable {
    pub(super) const fn new(table: Box<dyn NewTable>, options: ValueLogOptions) -> Self {
        Self { table, options }
    }
}

impl NewTable for InlineTable {
    fn put(&mut self, key: &[u8], record: &[u8]) -> Result<bool, StorageError> {
        let (bytes_min, mut has_large_value) = (self.options.value_bytes_min, false);
        if record.len() >= bytes_min {
            let record = Bytes::copy_from_slice(record);
            (self.options.locate)(key, &record, bytes_min, &mut |_| has_large_value = true);
        }

        Ok(!has_large_value && self.table.put(key, record)?)
    }

    fn finish(&mut self) -> Result<(), StorageError> {
        self.table.finish()
    }

    fn ingest(&mut self, may_stall: bool) -> Result<bool, StorageError> {
        self.table.ingest(may_stall)
    }

    fn make_room(&mut self) -> Result<(), StorageError> {
        self.table.make_room()
    }
}
