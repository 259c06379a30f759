//! The stored records of multi-shard transactions: prepared parts, and decisions, which are kept
//! until all participants have applied them.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content};
use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// The stored form of one shard's prepared part of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Intent {
    /// The stamp of the transaction's op id.
    pub stamp_ms: u64,
    /// Identifies the transaction in the versions that it writes.
    pub tag: u128,
    /// The shard that stores the decision.
    pub anchor: ShardId,
    /// The number of participating shards.
    pub participants: u16,
    /// Whether all comparisons of this part hold.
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
    /// The keys that the `then` branch reads, to rebuild the vote if it is requested again.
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

/// The decision to commit a transaction, as stored at its anchor shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitDecision {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The other participating shards, which must be notified of the decision.
    pub others: Vec<ShardId>,
}

impl Intent {
    /// Returns the writes of the branch that `succeeded` selects.
    pub fn writes(&self, succeeded: bool) -> &[IntentWrite] {
        if succeeded {
            &self.then
        } else {
            &self.otherwise
        }
    }
}
