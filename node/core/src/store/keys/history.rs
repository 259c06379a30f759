//! The start of a shard's history for watchers, and the part of it that the shard has inherited in an alter.

use bytes::Bytes;
use meridian_storage::Read;
use serde::{Deserialize, Serialize};

use super::{
    RecordKind, ShardPrefix, begin_key, corruption_at, corruption_error, key_suffix, kind_range,
};
use crate::api::feed::{FeedCursor, HistoryEntry};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[History][keyspace][shard]` to a [`HistoryHead`].
pub struct HistoryHeadKey;

/// Maps `[History][keyspace][shard][end u64 BE]` to a page of inherited entries. `end` is the number of
/// entries up to the end of the page.
pub struct InheritedPageKey;

/// The start of a shard's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryHead {
    /// The time at which the change at `ShardMeta::changes_floor` was logged.
    pub floor_ms: u64,
    /// The history before that change, if the shard has inherited any.
    pub inherited: Option<Inheritance>,
}

/// The history that a shard has copied from its predecessor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    /// The predecessor's cursor before the first entry.
    pub from: FeedCursor,
    /// The predecessor's cursor after the last entry.
    pub through: FeedCursor,
    /// The number of entries.
    pub entries: u64,
    /// Their size.
    pub bytes: u64,
    /// Whether they reach the shard's own history.
    pub is_complete: bool,
}

impl HistoryHeadKey {
    /// Returns the storage key.
    pub fn encode(shard_prefix: ShardPrefix) -> Vec<u8> {
        begin_key(RecordKind::History, shard_prefix, 0)
    }

    /// Encodes the record.
    pub fn encode_record(header: RecordHeader, head: &HistoryHead) -> Bytes {
        record::encode(FORMAT, header, head, 32)
    }

    /// Decodes the record.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, HistoryHead), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }

    /// Reads the record, which exists once the shard has discarded a change at feature level `CHANGE_FEED`.
    pub fn load(read: &dyn Read, shard_prefix: ShardPrefix) -> Result<Option<HistoryHead>, Error> {
        let store_key = Self::encode(shard_prefix);
        let decode = |record: Bytes| Ok(Self::decode_record(&store_key, &record)?.1);
        read.get(&store_key)?.map(decode).transpose()
    }
}

impl InheritedPageKey {
    /// Returns the storage key of the page that ends after `end` entries.
    pub fn encode(shard_prefix: ShardPrefix, end: u64) -> Vec<u8> {
        let mut key = begin_key(RecordKind::History, shard_prefix, 8);
        key.extend_from_slice(&end.to_be_bytes());
        key
    }

    /// Extracts the number of entries up to the end of the page.
    pub fn end(store_key: &[u8]) -> Result<u64, Error> {
        let end = key_suffix(store_key)?.try_into().map(u64::from_be_bytes);
        end.map_err(|_length| corruption_error(store_key, "the key must end in an 8-byte number"))
    }

    /// Returns the key range of the pages that have any entry after the first `passed`.
    pub fn range(shard_prefix: ShardPrefix, passed: u64) -> (Vec<u8>, Vec<u8>) {
        let (_, to) = kind_range(RecordKind::History, shard_prefix);
        (Self::encode(shard_prefix, passed.saturating_add(1)), to)
    }

    /// Encodes the record.
    pub fn encode_record(header: RecordHeader, entries: &[HistoryEntry]) -> Bytes {
        let bytes = entries.iter().map(|entry| entry.change.size_bytes()).sum();
        record::encode(FORMAT, header, &entries, bytes)
    }

    /// Decodes the record.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, Vec<HistoryEntry>), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }
}
