//! Defines every event that a request, or the core itself, can wait for.

use bytes::Bytes;
use meridian_causal::{OpId, ZoneId};

use crate::api::handover::HandoverRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::request::{Read, Response};
use crate::api::transaction::TransactionId;
use crate::error::{EffectOf, Error};
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use crate::time::Now;

/// The event that a waiter waits for.
#[derive(Clone, Debug)]
pub(crate) enum What {
    /// The commit of a write in a group. The last field is the number of zones in which the write
    /// must then be durable.
    Write(GroupId, OpId, u16),
    /// Acknowledgments from other zones for a committed write.
    Reach(Box<Reach>),
    /// A read index of a group, for a linearizable read.
    Read(GroupId, Box<Read>),
    /// A read index of a group, for a replica that measures its staleness.
    Measure(GroupId),
    /// The commit of a catalog change.
    Control,
    /// The response of another node. Holds the error to return if none arrives.
    Forwarded(Error),
    /// A read index of the anchor shard, to report the outcome of a transaction.
    Inquire(GroupId, TransactionId),
    /// A read index that confirms that this node has led the group continuously, in the given term,
    /// since a view was pinned.
    Confirm(GroupId, u64),
    /// The release of delayed responses whose writes are visible in the given view.
    Pin(GroupId, u64),
    /// The commit of a lease acquisition in a group.
    Acquire(GroupId, Box<LeaseAcquire>),
    /// A read index of a group, for a lease renewal.
    Renew(GroupId, LeaseRef),
    /// The commit of the entry that ends a lease in a group.
    EndLease(GroupId),
    /// The response of another shard about the state of its leases.
    LeaseCheck(Box<LeaseCheck>),
    /// A replica that is recent enough for a request's consistency level.
    Level(Box<LevelWait>),
    /// The switch of every mirror to a cut that is taken after the request arrived.
    Mirrored,
    /// The result of an operation that the core started on its own behalf.
    Own(Own),
}

impl What {
    /// Returns the group that the waiter depends on, if any.
    pub(super) const fn group(&self) -> Option<GroupId> {
        match self {
            Self::Write(of, ..)
            | Self::Read(of, _)
            | Self::Measure(of)
            | Self::Inquire(of, _)
            | Self::Confirm(of, _)
            | Self::Pin(of, _)
            | Self::Acquire(of, _)
            | Self::Renew(of, _)
            | Self::EndLease(of)
            | Self::Own(Own::Decision { group: of, .. }) => Some(*of),
            Self::Reach(reach) => Some(reach.group),
            Self::LeaseCheck(check) => Some(check.asking),
            Self::Level(wait) => Some(wait.group()),
            Self::Control | Self::Forwarded(_) | Self::Mirrored | Self::Own(_) => None,
        }
    }

    /// Returns whether the operation is in a log or queued for one, so that it may take effect even
    /// if its outcome is never observed.
    pub(crate) const fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Write(..)
                | Self::Reach(_)
                | Self::Acquire(..)
                | Self::EndLease(_)
                | Self::Own(Own::Decision { .. })
        )
    }
}

/// The result that the core waits for after it has started an operation on its own behalf.
#[derive(Clone, Debug)]
pub(crate) enum Own {
    /// The vote of a shard on a transaction.
    Vote {
        id: TransactionId,
        shard: ShardId,
        attempts: u32,
    },
    /// The commit of a transaction's decision in the log of its anchor shard.
    Decision { id: TransactionId, group: GroupId },
    /// The acknowledgment that a shard has applied a transaction's decision.
    Settle {
        anchor: GroupId,
        id: TransactionId,
        shard: ShardId,
    },
    /// The outcome of a transaction that is prepared in `group`.
    Inquiry { group: GroupId, id: TransactionId },
    /// The response to pinning one shard of a view.
    Pin(PinTarget),
    /// The confirmation that the pinned state of one shard of a view is valid.
    Confirm { view: u64, shard: ShardId },
    /// The progress of an origin group, from which a replica computes its staleness.
    Measure(Measuring),
    /// The response of one zone to a multi-zone read.
    ZoneRead(ZoneAnswer),
    /// A handover page for this successor group.
    Handover(GroupId, Box<HandoverRequest>),
    /// The response to a call that the mirroring of a keyspace requires.
    Mirror {
        keyspace: KeyspaceId,
        ask: MirrorAsk,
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
    Held(GroupId, Bytes, u64),
    /// A read was forwarded to another node.
    Forwarded(GroupId),
}

impl LevelWait {
    /// Returns the group whose replica has to catch up.
    pub(crate) const fn group(&self) -> GroupId {
        match self {
            Self::Read(group, _) | Self::Held(group, ..) | Self::Forwarded(group) => *group,
        }
    }
}

/// A committed write that waits for acknowledgments from other zones.
#[derive(Clone, Debug)]
pub(crate) struct Reach {
    pub(crate) group: GroupId,
    /// In a multi-zone group, a replica that has the log up to this index has the write.
    pub(crate) index: u64,
    /// The number of zones in which the write must be durable. 0 disables the wait, whatever the
    /// keyspace requires.
    pub(crate) zones: u16,
    /// The response to send once enough zones have the write.
    pub(crate) response: Response,
}

impl Reach {
    /// Returns the error for a write that had to reach `need` zones, but reached only `zones`.
    pub(crate) fn not_reached(&self, zones: Vec<ZoneId>, need: u16) -> Error {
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
        let effect = EffectOf::Unknown;
        Error::DeadlineExceeded { effect }
    }
}

/// An in-flight request with which a replica measures its staleness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Measuring {
    /// The group of the measuring replica.
    pub(crate) group: GroupId,
    /// The group whose leader received the request.
    pub(crate) origin: GroupId,
    /// The time at which the request was sent, by the replica's monotonic clock.
    pub(crate) asked_ns: u64,
}

/// Identifies the request that a multi-zone read has sent to one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ZoneAnswer {
    /// The id of the multi-zone read.
    pub(crate) id: u64,
    /// The zone that the request was sent to.
    pub(crate) zone: ZoneId,
    /// The recipient in that zone.
    pub(crate) asked: Asked,
    /// The number of attempts so far.
    pub(crate) attempts: u32,
}

/// The recipient of a multi-zone read within one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// The leader of a group, which returns the group's latest state.
    Leader(GroupId),
    /// A node with a replica or mirror of a shard, which returns the state of that copy.
    Holder(NodeId, ShardId),
}

/// An in-flight request that checks the state of some leases at the shard that stores them.
#[derive(Clone, Debug)]
pub(crate) struct LeaseCheck {
    /// The requesting group, which stores the attached keys.
    pub(crate) asking: GroupId,
    /// The group that stores the leases.
    pub(crate) home: GroupId,
    /// The leases, in the order of the request.
    pub(crate) leases: Vec<LeaseRef>,
}

/// The purpose of an internal call that mirroring makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MirrorAsk {
    /// Opens a view that becomes a cut.
    Opened { began: Now },
    /// Polls the home zone for its newest cut.
    Cut { sent_ns: u64 },
    /// Polls the progress of a mirrored shard.
    Part { shard: ShardId },
    /// Fetches a page of a shard.
    Page { shard: ShardId, view: u64 },
    /// Queries the generation that the holder of the mirror pointer serves.
    Pointer { sent_ns: u64 },
    /// Queries the generation that one node of a mirror zone serves.
    Shown { node: NodeId },
    /// Polls the progress of a shard on the node that it is relocating to.
    NextPart { shard: ShardId, round: u64 },
    /// Queries the generation that the next holder of the mirror pointer serves.
    NextHolder { round: u64 },
}

/// The error for a request whose mirrors did not confirm a cut in time. They may still receive the
/// cut later.
pub(crate) const UNSEEN: Error = Error::DeadlineExceeded {
    effect: EffectOf::Unknown,
};
