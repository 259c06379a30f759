//! The index of the fields and members that may have lost a value to a concurrent write. Unlike their
//! subkeys, its entries are in the order of their keys.

use bytes::Bytes;

use super::{
    RecordKind, ShardPrefix, begin_key, corruption_error, escaped, key_suffix, kind_range,
};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// `[FieldConflict][keyspace][shard][key, escaped][field]`. The record has no body.
pub struct FieldConflictKey;

impl FieldConflictKey {
    /// Returns the storage key of the entry for a field of `user_key`.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8], field: &[u8]) -> Vec<u8> {
        let length = user_key.len() + field.len() + 2;
        let mut store_key = begin_key(RecordKind::FieldConflict, shard_prefix, length);
        escaped::append(&mut store_key, user_key);
        store_key.extend_from_slice(field);
        store_key
    }

    /// Extracts the user key and the field from a storage key.
    pub fn decode(store_key: &[u8]) -> Result<(Vec<u8>, &[u8]), Error> {
        escaped::split(key_suffix(store_key)?)
            .ok_or_else(|| corruption_error(store_key, "the key of the map is not terminated"))
    }

    /// Returns the storage key range for the user keys in `[from, to)`. Without `to`, it extends to the end of the shard.
    pub fn range(shard_prefix: ShardPrefix, from: &[u8], to: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = to.map_or_else(
            || kind_range(RecordKind::FieldConflict, shard_prefix).1,
            |to| Self::encode(shard_prefix, to, &[]),
        );
        (Self::encode(shard_prefix, from, &[]), end)
    }

    /// Encodes an index entry.
    pub fn encode_record(header: RecordHeader) -> Bytes {
        Bytes::from(record::begin(FORMAT, header, 0))
    }
}
