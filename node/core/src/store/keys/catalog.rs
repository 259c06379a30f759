//! The storage key of the catalog, which the control Raft group stores in one record.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::store::record::{LeveledRecord, RecordHeader};

/// Maps `[Catalog][0][0]` to the [`Catalog`].
pub struct CatalogKey;

impl CatalogKey {
    /// Returns the storage key of the catalog.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::Catalog, ShardPrefix::NODE, 0)
    }

    /// Encodes the catalog in the record format of its feature level.
    pub fn encode_record(header: RecordHeader, catalog: &Catalog) -> Bytes {
        catalog.to_record(header)
    }

    /// Decodes a catalog record in any supported format.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, Catalog), Error> {
        let (header, catalog) = Catalog::from_record(record).map_err(corruption_at(store_key))?;
        catalog.level.check_supported()?;
        Ok((header, catalog))
    }
}
