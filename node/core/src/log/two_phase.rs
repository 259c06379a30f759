//! The log operations of transactions, including the steps of two-phase commit.
//!
//! A transaction in one shard is a single [`TransactOp`]. In a transaction over several shards, one
//! shard, the *anchor*, decides whether it commits. Each other shard logs a [`PrepareOp`], which
//! validates its part and locks its keys. The anchor then logs the [`DecideOp`], which validates
//! the anchor's own part and is the commit point. The other shards then log a [`ResolveOp`]. Once
//! all have done so, the anchor removes the decision.
//!
//! `transactions::coordinator` sends these operations, and `shard::transactions::commit` applies
//! them.
//!
//! Source: presumed abort after Mohan, Lindsay, Obermarck, "Transaction Management in the R*
//! Distributed Database Management System" (1986). One participant decides, as in the last-agent
//! optimization of Gray and Reuter (1993), 10.6.

use meridian_causal::{CausalContext, OpId};
use serde::{Deserialize, Serialize};

use crate::api::transaction::{
    TransactionAction, TransactionComparison, TransactionId, TransactionPart, TxnDecision,
};
use crate::api::write::{ProposalWaiter, WriteIntent};
use crate::ids::ShardId;
use crate::store::txn_records::TransactionIntent;

/// A transaction in one shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactOp {
    /// The op id, which makes retries take effect only once.
    pub op_id: OpId,
    /// The transaction's comparisons and actions.
    pub part: TransactionPart,
    /// The request that waits for the outcome.
    pub waiter: ProposalWaiter,
}

/// The first phase of a commit: validates this shard's part of a transaction and locks its keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrepareOp {
    /// The id of this attempt of the transaction.
    pub id: TransactionId,
    /// The transaction's op id, which is the same in all its attempts.
    pub op_id: OpId,
    /// The shard that decides whether the transaction commits.
    pub anchor: ShardId,
    /// The number of shards that the `then` branch writes. Before feature level `WRITTEN_PARTS`, it also
    /// counts those that are only read.
    pub parts: u16,
    /// This shard's part of the transaction.
    pub part: TransactionPart,
    /// Whether a failed comparison aborts the transaction immediately, because it has no
    /// `otherwise` actions.
    pub abort_on_mismatch: bool,
    /// The request that waits for this shard's vote.
    pub waiter: ProposalWaiter,
}

/// The commit point of a transaction over several shards. The anchor shard validates and executes
/// its own part, and the result decides the transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DecideOp {
    /// The id of this attempt of the transaction.
    pub id: TransactionId,
    /// The transaction's op id, which is the same in all its attempts.
    pub op_id: OpId,
    /// The deciding shard's own comparisons and actions.
    pub part: TransactionPart,
    /// The other participating shards, all of which are prepared.
    pub others: Vec<ShardId>,
    /// Whether all comparisons in the other shards hold.
    pub others_hold: bool,
    /// Whether a failed comparison aborts the transaction, because it has no `otherwise` actions.
    pub abort_on_mismatch: bool,
    /// The request that waits for the outcome.
    pub waiter: ProposalWaiter,
}

/// The second phase of a two-phase commit: commits or aborts this shard's prepared part of a
/// transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResolveOp {
    /// The id of this attempt of the transaction.
    pub id: TransactionId,
    /// The decision to commit or abort the transaction.
    pub verdict: TxnDecision,
    /// The request that waits until this shard's part is committed or aborted.
    pub waiter: ProposalWaiter,
}

/// Bytes that size estimates allow for all fixed-size fields of a transaction's comparison, action
/// or lock.
const FIXED_BYTES: usize = 64;

/// Those bytes for an action, and for the comparison of a single key. They decide how many small keys fit in
/// a transaction.
const ACTION_BYTES: usize = 32;
const KEY_COMPARISON_BYTES: usize = 16;

/// Bytes that size estimates allow for a dot, or for one entry of a version vector.
const DOT_BYTES: usize = 20;

fn context_bytes(context: &CausalContext) -> usize {
    (context.vector().len() + context.dots().len()) * DOT_BYTES
}

impl TransactionComparison {
    /// Returns an upper estimate of the encoded size in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let variable = match self {
            Self::Unchanged { key, .. } | Self::Absent { key } | Self::Exists { key } => {
                return KEY_COMPARISON_BYTES + key.len();
            }
            Self::RangeUnchanged { from, to, .. } => from.len() + to.len(),
            Self::Anchor { .. } => return 0,
            Self::Value { key, value } => key.len() + value.len(),
            Self::Members { key, ops, .. } => {
                key.len()
                    + ops
                        .iter()
                        .map(meridian_causal::MemberOp::size_bytes)
                        .sum::<usize>()
            }
            Self::Context { key, context } => key.len() + context_bytes(context),
        };
        FIXED_BYTES + variable
    }
}

impl TransactionAction {
    /// Returns an upper estimate of the encoded size in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let variable = match self {
            Self::Get { key } => key.len(),
            Self::Write {
                key,
                content,
                intent,
                ..
            } => {
                let intent = match intent {
                    WriteIntent::Context(context)
                    | WriteIntent::IfContext(context)
                    | WriteIntent::BlindAfter(context)
                    | WriteIntent::OverwriteAfter(context) => context_bytes(context),
                    WriteIntent::IfValue(value) => value.len(),
                    WriteIntent::IfWithin(bounds) => {
                        crate::api::write::SumBounds::encoded_bytes(bounds)
                    }
                    WriteIntent::Blind | WriteIntent::Overwrite | WriteIntent::IfAbsent => 0,
                };
                key.len() + content.size_bytes() + intent
            }
        };
        ACTION_BYTES + variable
    }
}

impl TransactionIntent {
    /// Returns an estimate of the encoded size in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let writes = self.then.iter().chain(&self.otherwise).map(|write| {
            FIXED_BYTES
                + write.key.len()
                + write.content.size_bytes()
                + context_bytes(&write.replaced)
        });
        let reads = self.reads.iter().map(|key| key.len() + 4);
        FIXED_BYTES + writes.sum::<usize>() + reads.sum::<usize>()
    }
}

impl TransactionPart {
    /// Returns an upper estimate of the encoded size in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let compare_bytes: usize = self
            .compare
            .iter()
            .map(TransactionComparison::encoded_bytes)
            .sum();
        let actions = self.then.iter().chain(&self.otherwise);
        compare_bytes + actions.map(TransactionAction::encoded_bytes).sum::<usize>()
    }

    /// Returns the actions to execute: `then` if the comparisons hold, and `otherwise` if they do
    /// not.
    pub fn branch(&self, holds: bool) -> &[TransactionAction] {
        if holds { &self.then } else { &self.otherwise }
    }
}
