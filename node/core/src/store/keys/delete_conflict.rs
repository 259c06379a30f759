//! The index of keys and subkeys that have both a tombstone and a live sibling.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, build_key, key_suffix, kind_range};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// `[DeleteConflict][keyspace][shard][key]`. The record has no body.
pub struct DeleteConflictKey;

impl DeleteConflictKey {
    /// Returns the storage key of the index entry for `user_key`.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8]) -> Vec<u8> {
        build_key(RecordKind::DeleteConflict, shard_prefix, user_key)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)
    }

    /// Returns the storage key range from the user key `from` to the end of the shard.
    pub fn range(shard_prefix: ShardPrefix, from: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (_, end) = kind_range(RecordKind::DeleteConflict, shard_prefix);
        (Self::encode(shard_prefix, from), end)
    }

    /// Encodes an index entry.
    pub fn encode_record(header: RecordHeader) -> Bytes {
        Bytes::from(record::begin(FORMAT, header, 0))
    }
}
