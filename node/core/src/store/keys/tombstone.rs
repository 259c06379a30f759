//! The index of tombstones in keys that have only tombstones, ordered by dot. Garbage collection
//! scans it, oldest first, for tombstones that can be dropped.

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation};

use super::{RecordKind, ShardPrefix, begin_key, corruption_at, corruption_error, key_suffix};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[Tombstone][keyspace][shard][incarnation u64 BE][counter u64 BE]` to the user key.
pub struct TombstoneKey;

impl TombstoneKey {
    /// Returns the storage key of the index entry for the tombstone with the write id `dot`.
    pub fn encode(shard_prefix: ShardPrefix, dot: Dot) -> Vec<u8> {
        dot_key(RecordKind::Tombstone, shard_prefix, dot)
    }

    /// Extracts the tombstone's dot from a storage key.
    pub fn dot(store_key: &[u8]) -> Result<Dot, Error> {
        decode_dot(store_key)
    }

    /// Returns the key range of the tombstones that a group numbered up to `through` under its id
    /// `incarnation`.
    pub fn range_through(
        shard_prefix: ShardPrefix,
        incarnation: Incarnation,
        through: u64,
    ) -> (Vec<u8>, Vec<u8>) {
        dot_range(
            RecordKind::Tombstone,
            shard_prefix,
            incarnation,
            (0, through),
        )
    }

    /// Encodes an index entry, whose body is `user_key`.
    pub fn encode_record(header: RecordHeader, user_key: &[u8]) -> Bytes {
        let mut record = record::begin(FORMAT, header, user_key.len());
        record.extend_from_slice(user_key);
        Bytes::from(record)
    }

    /// Returns the log index at which an index entry was stored.
    pub fn stored_index(store_key: &[u8], record: &[u8]) -> Result<u64, Error> {
        let (header, _) = record::parse_frame(record, FORMAT).map_err(corruption_at(store_key))?;
        Ok(header.index)
    }

    /// Decodes an index entry and returns the user key that has the tombstone.
    pub fn decode_record<'r>(store_key: &[u8], record: &'r [u8]) -> Result<&'r [u8], Error> {
        record::parse_frame(record, FORMAT)
            .map(|(_, user_key)| user_key)
            .map_err(corruption_at(store_key))
    }
}

/// Builds a storage key whose suffix is a dot.
pub(super) fn dot_key(kind: RecordKind, shard_prefix: ShardPrefix, dot: Dot) -> Vec<u8> {
    let mut key = begin_key(kind, shard_prefix, 16);
    key.extend_from_slice(&dot.incarnation.raw().to_be_bytes());
    key.extend_from_slice(&dot.counter.to_be_bytes());
    key
}

/// Extracts the dot that is the suffix of a storage key.
pub(super) fn decode_dot(store_key: &[u8]) -> Result<Dot, Error> {
    let raw = u128::from_be_bytes(id_suffix(store_key)?);
    let [incarnation, counter] =
        [raw >> 64, raw & u128::from(u64::MAX)].map(|half| u64::try_from(half).unwrap_or(0));
    Ok(Dot::new(Incarnation::from_raw(incarnation), counter))
}

/// Returns the suffix of a storage key. Fails unless it is exactly 16 bytes long.
pub(super) fn id_suffix(store_key: &[u8]) -> Result<[u8; 16], Error> {
    key_suffix(store_key)?.try_into().map_err(|_length| {
        corruption_error(
            store_key,
            "the record's storage key has the wrong length: it must end in a 16-byte id",
        )
    })
}

/// Returns the key range of the writes that a group numbered `first` to `last`, inclusive, under
/// its id `incarnation`.
pub(super) fn dot_range(
    kind: RecordKind,
    shard_prefix: ShardPrefix,
    incarnation: Incarnation,
    (first, last): (u64, u64),
) -> (Vec<u8>, Vec<u8>) {
    let from = dot_key(kind, shard_prefix, Dot::new(incarnation, first));
    let to = super::successor(&dot_key(kind, shard_prefix, Dot::new(incarnation, last)));
    (from, to)
}
