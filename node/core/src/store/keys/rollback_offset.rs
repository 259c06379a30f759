//! The offset that a store adds to its write sequence number after it was rolled back to an old
//! copy. Nodes report that number to each other to detect rollbacks, and the offset keeps the store
//! from reporting a number that it had before the rollback.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[StoreOffset][0][0]` to the offset that a rolled-back store adds to its write sequence
/// number.
pub struct StoreOffsetKey;

impl StoreOffsetKey {
    /// Returns the storage key of the offset that a rolled-back store adds to its write sequence
    /// number.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::StoreOffset, ShardPrefix::NODE, 0)
    }

    /// Encodes the offset that a rolled-back store adds to its write sequence number.
    pub fn encode_record(offset: u64) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), &offset, 8)
    }

    /// Decodes the offset that a rolled-back store adds to its write sequence number.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<u64, Error> {
        record::decode(record, FORMAT)
            .map(|(_, offset)| offset)
            .map_err(corruption_at(store_key))
    }
}
