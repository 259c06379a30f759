//! The reason why this node may never serve from this store again: the store was replaced, or the
//! node was removed from the cluster. It is persisted so that a node that restarts with the store
//! knows it even if no peer is reachable.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::api::store_validity::StoreRejection;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[StoreRejection][0][0]` to a [`StoreRejection`], the reason why this store is permanently
/// invalid.
pub struct StoreRejectionKey;

impl StoreRejectionKey {
    /// Returns the storage key of the reason why this store is permanently invalid.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::StoreRejection, ShardPrefix::NODE, 0)
    }

    /// Encodes the reason why this store is permanently invalid.
    pub fn encode_record(rejection: StoreRejection) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), &rejection, 1)
    }

    /// Decodes the reason why this store is permanently invalid.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<StoreRejection, Error> {
        record::decode(record, FORMAT)
            .map(|(_, rejection)| rejection)
            .map_err(corruption_at(store_key))
    }
}
