//! The stored records of two-phase commit: each shard's prepared part of a transaction, and commit
//! decisions, which are kept until all participants have applied them.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content};
use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// The stored record of one shard's part of a multi-shard transaction, from the prepare phase until
/// the transaction commits or aborts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactionIntent {
    /// The timestamp in the transaction's op id.
    pub stamp_ms: u64,
    /// Identifies the transaction in the versions that it writes.
    pub tag: u128,
    /// The transaction's anchor shard.
    pub anchor: ShardId,
    /// The number of shards that the `then` branch writes. Before feature level `WRITTEN_PARTS`, it also
    /// counts those that are only read.
    pub participants: u16,
    /// The number of shards that the `otherwise` branch writes, if it differs. The record has it after
    /// the other fields.
    #[serde(skip)]
    pub otherwise_parts: Option<u16>,
    /// Whether all of the transaction's comparisons on this shard's keys hold.
    pub comparisons_hold: bool,
    /// The keys that were compared or read. They are locked against writes.
    pub reads: Vec<Bytes>,
    /// The key ranges that were compared. All keys in them are locked against writes. An empty end
    /// means the end of the shard.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// The writes of the branch that runs if all comparisons hold.
    pub then: Vec<IntentWrite>,
    /// The writes of the branch that runs if a comparison fails.
    pub otherwise: Vec<IntentWrite>,
    /// The keys that the `then` branch reads. The shard's two-phase commit vote includes their
    /// values, and is rebuilt from this list if it is requested again.
    pub then_reads: Vec<Bytes>,
    /// The keys that the `otherwise` branch reads.
    pub otherwise_reads: Vec<Bytes>,
}

/// A prepared write that waits for the transaction's decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IntentWrite {
    /// The key to write.
    pub key: Bytes,
    /// The value, or a tombstone.
    pub content: Content,
    /// The versions that the write replaces, which are those that existed when it was prepared.
    pub replaced: CausalContext,
    /// The wall clock time at which the version expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
}

/// The decision to commit a multi-shard transaction, as stored by its anchor shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitDecision {
    /// Whether all of the transaction's comparisons held, which selects its `then` branch instead
    /// of `otherwise`.
    pub succeeded: bool,
    /// The other participating shards, which must be notified of the decision.
    pub others: Vec<ShardId>,
}

impl TransactionIntent {
    /// Returns the number of shards that the branch which ran writes.
    pub fn written_parts(&self, succeeded: bool) -> u16 {
        let differing = self.otherwise_parts.filter(|_| !succeeded);
        differing.unwrap_or(self.participants)
    }

    /// Returns the writes of the `then` branch if `succeeded` (all comparisons held), and those of
    /// the `otherwise` branch if not.
    pub fn writes(&self, succeeded: bool) -> &[IntentWrite] {
        if succeeded {
            &self.then
        } else {
            &self.otherwise
        }
    }
}
