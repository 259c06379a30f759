//! The decisions of multi-shard transactions that this shard anchors and that other participants
//! may not have received yet. Only commits are stored. A transaction without a record was aborted
//! (presumed abort).

use bytes::Bytes;

use super::tombstone::read_sixteen;
use super::{Kind, Place, at, key, range};
use crate::api::transaction::TransactionId;
use crate::error::Error;
use crate::store::promises::Decided;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// Maps `[Decision][keyspace][shard][transaction u128 BE]` to a [`CommitDecision`]. The record's
/// header identifies the log entry that made the decision.
pub struct DecisionKey;

impl DecisionKey {
    /// Returns the storage key of the decision for transaction `id`.
    pub fn encode(place: Place, id: TransactionId) -> Vec<u8> {
        key(Kind::Decision, place, &id.0.to_be_bytes())
    }

    /// Returns the key range of all decisions of a shard.
    pub fn all(place: Place) -> (Vec<u8>, Vec<u8>) {
        range(Kind::Decision, place)
    }

    /// Extracts the transaction id from a storage key.
    pub fn id(stored: &[u8]) -> Result<TransactionId, Error> {
        read_sixteen(stored).map(|id| TransactionId(u128::from_be_bytes(id)))
    }

    /// Encodes the record of a decision.
    pub fn encode_record(header: Header, decided: &Decided) -> Bytes {
        record::encode(FORMAT, header, decided, 64)
    }

    /// Decodes the record of a decision.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<(Header, Decided), Error> {
        record::decode(record, FORMAT).map_err(at(stored))
    }
}
