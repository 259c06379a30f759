//! The deletion log: the keys whose records were removed, in the order of removal. An incremental
//! backup reads it to find the keys that were deleted since the previous backup.

use bytes::Bytes;

use super::{
    RecordKind, ShardPrefix, begin_key, corruption_at, corruption_error, key_suffix, kind_range,
};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[DeletionLog][keyspace][shard][log index u64 BE][key]` to the total bytes of keys that the
/// shard has ever logged, including this key.
pub struct DeletionLogKey;

impl DeletionLogKey {
    /// Extracts the log index of the removal from a storage key.
    pub fn index(store_key: &[u8]) -> Result<u64, Error> {
        let index = key_suffix(store_key)?.first_chunk().copied();
        let index = index.map(u64::from_be_bytes);
        index.ok_or_else(|| corruption_error(store_key, "the key is truncated"))
    }

    /// Returns the storage key for `user_key`, which was removed at log index `index`.
    pub fn encode(shard_prefix: ShardPrefix, index: u64, user_key: &[u8]) -> Vec<u8> {
        let mut key = begin_key(RecordKind::DeletionLog, shard_prefix, 8 + user_key.len());
        key.extend_from_slice(&index.to_be_bytes());
        key.extend_from_slice(user_key);
        key
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)?.get(8..).ok_or_else(|| {
            corruption_error(
                store_key,
                "the record's storage key is too short to contain a Raft log index",
            )
        })
    }

    /// Returns the suffix of a storage key, which serves as the cursor at which a page starts.
    pub fn cursor(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)
    }

    /// Returns the key range of the keys that were removed after log index `since`.
    pub fn range_after(shard_prefix: ShardPrefix, since: u64) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = kind_range(RecordKind::DeletionLog, shard_prefix);
        (Self::encode(shard_prefix, since.saturating_add(1), &[]), to)
    }

    /// Returns the key range from `cursor` to the end of the deletion log.
    pub fn range_from(shard_prefix: ShardPrefix, cursor: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = kind_range(RecordKind::DeletionLog, shard_prefix);
        (
            super::build_key(RecordKind::DeletionLog, shard_prefix, cursor),
            to,
        )
    }

    /// Returns the key range of the keys that were removed at or before log index `through`.
    pub fn range_through(shard_prefix: ShardPrefix, through: u64) -> (Vec<u8>, Vec<u8>) {
        let (from, _) = kind_range(RecordKind::DeletionLog, shard_prefix);
        (
            from,
            Self::encode(shard_prefix, through.saturating_add(1), &[]),
        )
    }

    /// Encodes an entry of the deletion log.
    pub fn encode_record(header: RecordHeader, logged_bytes: u64) -> Bytes {
        record::encode(FORMAT, header, &logged_bytes, 10)
    }

    /// Decodes an entry and returns the total bytes of keys logged up to and including it.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<u64, Error> {
        let (_, logged_bytes) = record::decode(record, FORMAT).map_err(corruption_at(store_key))?;
        Ok(logged_bytes)
    }
}
