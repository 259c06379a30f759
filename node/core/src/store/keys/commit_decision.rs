//! The decisions of the multi-shard transactions that this shard coordinates, kept while other
//! participants may not have received them. Only commits are stored. A transaction without a record
//! was aborted (presumed abort).

use bytes::Bytes;

use super::tombstone::id_suffix;
use super::{RecordKind, ShardPrefix, build_key, corruption_at, kind_range};
use crate::api::transaction::TransactionId;
use crate::error::Error;
use crate::store::record::{self, RecordHeader};
use crate::store::txn_records::CommitDecision;

const FORMAT: u8 = 1;

/// Maps `[Decision][keyspace][shard][transaction u128 BE]` to a [`CommitDecision`]. The record's
/// header identifies the log entry that made the decision.
pub struct DecisionKey;

impl DecisionKey {
    /// Returns the storage key of the decision to commit transaction `id`.
    pub fn encode(shard_prefix: ShardPrefix, id: TransactionId) -> Vec<u8> {
        build_key(RecordKind::Decision, shard_prefix, &id.0.to_be_bytes())
    }

    /// Returns the key range of all transaction commit decisions of a shard.
    pub fn all(shard_prefix: ShardPrefix) -> (Vec<u8>, Vec<u8>) {
        kind_range(RecordKind::Decision, shard_prefix)
    }

    /// Extracts the transaction id from a storage key.
    pub fn id(store_key: &[u8]) -> Result<TransactionId, Error> {
        id_suffix(store_key).map(|id| TransactionId(u128::from_be_bytes(id)))
    }

    /// Encodes the record of a transaction's commit decision.
    pub fn encode_record(header: RecordHeader, decision: &CommitDecision) -> Bytes {
        record::encode(FORMAT, header, decision, 64)
    }

    /// Decodes the record of a transaction's commit decision.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, CommitDecision), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }
}
