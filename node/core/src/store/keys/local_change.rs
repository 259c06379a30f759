//! The log of the changes that a shard makes without a client write, such as expiries, indexed by
//! sequence number. They are not in the outbox, so a watch reads both this log and the outbox.

use bytes::Bytes;
use meridian_causal::Dot;
use serde::{Deserialize, Serialize};

use super::{RecordKind, ShardPrefix, begin_key, corruption_at, corruption_error, key_suffix};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[Change][keyspace][shard][change u64 BE]` to a [`LocalChange`].
pub struct LocalChangeKey;

/// A version that this shard turned into a tombstone without a client write, for example on expiry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalChange {
    /// The user key of the version.
    pub key: Bytes,
    /// The dot of the tombstone that now represents the version.
    pub dot: Dot,
}

impl LocalChangeKey {
    /// Returns the storage key of the change with sequence number `change`.
    pub fn encode(shard_prefix: ShardPrefix, change: u64) -> Vec<u8> {
        let mut key = begin_key(RecordKind::Change, shard_prefix, 8);
        key.extend_from_slice(&change.to_be_bytes());
        key
    }

    /// Extracts the sequence number from a storage key.
    pub fn number(store_key: &[u8]) -> Result<u64, Error> {
        key_suffix(store_key)?
            .try_into()
            .map(u64::from_be_bytes)
            .map_err(|_length| corruption_error(store_key, "the record's storage key has the wrong length: it must end in an 8-byte change \
             number"))
    }

    /// Returns the key range of the changes from `first` to `last`, inclusive.
    pub fn range(shard_prefix: ShardPrefix, first: u64, last: u64) -> (Vec<u8>, Vec<u8>) {
        let to = super::successor(&Self::encode(shard_prefix, last));
        (Self::encode(shard_prefix, first), to)
    }

    /// Encodes the record of a change that the shard made without a client write.
    pub fn encode_record(header: RecordHeader, change: &LocalChange) -> Bytes {
        record::encode(FORMAT, header, change, 32 + change.key.len())
    }

    /// Decodes the record of a change that the shard made without a client write.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, LocalChange), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }
}
