//! The storage keys of the transaction log: for each incarnation, a head and a ring of writes.

use bytes::Bytes;
use meridian_causal::Incarnation;

use super::{RecordKind, ShardPrefix, build_key, corruption_at};
use crate::api::transaction_log::{LogHead, LoggedWrite};
use crate::error::Error;
use crate::limits::TRANSACTION_LOG_WRITES;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

const _: () = assert!(
    TRANSACTION_LOG_WRITES == 16_384,
    "the size of the ring is part of the stored format"
);

/// Maps `[TransactionLog][keyspace][shard][incarnation u64 BE]` to a [`LogHead`].
pub struct LogHeadKey;

impl LogHeadKey {
    /// Returns the storage key of the head of the log of `incarnation`.
    pub fn encode(shard_prefix: ShardPrefix, incarnation: Incarnation) -> Vec<u8> {
        build_key(
            RecordKind::TransactionLog,
            shard_prefix,
            &incarnation.raw().to_be_bytes(),
        )
    }

    /// Encodes a head.
    pub fn encode_record(header: RecordHeader, head: &LogHead) -> Bytes {
        record::encode(FORMAT, header, head, 24)
    }

    /// Decodes a head.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, LogHead), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }
}

/// Maps `[TransactionLog][keyspace][shard][incarnation u64 BE][slot u64 BE]` to a [`LoggedWrite`].
pub struct LoggedWriteKey;

impl LoggedWriteKey {
    /// Returns the storage key of the slot for `position` in the log of `incarnation`.
    pub fn encode(shard_prefix: ShardPrefix, incarnation: Incarnation, position: u64) -> Vec<u8> {
        let suffix = [incarnation.raw(), position % TRANSACTION_LOG_WRITES].map(u64::to_be_bytes);
        build_key(
            RecordKind::TransactionLog,
            shard_prefix,
            suffix.as_flattened(),
        )
    }

    /// Extracts the incarnation and the slot from a storage key. Returns `None` for the key of a head.
    pub fn slot(store_key: &[u8]) -> Option<(Incarnation, u64)> {
        let (writer, slot) = super::key_suffix(store_key).ok()?.split_first_chunk()?;
        let writer = Incarnation::from_raw(u64::from_be_bytes(*writer));
        Some((writer, u64::from_be_bytes(slot.try_into().ok()?)))
    }

    /// Encodes a write.
    pub fn encode_record(header: RecordHeader, write: &LoggedWrite) -> Bytes {
        record::encode(FORMAT, header, write, write.size_bytes())
    }

    /// Decodes a write.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, LoggedWrite), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }
}
