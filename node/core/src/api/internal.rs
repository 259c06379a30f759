//! Requests that cores send to each other for transactions, views, read levels, mirrors and alters,
//! and their responses.
//!
//! A request is routed to the responsible core on any node. Drivers never send these requests or
//! see their responses. The `transactions` module describes which core sends which request, and
//! when.

use bytes::Bytes;
use meridian_causal::{Incarnation, OpId, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::handover::{HandoverPage, HandoverRequest};
use crate::api::levels::ZoneKeyState;
use crate::api::mirror::{
    Cut, MirrorPage, MirrorPointer, ReceiveOrder, ShardMirrorReport, ZoneReport,
};
use crate::api::request::{Read, Request, Response};
use crate::api::transaction::{TransactionId, TransactionPart, TxnDecision, Vote};
use crate::ids::{KeyspaceId, NodeId, ShardId};

/// A request from one core to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum InternalRequest {
    /// Prepares a shard's part of a transaction.
    Prepare(Prepare),
    /// Sends the outcome of a transaction to a shard that prepared a part of it.
    Resolve {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard that prepared a part.
        shard: ShardId,
        /// The id of the transaction attempt.
        id: TransactionId,
        /// The outcome of the attempt.
        verdict: TxnDecision,
    },
    /// Queries the anchor shard for the outcome of a transaction.
    QueryOutcome {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The anchor shard.
        shard: ShardId,
        /// The id of the transaction attempt.
        id: TransactionId,
    },
    /// Pins a shard's current state for a view. The group holds back its responses from then on.
    ViewPin {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The id of the view.
        id: u64,
    },
    /// Reports that all shards of a view are pinned, so the group may send the responses that it
    /// held back. The leader responds once it has confirmed that no other replica led the group in
    /// the meantime.
    ViewConfirm {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The id of the view.
        id: u64,
        /// For each shard, the node that pinned it and the log index at which it was pinned.
        pins: Vec<(NodeId, u64)>,
    },
    /// Queries the leader of a shard in one zone for the writes that it has received, in order to
    /// measure staleness. The leader first confirms its leadership.
    Measure {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
    /// Reads from the shard's group in another zone.
    Read {
        /// The shard.
        shard: ShardId,
        /// The read request.
        read: Box<Read>,
    },
    /// Queries a node for its zone's state of a key, in a keyspace whose zones all follow one log
    /// (`sync` or `snapshot`).
    ZoneKeyState {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The key.
        key: Bytes,
    },
    /// Releases the state that a shard pinned for a view.
    ViewDrop {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The id of the view.
        id: u64,
    },
    /// Reports the state of a mirror zone and requests the newest cut. Sent by the zone's mirror
    /// coordinator to the leader of the first shard.
    MirrorCut {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The requesting zone.
        zone: ZoneId,
        /// The generation that the zone serves and the cut that it is receiving.
        report: ZoneReport,
    },
    /// Fetches a page of a cut from the node that pinned the shard for that cut.
    MirrorFetch(MirrorFetch),
    /// Instructs the node that mirrors a shard to receive a generation. Sent by the zone's mirror
    /// coordinator.
    MirrorReceive {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The generation to receive, if any.
        order: Option<ReceiveOrder>,
        /// The generation that the zone serves.
        served_generation: u64,
    },
    /// Queries the mirror coordinator for the generation that its zone serves. Sent within a mirror
    /// zone.
    MirrorPointer {
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// From a successor group to the leader of an old group, during an alter.
    Handover(HandoverRequest),
}

/// A mirror's request for one page of the changes to a shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MirrorFetch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The id of the cut's view.
    pub view: u64,
    /// The requesting zone.
    pub zone: ZoneId,
    /// The log (identified by its incarnation) and the log index of the generation that the zone
    /// has, or `None` if it has none.
    pub since: Option<(Incarnation, u64)>,
    /// The first key of the page.
    pub from: Bytes,
    /// Consecutive key ranges that start at `from`. Each is given by its end (exclusive; empty for
    /// the end of the shard) and the hash of the zone's data in it.
    ///
    /// Used by a zone that has no generation yet, but has data of the predecessor keyspace.
    pub range_hashes: Vec<(Bytes, u128)>,
}

/// A request to prepare one shard's part of a transaction that has a different anchor shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Prepare {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The id of the transaction attempt.
    pub id: TransactionId,
    /// The op id of the transaction.
    pub op_id: OpId,
    /// The anchor shard, which stores the decision to commit or abort.
    pub anchor: ShardId,
    /// The number of participating shards.
    pub parts: u16,
    /// The comparisons and actions for this shard.
    pub part: TransactionPart,
    /// Whether a failed comparison rejects the transaction, because it has no `otherwise` actions.
    pub reject_on_mismatch: bool,
}

/// The response to an [`InternalRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum InternalResponse {
    /// The shard has prepared its part of the transaction, and returns its vote.
    Voted(Vote),
    /// The shard has applied the outcome of the transaction.
    Resolved,
    /// The outcome of the transaction, or `None` while it is undecided.
    Outcome(Option<TxnDecision>),
    /// The shard is pinned for the view.
    ViewPinned {
        /// The log index at which the shard was pinned.
        index: u64,
    },
    /// The shard has had the same leader since it was pinned.
    ViewConfirmed,
    /// The state of a leader after it confirmed its leadership.
    Measured {
        /// The index of the last log entry that the leader has applied.
        index: u64,
        /// The writes that the leader has received.
        received: VersionVector,
        /// The staleness of the leader's data relative to each other zone for which it is known, in
        /// milliseconds.
        ages: Vec<(ZoneId, u64)>,
    },
    /// A replica's state of the key.
    ZoneKeyState(Box<ZoneKeyState>),
    /// The newest cut that the requesting zone does not serve yet.
    MirrorCut {
        /// The cut and its age in milliseconds, or `None` if there is no such cut.
        offer: Option<(Cut, u64)>,
    },
    /// One page of the changes to a shard.
    MirrorPage(Box<MirrorPage>),
    /// The shard has a prepared transaction that is not resolved yet. The caller must retry later.
    MirrorWait,
    /// The progress of one shard's mirror.
    MirrorProgress(ShardMirrorReport),
    /// The generation that the zone serves, and an upper bound of its age in milliseconds, if
    /// known.
    MirrorPointer(Option<(MirrorPointer, Option<u64>)>),
    /// A page of an old group's transaction op ids and leases.
    HandoverPage(Box<HandoverPage>),
}

impl InternalRequest {
    /// Returns whether this request helps to finish a transaction whose parts are prepared.
    pub const fn ends_transaction(&self) -> bool {
        matches!(self, Self::Resolve { .. } | Self::QueryOutcome { .. })
    }

    /// Returns the keyspace and shard that this request addresses.
    pub fn target_shard(&self) -> (KeyspaceId, ShardId) {
        match self {
            Self::Prepare(prepare) => (prepare.keyspace, prepare.shard),
            Self::Read { shard, read } => (read.keyspace, *shard),
            Self::Resolve {
                keyspace, shard, ..
            }
            | Self::QueryOutcome {
                keyspace, shard, ..
            }
            | Self::ViewPin {
                keyspace, shard, ..
            }
            | Self::ViewConfirm {
                keyspace, shard, ..
            }
            | Self::Measure { keyspace, shard }
            | Self::ZoneKeyState {
                keyspace, shard, ..
            }
            | Self::ViewDrop {
                keyspace, shard, ..
            }
            | Self::MirrorReceive {
                keyspace, shard, ..
            } => (*keyspace, *shard),
            Self::MirrorFetch(fetch) => fetch.keyspace_and_shard(),
            Self::Handover(request) => (request.source.keyspace, request.source.shard),
            Self::MirrorCut { keyspace, .. } | Self::MirrorPointer { keyspace } => {
                (*keyspace, ShardId(0))
            }
        }
    }
}

impl From<InternalRequest> for Request {
    fn from(internal: InternalRequest) -> Self {
        Self::Internal(Box::new(internal))
    }
}

impl From<InternalResponse> for Response {
    fn from(internal: InternalResponse) -> Self {
        Self::Internal(Box::new(internal))
    }
}
