//! Defines every event that a request, or the core itself, can wait for.

use bytes::Bytes;
use meridian_causal::{OpId, ZoneId};

use crate::api::handover::HandoverRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::request::{Read, Response};
use crate::api::transaction::TransactionId;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use crate::time::Now;

/// The event that a waiter waits for.
#[derive(Clone, Debug)]
pub(crate) enum WaitReason {
    /// The commit of a write in a group. The last field is the number of zones in which the write
    /// must then be durable.
    Write(GroupId, OpId, u16),
    /// Acknowledgments from other zones for a committed write.
    ZoneAcks(Box<ZoneAckWait>),
    /// A read index of a group, for a linearizable read.
    Read(GroupId, Box<Read>),
    /// A read index of a group, for a replica that measures its staleness.
    StalenessProbe(GroupId),
    /// The commit of a catalog change.
    Control,
    /// The response of another node. Holds the error to return if none arrives.
    Forwarded(Error),
    /// A read index of the anchor shard, to report the outcome of a transaction.
    TxnInquiry(GroupId, TransactionId),
    /// A read index that confirms that this node has led the group continuously, in the given term,
    /// since a view was pinned.
    ViewConfirm(GroupId, u64),
    /// The release of delayed responses whose writes are visible in the given view.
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
    Level(Box<LevelWait>),
    /// The switch of every mirror to a cut that is taken after the request arrived.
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
            | Self::ViewConfirm(id, _)
            | Self::ViewPin(id, _)
            | Self::LeaseAcquire(id, _)
            | Self::LeaseRenew(id, _)
            | Self::LeaseEnd(id)
            | Self::Internal(InternalWait::Decision { group: id, .. }) => Some(*id),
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
                | Self::Internal(InternalWait::Decision { .. })
        )
    }
}

/// The result that the core waits for after it has started an operation on its own behalf.
#[derive(Clone, Debug)]
pub(crate) enum InternalWait {
    /// The vote of a shard on a transaction.
    Vote {
        id: TransactionId,
        shard: ShardId,
        attempts: u32,
    },
    /// The commit of a transaction's decision in the log of its anchor shard.
    Decision { id: TransactionId, group: GroupId },
    /// The acknowledgment that a shard has applied a transaction's decision.
    DecisionAck {
        anchor: GroupId,
        id: TransactionId,
        shard: ShardId,
    },
    /// The outcome of a transaction that is prepared in `group`.
    Inquiry { group: GroupId, id: TransactionId },
    /// The response to pinning one shard of a view.
    ViewPin(PinTarget),
    /// The confirmation that the pinned state of one shard of a view is valid.
    ViewConfirm { view: u64, shard: ShardId },
    /// The progress of an origin group, from which a replica computes its staleness.
    StalenessProbe(StalenessProbe),
    /// The response of one zone to a multi-zone read.
    ZoneRead(ZoneReadCall),
    /// A handover page for this successor group.
    Handover(GroupId, Box<HandoverRequest>),
    /// The response to a call that the mirroring of a keyspace requires.
    Mirror {
        keyspace: KeyspaceId,
        call: MirrorCall,
    },
}

/// The shard replica on which a read view is being pinned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PinTarget {
    pub(crate) view: u64,
    pub(crate) shard: ShardId,
    /// The node that is believed to lead the shard.
    pub(crate) node: NodeId,
}

/// The reason why a request with a consistency level waits on this node.
#[derive(Clone, Debug)]
pub(crate) enum LevelWait {
    /// A read waits for the local replica of a group to catch up.
    Read(GroupId, Box<Read>),
    /// A request for this node's state of a key waits until the group has applied the given log
    /// index.
    KeyState(GroupId, Bytes, u64),
    /// A read was forwarded to another node.
    Forwarded(GroupId),
}

impl LevelWait {
    /// Returns the group whose replica has to catch up.
    pub(crate) const fn group(&self) -> GroupId {
        match self {
            Self::Read(group, _) | Self::KeyState(group, ..) | Self::Forwarded(group) => *group,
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
}

impl ZoneAckWait {
    /// Returns the error for a write that had to reach `need` zones, but reached only `zones`.
    pub(crate) fn not_reached_error(&self, zones: Vec<ZoneId>, need: u16) -> Error {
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
    /// The group whose leader received the request.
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
    pub(crate) target: ZoneTarget,
    /// The number of attempts so far.
    pub(crate) attempts: u32,
}

/// The recipient of a multi-zone read within one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneTarget {
    /// The leader of a group, which returns the group's latest state.
    Leader(GroupId),
    /// A node with a replica or mirror of a shard, which returns the state of that copy.
    Holder(NodeId, ShardId),
}

/// An in-flight request that checks the state of some leases at the shard that stores them.
#[derive(Clone, Debug)]
pub(crate) struct LeaseCheck {
    /// The requesting group, which stores the attached keys.
    pub(crate) requester: GroupId,
    /// The group that stores the leases.
    pub(crate) home: GroupId,
    /// The leases, in the order of the request.
    pub(crate) leases: Vec<LeaseRef>,
}

/// The purpose of an internal call that mirroring makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MirrorCall {
    /// Opens a view that becomes a cut.
    OpenView { started: Now },
    /// Polls the home zone for its newest cut.
    Cut { sent_ns: u64 },
    /// Polls the progress of a mirrored shard.
    ShardProgress { shard: ShardId },
    /// Fetches a page of a shard.
    Page { shard: ShardId, view: u64 },
    /// Queries the generation that the holder of the mirror pointer serves.
    Pointer { sent_ns: u64 },
    /// Queries the generation that one node of a mirror zone serves.
    NodeGeneration { node: NodeId },
    /// Polls the progress of a shard on the node that it is relocating to.
    NextShardProgress { shard: ShardId, round: u64 },
    /// Queries the generation that the next holder of the mirror pointer serves.
    NextHolder { round: u64 },
}

/// The error for a request whose mirrors did not confirm a cut in time. They may still receive the
/// cut later.
pub(crate) const MIRROR_TIMEOUT_ERROR: Error = Error::DeadlineExceeded {
    effect: EffectStatus::Unknown,
};
