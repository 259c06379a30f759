//! What is pending: every kind of thing that a request, or the core itself, waits for.

use bytes::Bytes;
use meridian_causal::{OpId, ZoneId};

use crate::api::handover::HandoverRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::request::{Read, Response};
use crate::api::transaction::TransactionId;
use crate::error::{EffectOf, Error};
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use crate::time::Now;

/// What is waited for.
#[derive(Clone, Debug)]
pub(crate) enum What {
    /// A write's commit in a group, and that so many zones hold it.
    Write(GroupId, OpId, u16),
    /// Other zones, for a write that is committed.
    Reach(Box<Reach>),
    /// A read index in a group.
    Read(GroupId, Box<Read>),
    /// The same, for a replica that measures its age.
    Measure(GroupId),
    /// A change of the catalog.
    Control,
    /// Another node's answer; this is said when none comes.
    Forwarded(Error),
    /// What became of a transaction, at the shard that decides.
    Inquire(GroupId, TransactionId),
    /// That a group was led by this node all the while since a view was taken.
    Confirm(GroupId, u64),
    /// That what a group holds back, and a view shows, has left.
    Pin(GroupId, u64),
    /// The commit of an acquisition in a group.
    Acquire(GroupId, Box<LeaseAcquire>),
    /// A read index in a group, for a renewal.
    Renew(GroupId, LeaseRef),
    /// The commit of a lease's end in a group.
    EndLease(GroupId),
    /// What another shard says of leases.
    LeaseCheck(Box<LeaseCheck>),
    /// A level of a read or write.
    Level(Box<LevelWait>),
    /// That every mirror shows a cut that is taken from now on.
    Mirrored,
    /// For the core's own doing.
    Own(Own),
}

impl What {
    /// The group in which it is waited for.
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

    /// Whether it may be done though nobody sees it: it is in a log, or on its way there.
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

/// What the core itself asked for.
#[derive(Clone, Debug)]
pub(crate) enum Own {
    /// The vote of a shard.
    Vote {
        id: TransactionId,
        shard: ShardId,
        attempts: u32,
    },
    /// The decision, in the log of the group that decides.
    Decision { id: TransactionId, group: GroupId },
    /// That a shard has followed a decision.
    Settle {
        anchor: GroupId,
        id: TransactionId,
        shard: ShardId,
    },
    /// What became of a transaction that is prepared in a group.
    Inquiry { group: GroupId, id: TransactionId },
    /// A shard's part of a view.
    Pin(PinTarget),
    /// That a shard's part of a view is good.
    Confirm { view: u64, shard: ShardId },
    /// What an origin of a replica has, for the replica's age.
    Measure(Measuring),
    /// A zone's part of a read.
    ZoneRead(ZoneAnswer),
    /// A handover page for this successor group.
    Handover(GroupId, Box<HandoverRequest>),
    /// Something for the mirrors' sake.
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

/// Why a request waits here.
#[derive(Clone, Debug)]
pub(crate) enum LevelWait {
    /// A read, for the replica of a group to be further.
    Read(GroupId, Box<Read>),
    /// What this node holds of a key in a group, once it has applied this entry.
    Held(GroupId, Bytes, u64),
    /// A read that another node was asked for.
    Forwarded(GroupId),
}

impl LevelWait {
    /// The group whose replica is to be further.
    pub(crate) const fn group(&self) -> GroupId {
        match self {
            Self::Read(group, _) | Self::Held(group, ..) | Self::Forwarded(group) => *group,
        }
    }
}

/// A committed write that waits for other zones.
#[derive(Clone, Debug)]
pub(crate) struct Reach {
    pub(crate) group: GroupId,
    /// In a group that spans zones: whoever holds its log up to here holds the write.
    pub(crate) index: u64,
    /// How many zones are to hold it; 0 where none is waited for, whatever the keyspace asks for.
    pub(crate) zones: u16,
    /// What is said then.
    pub(crate) response: Response,
}

impl Reach {
    /// The answer when so many zones were to hold it, and only these do.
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

/// A question of a replica on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Measuring {
    /// The replica's group.
    pub(crate) group: GroupId,
    /// Whose leader was asked.
    pub(crate) origin: GroupId,
    /// When, by the replica's own clock.
    pub(crate) asked_ns: u64,
}

/// A zone's part of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ZoneAnswer {
    /// The read.
    pub(crate) id: u64,
    /// The zone.
    pub(crate) zone: ZoneId,
    /// Who was asked there.
    pub(crate) asked: Asked,
    /// How often.
    pub(crate) attempts: u32,
}

/// Who is asked in a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// The leader of a group, for what is newest in it.
    Leader(GroupId),
    /// A node with a replica or a mirror of a shard, for what that holds.
    Holder(NodeId, ShardId),
}

/// A question to the home shard of some leases.
#[derive(Clone, Debug)]
pub(crate) struct LeaseCheck {
    /// The group that holds the attached keys.
    pub(crate) asking: GroupId,
    /// The group of the leases.
    pub(crate) home: GroupId,
    /// The leases, in the order of the question.
    pub(crate) leases: Vec<LeaseRef>,
}

/// What is asked for the mirrors' sake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MirrorAsk {
    /// A view, to be a cut.
    Opened { began: Now },
    /// The newest cut of the home zone.
    Cut { sent_ns: u64 },
    /// How far a shard's part is.
    Part { shard: ShardId },
    /// A page of a shard.
    Page { shard: ShardId, view: u64 },
    /// What the holder shows.
    Pointer { sent_ns: u64 },
    /// What a node of a mirror zone shows.
    Shown { node: NodeId },
    /// How far a shard's part is on the node that it moves to.
    NextPart { shard: ShardId, round: u64 },
    /// What the node shows that is to hold the pointer.
    NextHolder { round: u64 },
}

/// What is said when a mirror was not seen to be there in time: it may come yet.
pub(crate) const UNSEEN: Error = Error::DeadlineExceeded {
    effect: EffectOf::Unknown,
};
