//! The entries of secondary indexes.

use bytes::Bytes;
use meridian_storage::{KeyRange, prefix_end};

use super::{RecordKind, ShardPrefix, begin_key, corruption_error, key_suffix};
use crate::catalog::indexes::IndexId;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

const ID_BYTES: usize = size_of::<IndexId>();

/// Maps `[IndexEntry][keyspace][shard][index id u64 BE][position]` to an empty body.
pub struct IndexEntryKey;

impl IndexEntryKey {
    /// Returns the storage key of the entry at `position`.
    pub fn encode(shard_prefix: ShardPrefix, id: IndexId, position: &[u8]) -> Vec<u8> {
        let mut store_key = begin_key(
            RecordKind::IndexEntry,
            shard_prefix,
            ID_BYTES + position.len(),
        );
        store_key.extend_from_slice(&id.0.to_be_bytes());
        store_key.extend_from_slice(position);
        store_key
    }

    /// Extracts the position from a storage key.
    pub fn position(store_key: &[u8]) -> Result<&[u8], Error> {
        let position = key_suffix(store_key)?.get(ID_BYTES..);
        position.ok_or_else(|| corruption_error(store_key, "the key is truncated"))
    }

    /// Returns the range of all entries of an index.
    pub fn all(shard_prefix: ShardPrefix, id: IndexId) -> KeyRange {
        let from = Self::encode(shard_prefix, id, &[]);
        let to = prefix_end(&from);
        (from, to)
    }

    /// Encodes an entry, which has no body.
    pub fn encode_record(header: RecordHeader) -> Bytes {
        Bytes::from(record::begin(FORMAT, header, 0))
    }
}
