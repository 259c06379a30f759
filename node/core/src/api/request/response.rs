//! What a request is answered.

use meridian_causal::{CausalContext, Dot, OpId, ZoneId};
use serde::{Deserialize, Serialize};

use super::{Answer, GroupStatus, ZoneLag};
use crate::api::backup::Received;
use crate::api::copies::Copies;
use crate::api::inner::InnerResponse;
use crate::api::lease::Holding;
use crate::api::mirror::{MirrorStamp, MirrorStatus};
use crate::api::transaction::{OpenView, Transacted};
use crate::ids::{KeyspaceId, NodeId};

/// What a request is answered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The write stands.
    Written(Receipt),
    /// A read that the core served itself (it came forwarded). Reads of the driver come as
    /// [`ReleasedRead`](crate::api::output::ReleasedRead) instead.
    Read(Answer),
    /// The keyspace now exists.
    KeyspaceCreated(KeyspaceId),
    /// The alter is logged: the keyspace, and the one that is to succeed it, if it needs one.
    KeyspaceAltered {
        /// As it is now.
        keyspace: KeyspaceId,
        /// Takes over in the background.
        successor: Option<KeyspaceId>,
    },
    /// The keyspace is gone.
    KeyspaceDeleted(KeyspaceId),
    /// Lag of each other zone.
    Lag(Vec<ZoneLag>),
    /// Groups of this core.
    Groups(Vec<GroupStatus>),
    /// The transaction stands.
    Transacted(Box<Transacted>),
    /// The view is open.
    ViewOpened(OpenView),
    /// The view is closed, or never was.
    ViewClosed,
    /// From core to core, never to a driver.
    Inner(Box<InnerResponse>),
    /// The lease stands and has its full time from now on.
    LeaseHeld(Holding),
    /// The lease is given up.
    LeaseEnded,
    /// The mirrors of a keyspace.
    Mirror(Box<MirrorStatus>),
    /// What a node shows of a mirrored keyspace; `None` where it serves the keyspace itself.
    MirrorShown(Option<MirrorStamp>),
    /// The node is as it was asked for, or on its way there.
    NodeChanged(NodeId),
    /// The zone is there.
    ZoneAdded(ZoneId),
    /// Copies of shards.
    Copies(Box<Copies>),
    /// What was asked for a backup or a restore is noted.
    Backup(Received),
    /// Users and roles are as they were asked for from this revision on.
    UsersChanged(u64),
    /// A receipt and its number, between nodes alone.
    Counted(Receipt, i64),
    /// In these zones leases are granted again; none: they were granted everywhere. [`ZoneId::GLOBAL`]: in all together.
    LeasesFreed(Vec<ZoneId>),
}

impl Response {
    /// As it travels to another node.
    pub(crate) fn packed(self) -> Self {
        if let Self::Written(receipt) = &self
            && let Some(number) = receipt.number
        {
            return Self::Counted(receipt.clone(), number);
        }
        self
    }

    /// As it arrived from another node.
    pub(crate) fn unpacked(self) -> Self {
        if let Self::Counted(receipt, number) = self {
            return Self::Written(Receipt {
                number: Some(number),
                ..receipt
            });
        }
        self
    }
}

/// The acknowledgement of a write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Receipt {
    /// The dot it got.
    pub dot: Dot,
    /// The context the client may go on with.
    pub context: CausalContext,
    /// The zones that hold it durably.
    pub zones: Vec<ZoneId>,
    /// The op id it was sent with.
    pub op_id: OpId,
    /// An earlier attempt with the same op id had already taken effect.
    pub repeated: bool,
    /// `ack = all` was relaxed to a majority when this was said: zones are missing.
    pub degraded: bool,
    /// Of an add: the sum, as the zone knows it. Between nodes it travels beside the receipt ([`Response::Counted`]).
    #[serde(skip)]
    pub number: Option<i64>,
}
