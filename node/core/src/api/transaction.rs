//! The core's types for transaction requests and their results.
//!
//! A transaction consists of a list of comparisons and two lists of actions. If all comparisons
//! hold, the first list is executed, and otherwise the second, atomically and at one point in time.
//! An interactive transaction has the same form: its reads become the comparisons, and its second
//! list is empty.
//!
//! `shard::transactions::commit` evaluates a transaction when its entry is applied, and
//! `transactions::coordinator` coordinates the shards. See `docs/internals/transactions.md`.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, OpId, SiblingSet, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::write::WriteIntent;
use crate::catalog::Sharding;
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};

/// Identifies one attempt to commit a transaction. A retry of the same operation is a new attempt.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct TransactionId(pub u128);

impl TransactionId {
    /// The position of the upper bits, which hold the epoch of the Raft group that decides the
    /// transaction. The epoch increases when that group is recreated, so a new group recognizes
    /// attempts of which it cannot have a record.
    const EPOCH_SHIFT: u32 = 96;

    /// Creates the id of an attempt that the group `anchor` will decide.
    pub(crate) fn new(anchor: GroupId, nonce: u128) -> Self {
        let nonce = nonce & ((1 << Self::EPOCH_SHIFT) - 1);
        Self(u128::from(anchor.epoch) << Self::EPOCH_SHIFT | nonce)
    }

    /// Returns whether the attempt started before the group `anchor` lost its disk and was
    /// recreated.
    pub(crate) fn is_older_than(self, anchor: GroupId) -> bool {
        self.0 >> Self::EPOCH_SHIFT < u128::from(anchor.epoch)
    }
}

/// A transaction as a client sends it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// The keyspace that contains all keys of the transaction.
    pub keyspace: KeyspaceId,
    /// The op id, which makes retries take effect only once.
    pub op_id: OpId,
    /// The comparisons to evaluate.
    pub compare: Vec<TransactionComparison>,
    /// The actions to execute if all comparisons hold.
    pub then: Vec<TransactionAction>,
    /// The actions to execute if a comparison fails. If this list is empty, the transaction is
    /// rejected with `CONFLICT` instead.
    pub otherwise: Vec<TransactionAction>,
}

/// A key's *stamp*, which identifies the state in which it was read: the Raft log index of its last
/// change, or `None` if the key has no record.
pub type KeyChangeIndex = Option<u64>;

/// A condition that a transaction checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionComparison {
    /// The key has not changed since it was read.
    Unchanged {
        /// The key.
        key: Bytes,
        /// The log index of the key's last change, as the read returned it.
        stamp: KeyChangeIndex,
    },
    /// A key range of one shard has not changed since it was read: it has the same keys, in the
    /// same states.
    RangeUnchanged {
        /// The shard.
        shard: ShardId,
        /// The first key of the range.
        from: Bytes,
        /// The end of the range (exclusive). Empty means the end of the shard.
        to: Bytes,
        /// A hash of the range's keys and the log indexes of their last changes, as the read
        /// returned it.
        stamp: u128,
    },
    /// The key has no live version.
    Absent {
        /// The key.
        key: Bytes,
    },
    /// The key has a live version.
    Exists {
        /// The key.
        key: Bytes,
    },
    /// The key holds exactly one version, with this value.
    Value {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// The given causal context covers every sibling of the key, so the key has no version that the
    /// client has not seen.
    Context {
        /// The key.
        key: Bytes,
        /// The causal context, which identifies the versions that the client has seen.
        context: CausalContext,
    },
    /// Operations on a set, a sorted set or a list have the same results as in an earlier read.
    Members {
        /// The key.
        key: Bytes,
        /// The operations, whose changes are not stored.
        ops: Vec<meridian_causal::MemberOp>,
        /// The [digest](meridian_causal::results_digest) of the results.
        digest: u128,
    },
    /// Always holds, and makes a shard the anchor. It is the last comparison, and never enters a log. Requires feature level
    /// `OP_ID_ANCHORS`.
    Anchor {
        /// The shard.
        shard: ShardId,
    },
}

/// An operation that a transaction executes on one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TransactionAction {
    /// Reads the key. The result is the state before the transaction's own writes.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Writes the key. A list writes each key at most once, except as
    /// [`put_then_add`](super::put_then_add) allows.
    Write {
        /// The key.
        key: Bytes,
        /// The value, or a tombstone.
        content: Content,
        /// The versions to replace, and the condition for the write. The condition belongs to this
        /// list of actions: if it does not hold, the transaction is rejected.
        intent: WriteIntent,
        /// The wall-clock time at which the version expires, in milliseconds since 1970.
        expires_at_ms: Option<u64>,
    },
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactionResult {
    /// Whether all comparisons held. If so, `then` was executed, and if not, `otherwise`.
    pub succeeded: bool,
    /// The result of each executed action, in order. With `repeated`, it is empty unless the
    /// transaction's reads were stored with its op id.
    pub results: Vec<ActionResult>,
    /// The number of participating shards.
    pub parts: u16,
    /// The zones that store the transaction durably.
    pub zones: Vec<ZoneId>,
    /// The op id of the request.
    pub op_id: OpId,
    /// Whether an earlier attempt with the same op id had already taken effect.
    pub repeated: bool,
    /// Whether `ack = all` was relaxed to a majority for this response, because zones were
    /// unavailable.
    pub degraded: bool,
}

/// The result of one action of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ActionResult {
    /// The siblings that a read returned.
    Read(SiblingSet),
    /// The write took effect. In the shard that decides the transaction, this has the write's dot
    /// and the context for the next write. In other shards it is `None`: the write is certain, but
    /// gets its id shortly afterwards.
    Written(Option<(Dot, CausalContext)>),
}

/// A handle for an open view: a consistent, read-only snapshot of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewHandle {
    /// The id of the snapshot.
    pub id: u64,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// For each shard, the node that retains the shard's state for this snapshot.
    pub pins: Vec<NodeId>,
}

impl TransactionComparison {
    /// Returns the shard that evaluates the comparison.
    pub fn shard(&self, shard_of: impl Fn(&[u8]) -> ShardId) -> ShardId {
        match self {
            Self::RangeUnchanged { shard, .. } | Self::Anchor { shard } => *shard,
            Self::Unchanged { key, .. }
            | Self::Absent { key }
            | Self::Exists { key }
            | Self::Value { key, .. }
            | Self::Members { key, .. }
            | Self::Context { key, .. } => shard_of(key),
        }
    }

    /// Returns the compared key, if there is one.
    pub const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Unchanged { key, .. }
            | Self::Absent { key }
            | Self::Exists { key }
            | Self::Value { key, .. }
            | Self::Members { key, .. }
            | Self::Context { key, .. } => Some(key),
            Self::RangeUnchanged { .. } | Self::Anchor { .. } => None,
        }
    }
}

impl TransactionAction {
    /// Returns the key that the action reads or writes.
    pub const fn key(&self) -> &Bytes {
        match self {
            Self::Get { key } | Self::Write { key, .. } => key,
        }
    }

    /// Returns whether the action is a write.
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Write { .. } => true,
            Self::Get { .. } => false,
        }
    }
}

impl Transaction {
    /// Returns the anchor shard, whose group decides the transaction.
    ///
    /// Unless a comparison names it, this is the shard of the first written key. Without a write, it is the shard of the
    /// first comparison or, failing that, of the first read.
    pub fn anchor(&self, shard_of: impl Fn(&[u8]) -> ShardId) -> ShardId {
        if let Some(TransactionComparison::Anchor { shard }) = self.compare.last() {
            return *shard;
        }
        let actions = || self.then.iter().chain(&self.otherwise);
        if let Some(write) = actions().find(|action| action.is_write()) {
            return shard_of(write.key());
        }

        self.compare
            .first()
            .map(|compare| compare.shard(&shard_of))
            .or_else(|| actions().next().map(|action| shard_of(action.key())))
            .unwrap_or_default()
    }

    /// Moves the anchor to the shard that the op id determines. All transactions with one op id then meet in one log, even
    /// if they have other keys.
    pub fn anchor_by_op_id(&mut self, sharding: Sharding) {
        let shard = sharding.shard_of_op_id(self.op_id.id);
        if self.anchor(|key| sharding.shard_of(key)) != shard {
            self.compare.push(TransactionComparison::Anchor { shard });
        }
    }
}

/// The comparisons and actions of a transaction that belong to one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TransactionPart {
    /// The comparisons to evaluate in this shard.
    pub compare: Vec<TransactionComparison>,
    /// The actions to execute if all comparisons in all shards hold.
    pub then: Vec<TransactionAction>,
    /// The actions to execute if a comparison in any shard fails.
    pub otherwise: Vec<TransactionAction>,
}

impl TransactionPart {
    /// Returns whether the `then` branch, if `succeeded`, or else the `otherwise` branch has a write.
    pub(crate) fn writes_in(&self, succeeded: bool) -> bool {
        let branch = if succeeded {
            &self.then
        } else {
            &self.otherwise
        };
        branch.iter().any(TransactionAction::is_write)
    }

    /// Returns every key that the part compares, reads or writes, possibly with duplicates.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let actions = self
            .then
            .iter()
            .chain(&self.otherwise)
            .map(TransactionAction::key);
        self.compare
            .iter()
            .filter_map(TransactionComparison::key)
            .chain(actions)
    }
}

/// The number of shards that each branch of a transaction writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenParts {
    /// The number for the `then` branch.
    pub then: u16,
    /// The number for the `otherwise` branch.
    pub otherwise: u16,
}

impl WrittenParts {
    pub(crate) fn count<'a>(parts: impl Iterator<Item = &'a TransactionPart>) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            then: sum.then + u16::from(part.writes_in(true)),
            otherwise: sum.otherwise + u16::from(part.writes_in(false)),
        })
    }

    pub(crate) const fn of_branch(self, succeeded: bool) -> u16 {
        if succeeded { self.then } else { self.otherwise }
    }
}

/// The outcome of a multi-shard transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnDecision {
    /// The transaction took effect.
    Committed {
        /// Whether all comparisons held.
        succeeded: bool,
        /// The index of the decision's entry in the log of the shard that decided the transaction.
        index: u64,
    },
    /// The transaction did not take effect and never will.
    Aborted,
}

/// The vote of a shard that has prepared its part of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrepareVote {
    /// Whether all comparisons of the part hold.
    pub holds: bool,
    /// The results of the reads in the `then` list.
    pub then: Vec<SiblingSet>,
    /// The results of the reads in the `otherwise` list.
    pub otherwise: Vec<SiblingSet>,
}
