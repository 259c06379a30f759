//! The index of keys with expiring versions, ordered by expiry time. The leader scans it to find
//! the versions that are due.

use bytes::Bytes;

use super::{RecordKind, ShardPrefix, begin_key, corruption_error, key_suffix};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[Expiry][keyspace][shard][milliseconds u64 BE][key]` to an empty body. The record exists
/// while the key has a live version that expires at that time.
pub struct ExpiryKey;

impl ExpiryKey {
    /// Returns the storage key of the index entry for `user_key` at `expires_at_ms`.
    pub fn encode(shard_prefix: ShardPrefix, expires_at_ms: u64, user_key: &[u8]) -> Vec<u8> {
        let mut store_key = begin_key(
            RecordKind::Expiry,
            shard_prefix,
            user_key.len().saturating_add(8),
        );
        store_key.extend_from_slice(&expires_at_ms.to_be_bytes());
        store_key.extend_from_slice(user_key);
        store_key
    }

    /// Extracts the expiry time and the user key from a storage key.
    pub fn decode(store_key: &[u8]) -> Result<(u64, &[u8]), Error> {
        key_suffix(store_key)?
            .split_first_chunk()
            .map(|(expires_at_ms, user_key)| (u64::from_be_bytes(*expires_at_ms), user_key))
            .ok_or_else(|| corruption_error(store_key, "the key is truncated"))
    }

    /// Returns the key range of all entries that expire at or before `now_ms`.
    pub fn due_range(shard_prefix: ShardPrefix, now_ms: u64) -> (Vec<u8>, Vec<u8>) {
        let from = Self::encode(shard_prefix, 0, &[]);
        let to = Self::encode(shard_prefix, now_ms.saturating_add(1), &[]);
        (from, to)
    }

    /// Encodes an index entry, which has no body.
    pub fn encode_record(header: RecordHeader) -> Bytes {
        Bytes::from(record::begin(FORMAT, header, 0))
    }
}
