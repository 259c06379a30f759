//! The storage keys of intents: the records of a shard's prepared parts of multi-shard
//! transactions. The log entry that prepares a part writes its record, and the entry that commits
//! or aborts the part deletes it.

use bytes::Bytes;

use super::tombstone::id_suffix;
use super::{RecordKind, ShardPrefix, build_key, corruption_at, kind_range};
use crate::api::transaction::TransactionId;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};
use crate::store::txn_records::TransactionIntent;

const FORMAT: u8 = 1;
const FORMAT_WITH_OTHERWISE_PARTS: u8 = 2;

/// Maps `[Intent][keyspace][shard][transaction u128 BE]` to a [`TransactionIntent`].
pub struct IntentKey;

impl IntentKey {
    /// Returns the storage key of the shard's prepared part of transaction `id`.
    pub fn encode(shard_prefix: ShardPrefix, id: TransactionId) -> Vec<u8> {
        build_key(RecordKind::Intent, shard_prefix, &id.0.to_be_bytes())
    }

    /// Returns the key range of all prepared transactions of a shard.
    pub fn all(shard_prefix: ShardPrefix) -> (Vec<u8>, Vec<u8>) {
        kind_range(RecordKind::Intent, shard_prefix)
    }

    /// Extracts the transaction id from a storage key.
    pub fn id(store_key: &[u8]) -> Result<TransactionId, Error> {
        id_suffix(store_key).map(|id| TransactionId(u128::from_be_bytes(id)))
    }

    /// Encodes the record of a shard's prepared part of a transaction.
    pub fn encode_record(header: RecordHeader, intent: &TransactionIntent) -> Bytes {
        let bytes = intent.encoded_bytes();
        match intent.otherwise_parts {
            Some(parts) => {
                record::encode(FORMAT_WITH_OTHERWISE_PARTS, header, &(intent, parts), bytes)
            }
            None => record::encode(FORMAT, header, intent, bytes),
        }
    }

    /// Decodes the record of a shard's prepared part of a transaction.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, TransactionIntent), Error> {
        if record.first() != Some(&FORMAT_WITH_OTHERWISE_PARTS) {
            return record::decode(record, FORMAT).map_err(corruption_at(store_key));
        }

        let (header, (mut intent, parts)): (_, (TransactionIntent, u16)) =
            record::decode(record, FORMAT_WITH_OTHERWISE_PARTS)
                .map_err(corruption_at(store_key))?;
        intent.otherwise_parts = Some(parts);
        Ok((header, intent))
    }
}
