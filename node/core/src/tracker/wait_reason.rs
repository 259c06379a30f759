//! Defines every event that a request, or the core itself, can wait for.

use bytes::Bytes;
use meridian_causal::{Dot, OpId, VersionVector, ZoneId};

use crate::api::alter_handover::HandoverRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::request::{Read, Response, Write};
use crate::api::request_origin::RequestOrigin;
use crate::api::transaction::ActionResult;
use crate::api::transaction::TransactionId;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, KeyspaceId, NodeId, RequestId, ShardId};
use crate::time::Now;

/// The event that a pending request waits for.
#[derive(Clone, Debug)]
pub(crate) enum WaitReason {
    /// The commit of a write in a group. The last field is the number of zones in which the write
    /// must then be durable.
    Write(GroupId, OpId, u16),
    /// Acknowledgments from other zones for a committed write.
    ZoneAcks(Box<ZoneAckWait>),
    /// A read index of a group, for a linearizable read.
    Read(GroupId, Box<Read>),
    /// Waits for a Raft read index of a group, to report to a replica that measures its staleness
    /// how far the group has progressed.
    StalenessProbe(GroupId),
    /// Waits for the commit of a change to the catalog, or of a step of an erasure.
    Control,
    /// The response of another node. Holds the error to return if none arrives.
    Forwarded(Error),
    /// Waits for a Raft read index of the shard that coordinates a transaction, to report to a
    /// participant whether the transaction committed.
    TxnInquiry(GroupId, TransactionId),
    /// A read index of a shard that a transaction has written, after which the shard waits for this
    /// number of zones.
    ShardLevel(GroupId, OpId, u16),
    /// Waits for a Raft read index that confirms that this node has led the group continuously, in
    /// the given term, since it took its snapshot for a view.
    ViewConfirm(GroupId, u64),
    /// A request to snapshot a shard for the given view waits until the group releases the write
    /// responses that it holds back for earlier views, because the snapshot includes those writes.
    ViewPin(GroupId, u64),
    /// The commit of a lease acquisition in a group.
    LeaseAcquire(GroupId, Box<LeaseAcquire>),
    /// A read index of a group, for a lease renewal.
    LeaseRenew(GroupId, LeaseRef),
    /// The commit of the entry that ends a lease in a group.
    LeaseEnd(GroupId),
    /// The response of another shard about the state of its leases.
    LeaseCheck(Box<LeaseCheck>),
    /// A replica that is recent enough for a request's consistency level.
    Level(Box<ReadLevelWait>),
    /// Waits until every mirror serves a snapshot of the home zone that was taken after the request
    /// arrived.
    MirrorCut,
    /// The result of an operation that the core started on its own behalf.
    Internal(InternalWait),
}

impl WaitReason {
    /// Returns the group that the waiter depends on, if any.
    pub(super) const fn group(&self) -> Option<GroupId> {
        match self {
            Self::Write(id, ..)
            | Self::Read(id, _)
            | Self::StalenessProbe(id)
            | Self::TxnInquiry(id, _)
            | Self::ShardLevel(id, ..)
            | Self::ViewConfirm(id, _)
            | Self::ViewPin(id, _)
            | Self::LeaseAcquire(id, _)
            | Self::LeaseRenew(id, _)
            | Self::LeaseEnd(id)
            | Self::Internal(InternalWait::Commit(CommitWait::Decision { group: id, .. })) => {
                Some(*id)
            }
            Self::ZoneAcks(acks) => Some(acks.group),
            Self::LeaseCheck(check) => Some(check.requester),
            Self::Level(wait) => Some(wait.group()),
            Self::Control | Self::Forwarded(_) | Self::MirrorCut | Self::Internal(_) => None,
        }
    }

    /// Returns whether the operation is in a log or queued for one, so that it may take effect even
    /// if its outcome is never observed.
    pub(crate) const fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Write(..)
                | Self::ZoneAcks(_)
                | Self::LeaseAcquire(..)
                | Self::LeaseEnd(_)
                | Self::Internal(InternalWait::Commit(CommitWait::Decision { .. }))
        )
    }
}

/// The result that the core waits for after it has started an operation on its own behalf.
#[derive(Clone, Debug)]
pub(crate) enum InternalWait {
    /// A step of a transaction that this core coordinates.
    Commit(CommitWait),
    /// The acknowledgment that a shard has applied a transaction's decision.
    DecisionAck {
        anchor: GroupId,
        id: TransactionId,
        shard: ShardId,
    },
    /// The coordinating shard's answer to whether a transaction that is prepared in `group` has
    /// committed.
    Inquiry { group: GroupId, id: TransactionId },
    /// A shard leader's response to the request to take its snapshot for a view.
    ViewPin(ViewPinTarget),
    /// A shard leader's confirmation that the snapshot that it took for a view is valid.
    ViewConfirm { view: u64, shard: ShardId },
    /// The progress of a group that accepts writes, from which a replica of those writes computes
    /// its staleness.
    StalenessProbe(StalenessProbe),
    /// The response of one zone to a multi-zone read.
    ZoneRead(ZoneReadCall),
    /// A page of the leases and op ids that the given group copies from an old group that it
    /// replaces in a keyspace alter.
    Handover(GroupId, Box<HandoverRequest>),
    /// A page of the history that the given group inherits in such an alter.
    Inheritance(GroupId),
    /// The read with this number in `reads::get_rounds`.
    Carrier(u64),
    /// The response to a call that the mirroring of a keyspace requires.
    Mirror {
        keyspace: KeyspaceId,
        call: MirrorCall,
    },
}

/// The result that the coordinator of a transaction waits for.
#[derive(Clone, Debug)]
pub(crate) enum CommitWait {
    /// A participating shard's two-phase commit vote.
    Vote {
        id: TransactionId,
        shard: ShardId,
        attempts: u32,
    },
    /// The commit of the decision in the Raft log of the coordinating shard.
    Decision { id: TransactionId, group: GroupId },
    /// The commit of a transaction with a write level.
    LevelCommit(Box<LevelCommit>),
    /// The zones that have the writes of `shard`, for the wait `id` of `transactions::write_level`.
    ShardLevel { id: u64, shard: ShardId },
}

/// A transaction that must wait for other zones once it has committed.
#[derive(Clone, Debug)]
pub(crate) struct LevelCommit {
    pub(crate) origin: RequestOrigin,
    pub(crate) deadline_ns: u64,
    pub(crate) anchor: GroupId,
    pub(crate) op_id: OpId,
    pub(crate) zones: u16,
    /// The shards that the `then` branch writes.
    pub(crate) then: Vec<ShardId>,
    /// The shards that the `otherwise` branch writes.
    pub(crate) otherwise: Vec<ShardId>,
}

/// The shard replica that was asked to take (pin) its snapshot for a view.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ViewPinTarget {
    pub(crate) view: u64,
    pub(crate) shard: ShardId,
    /// The node that is believed to lead the shard.
    pub(crate) node: NodeId,
}

/// The reason why a read waits on this node before it can meet its consistency level.
#[derive(Clone, Debug)]
pub(crate) enum ReadLevelWait {
    /// A read waits for the local replica of a group to catch up.
    Read(GroupId, Box<Read>),
    /// A request for this node's state of a key waits until the group has applied the given log
    /// index.
    KeyState(GroupId, Bytes, u64),
}

impl ReadLevelWait {
    /// Returns the group whose replica has to catch up.
    pub(crate) const fn group(&self) -> GroupId {
        match self {
            Self::Read(group, _) | Self::KeyState(group, ..) => *group,
        }
    }
}

/// A committed write that waits for acknowledgments from other zones.
#[derive(Clone, Debug)]
pub(crate) struct ZoneAckWait {
    pub(crate) group: GroupId,
    /// In a multi-zone group, a replica that has the log up to this index has the write.
    pub(crate) index: u64,
    /// The number of zones in which the write must be durable. 0 disables the wait, whatever the
    /// keyspace requires.
    pub(crate) zones: u16,
    /// The response to send once enough zones have the write.
    pub(crate) response: Response,
    /// Set if the wait is for all writes of the shard, on behalf of the transaction with this op id.
    pub(crate) shard_writes: Option<(OpId, ShardWrites)>,
}

/// The writes of a shard for which a transaction's write level waits.
#[derive(Clone, Debug)]
pub(crate) enum ShardWrites {
    /// These prepared parts have no dots yet.
    Prepared(Vec<TransactionId>),
    /// A zone has the writes once its version vector includes this one.
    Applied(VersionVector),
}

impl ZoneAckWait {
    /// Returns the ids of the writes that the response acknowledges.
    pub(crate) fn dots(&self) -> Vec<Dot> {
        if let Response::Written(receipt) = &self.response {
            return vec![receipt.dot];
        }
        let Response::Transacted(transaction) = &self.response else {
            return Vec::new();
        };
        let dot = |result: &ActionResult| match result {
            ActionResult::Written(written) => written.as_ref().map(|(dot, _)| *dot),
            ActionResult::Read(_) => None,
        };
        transaction.results.iter().filter_map(dot).collect()
    }

    /// Returns the error for a write that had to reach `need` zones, but reached only `zones`.
    pub(crate) fn not_reached_error(&self, zones: Vec<ZoneId>, need: u16) -> Error {
        if let Some((op_id, _)) = self.shard_writes {
            return Error::TransactionLevelNotReached { zones, need, op_id };
        }
        if let Response::Written(receipt) = &self.response {
            return Error::LevelNotReached {
                dot: receipt.dot,
                zones,
                need,
                op_id: receipt.op_id,
            };
        }
        if let Response::Transacted(transacted) = &self.response {
            let op_id = transacted.op_id;
            return Error::OutcomeUnknown { op_id };
        }
        let effect = EffectStatus::Unknown;
        Error::DeadlineExceeded { effect }
    }
}

/// An in-flight request with which a replica measures its staleness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StalenessProbe {
    /// The group of the measuring replica.
    pub(crate) group: GroupId,
    /// The group whose writes the replica receives, and whose leader was asked for its progress.
    pub(crate) origin: GroupId,
    /// The time at which the request was sent, by the replica's monotonic clock.
    pub(crate) sent_ns: u64,
}

/// Identifies the request that a multi-zone read has sent to one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ZoneReadCall {
    /// The id of the multi-zone read.
    pub(crate) id: u64,
    /// The zone that the request was sent to.
    pub(crate) zone: ZoneId,
    /// The recipient in that zone.
    pub(crate) target: ZoneReadTarget,
    /// The number of attempts so far.
    pub(crate) attempts: u32,
}

/// The recipient of a multi-zone read within one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneReadTarget {
    /// The leader of a group, which returns the group's latest state.
    Leader(GroupId),
    /// A node with a replica or mirror of a shard, which returns the state of that copy.
    Holder(NodeId, ShardId),
}

/// An in-flight request that checks the state of some leases at the shard that stores them.
#[derive(Clone, Debug)]
pub(crate) struct LeaseCheck {
    /// The requesting group, which stores keys that are attached to the leases.
    pub(crate) requester: GroupId,
    /// The group that stores the leases.
    pub(crate) home: GroupId,
    /// The leases, in the order of the request.
    pub(crate) leases: Vec<LeaseRef>,
    /// The put that waits for the check of its lease, with the ticket of its request.
    pub(crate) put: Option<(RequestId, Write)>,
}

/// The purpose of a request that a node sends in order to mirror a `snapshot` keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MirrorCall {
    /// Opens a read snapshot of the keyspace in the home zone, for the mirrors to copy.
    OpenView { started: Now },
    /// Polls the home zone for its newest cut of the keyspace.
    Cut { sent_ns: u64 },
    /// Polls how far the primary replica of a mirrored shard has received the current snapshot.
    ShardProgress { shard: ShardId },
    /// Polls the same of the shard's standby replica.
    StandbyProgress { shard: ShardId },
    /// Fetches a page of a shard's records from the home zone's snapshot `view`.
    Page { shard: ShardId, view: u64 },
    /// Fetches such a page from the shard's other replica in this zone.
    PartnerPage { shard: ShardId, view: u64 },
    /// Queries another node of the mirror zone for its copy of the pointer.
    PeerPointer { node: NodeId, sent_ns: u64 },
    /// Asks the node that coordinates this zone's mirror which generation the zone serves.
    Pointer { sent_ns: u64 },
    /// Asks one node of a mirror zone which generation it serves.
    NodeGeneration { node: NodeId },
    /// Polls how much of a mirrored shard has been copied to the node that it is moving to.
    NextShardProgress { shard: ShardId, round: u64 },
    /// Asks the node that will next coordinate this zone's mirror which generation it serves.
    NextHolder { round: u64 },
}

/// The error for a request that timed out while it waited for the mirrors to confirm a new
/// snapshot. They may still receive the snapshot later.
pub(crate) const MIRROR_TIMEOUT_ERROR: Error = Error::DeadlineExceeded {
    effect: EffectStatus::Unknown,
};
