//! The index of keys in conflict, which lets a listing of conflicts skip all other keys. It also
//! records when each version became an LWW loser.

use bytes::Bytes;
use meridian_causal::Dot;
use meridian_storage::prefix_end;

use super::{RecordKind, ShardPrefix, begin_key, build_key, corruption_at, key_suffix};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

/// The record format whose body lists the siblings that lost under last-writer-wins, with the time
/// at which each lost.
const FORMAT: u8 = 2;

/// The record format without a body. It is used for a key with no sibling that lost under
/// last-writer-wins, and for all keys below feature level 10.
const FORMAT_EMPTY: u8 = 1;

/// The siblings of a key that last-writer-wins hides from reads, in ascending order of their write
/// ids. Each has the time at which it lost, in milliseconds since 1970.
pub type LwwLosers = Vec<(Dot, u64)>;

/// Maps `[Conflict][keyspace][shard][key]` to [`LwwLosers`]. The record exists while the key is in
/// conflict.
pub struct ConflictKey;

impl ConflictKey {
    /// Returns the storage key of the index entry for `user_key`.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8]) -> Vec<u8> {
        build_key(RecordKind::Conflict, shard_prefix, user_key)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)
    }

    /// Returns the storage key range for the user keys in `[from, to)`. Without `to`, the range
    /// extends to the end of the shard.
    pub fn range(shard_prefix: ShardPrefix, from: &[u8], to: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = match to {
            Some(to) => build_key(RecordKind::Conflict, shard_prefix, to),
            None => prefix_end(&begin_key(RecordKind::Conflict, shard_prefix, 0)),
        };
        (build_key(RecordKind::Conflict, shard_prefix, from), end)
    }

    /// Encodes a key's entry in the conflict index. `losers` are its siblings that lost under
    /// last-writer-wins.
    pub fn encode_record(header: RecordHeader, losers: &LwwLosers) -> Bytes {
        if losers.is_empty() {
            return Bytes::from(record::begin(FORMAT_EMPTY, header, 0));
        }
        record::encode(FORMAT, header, losers, 32)
    }

    /// Decodes a key's entry in the conflict index, and returns its siblings that lost under
    /// last-writer-wins.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<LwwLosers, Error> {
        if record.first() == Some(&FORMAT_EMPTY) {
            record::parse_frame(record, FORMAT_EMPTY).map_err(corruption_at(store_key))?;
            return Ok(LwwLosers::new());
        }
        let (_, losers) = record::decode(record, FORMAT).map_err(corruption_at(store_key))?;
        Ok(losers)
    }
}
