//! Requests that cores send to each other, and their responses. They implement transactions, views,
//! read levels, mirroring and keyspace alters.
//!
//! A request is routed to the responsible core on any node. Drivers never send these requests or
//! see their responses. The `transactions` module describes which core sends which request, and
//! when.

use bytes::Bytes;
use meridian_causal::{Incarnation, OpId, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::alter_handover::{HandoverPage, HandoverRequest};
use crate::api::growth::PartGrowth;
use crate::api::mirror::{
    Cut, MirrorBase, MirrorPage, MirrorReceiveOrder, MirrorZoneReport, ServedGeneration,
    ShardMirrorReport,
};
use crate::api::read_levels::ZoneKeyState;
use crate::api::request::{Read, Request, Response};
use crate::api::transaction::{PrepareVote, TransactionId, TransactionPart, TxnDecision};
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};

/// A request from one core to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum InternalRequest {
    /// Prepares a shard's part of a transaction.
    Prepare(PrepareRequest),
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
    /// Queries the outcome of a transaction from its anchor shard, which stores the decision to
    /// commit or abort.
    QueryOutcome {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The transaction's anchor shard, which stores the decision to commit or abort.
        shard: ShardId,
        /// The id of the transaction attempt.
        id: TransactionId,
    },
    /// Retains (pins) a shard's current state as its part of a view. The group holds back its
    /// responses until the view is confirmed.
    ViewPin {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The id of the view that is being opened.
        id: u64,
    },
    /// Reports that every shard has retained (pinned) its state for a consistent snapshot, so the
    /// group may send the responses that it held back. The leader responds once it has confirmed
    /// that no other replica led the group in the meantime.
    ViewConfirm {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The id of the view that is being opened.
        id: u64,
        /// For each shard, the node that retains its state for the snapshot, and the log index of
        /// that state.
        pins: Vec<(NodeId, u64)>,
    },
    /// Queries the leader of a shard in one zone for the writes that it has received, in order to
    /// measure staleness. The leader first confirms its leadership.
    MeasureStaleness {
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
    /// Releases the state that a shard retained for a view.
    ViewDrop {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The id of the view to release.
        id: u64,
    },
    /// Reports the state of a mirror zone and requests the newest cut of the keyspace. Sent by the
    /// node that coordinates the zone's mirror to the leader of the first shard.
    MirrorCut {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The requesting zone.
        zone: ZoneId,
        /// The snapshots that the mirror zone currently serves and is receiving.
        report: MirrorZoneReport,
    },
    /// Fetches a page of a snapshot for a mirror, from the node that retains the shard's state for
    /// that snapshot.
    MirrorFetch(MirrorFetch),
    /// Instructs the node that mirrors a shard to copy a new snapshot from the home zone. Sent by
    /// the node that coordinates the zone's mirror.
    MirrorReceive {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The snapshot to copy and the generation number to store it under, if there is one to
        /// copy.
        order: Option<MirrorReceiveOrder>,
        /// The number of the generation that the mirror zone serves.
        served_generation: u64,
    },
    /// Asks the node that coordinates a zone's mirror which generation the zone serves. Sent within
    /// a mirror zone.
    MirrorPointer {
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// Requests a page of leases and transaction op ids. While a keyspace is altered, a new group
    /// sends it to the leader of an old group that it replaces.
    Handover(HandoverRequest),
    /// Like `MirrorFetch`, from a zone that has two replicas of the shard.
    MirrorReplicaFetch {
        /// The page request. Its `since` describes the sender's replica only.
        fetch: MirrorFetch,
        /// A log position that both replicas are known to have. The home zone may drop the
        /// tombstones up to it.
        confirmed: Option<(Incarnation, u64)>,
    },
    /// Fetches a page of a generation from the other replica of a mirrored shard, in the same zone.
    MirrorPartnerFetch(MirrorPartnerFetch),
    /// Queries a node for its own copy of a mirror's pointer. Sent by the mirror's coordinator, which
    /// may have been absent while another node advanced the pointer.
    MirrorPeerPointer {
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// Like `Prepare`, if the `otherwise` branch writes another number of shards, which is the second
    /// field.
    PrepareBranches(PrepareRequest, u16),
    /// Waits until a shard has applied the parts that are prepared in it, and until `zones` zones have all
    /// writes that it has made by then. The response is [`Response::ZonesHolding`].
    AwaitZones {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The op id of the transaction that waits.
        op_id: OpId,
        /// The number of zones, including the shard's own.
        zones: u16,
    },
    /// Reports to a new leader how much time the leases have left. It has no response.
    LeaseTimes(LeaseTimes),
    /// Requests the effect that a part of a transaction would have on the size of a keyspace that is at its quota.
    /// From feature level `VISIBLE_BYTES`.
    MeasureGrowth {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The shard's part.
        part: TransactionPart,
    },
}

/// The time that a shard's leases have left, according to its previous leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTimes {
    /// The shard's group.
    pub group: GroupId,
    /// The term in which the sender led the group.
    pub term: u64,
    /// The fencing token of each lease, with its remaining time in milliseconds.
    pub remaining_ms: Vec<(u64, u64)>,
}

/// A request for one page of a generation, from one replica of a mirrored shard to the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPartnerFetch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The number of the requested generation.
    pub generation: u64,
    /// The id of the home zone's snapshot that the requested generation copies.
    pub view: u64,
    /// The newest generation that the sender has, if any.
    pub base: Option<MirrorBase>,
    /// The first key of the page.
    pub from: Bytes,
}

/// A mirror's request for one page of the changes to a shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MirrorFetch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The id of the home zone's snapshot to read from.
    pub view: u64,
    /// The requesting zone.
    pub zone: ZoneId,
    /// The log position of the snapshot that the mirror zone already has, or `None` if it has none.
    /// It consists of the incarnation that identifies the log, and the log index.
    pub since: Option<(Incarnation, u64)>,
    /// The first key of the page.
    pub from: Bytes,
    /// Consecutive key ranges that start at `from`. Each is given by its end (exclusive; empty for
    /// the end of the shard) and the hash of the zone's data in it.
    ///
    /// Used by a zone that has no snapshot copy yet, but has data from before the keyspace was
    /// altered.
    pub range_hashes: Vec<(Bytes, u128)>,
}

/// A two-phase commit request to prepare one shard's part of a transaction that another shard (the
/// anchor shard) decides.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrepareRequest {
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
    /// The number of shards that the `then` branch writes. Before feature level `WRITTEN_PARTS`, it also
    /// counts those that are only read.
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
    Voted(PrepareVote),
    /// The shard has applied the outcome of the transaction.
    Resolved,
    /// The outcome of the transaction, or `None` while it is undecided.
    Outcome(Option<TxnDecision>),
    /// The shard has retained its current state for the requested snapshot.
    ViewPinned {
        /// The log index of the state that the shard retains for the snapshot.
        index: u64,
    },
    /// The shard has had the same leader since it retained its state for the snapshot.
    ViewConfirmed,
    /// The replication progress of a shard's leader after it confirmed its leadership, from which
    /// staleness is computed.
    StalenessMeasured {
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
    /// The newest cut that the requesting mirror zone does not serve yet.
    MirrorCut {
        /// The snapshot that is offered to the mirror and its age in milliseconds, or `None` if
        /// there is no newer one.
        offer: Option<(Cut, u64)>,
    },
    /// One page of the changes to a shard.
    MirrorPage(Box<MirrorPage>),
    /// The shard has a prepared transaction that is not resolved yet. The caller must retry later.
    MirrorWait,
    /// The progress of one shard's mirror.
    MirrorProgress(ShardMirrorReport),
    /// The generation that the mirror zone serves, and an upper bound of its age in milliseconds,
    /// if known.
    MirrorPointer(Option<(ServedGeneration, Option<u64>)>),
    /// A page of the transaction op ids and leases of a group that a keyspace alter replaces.
    HandoverPage(Box<HandoverPage>),
    /// A node's own copy of a mirror's pointer.
    MirrorPeerPointer {
        /// The pointer, and an upper bound of its age in milliseconds, if known.
        pointer: Option<(ServedGeneration, Option<u64>)>,
        /// The revision of the node's catalog, or `None` while the node is advancing the pointer.
        idle_revision: Option<u64>,
    },
    /// The response to `MeasureGrowth`.
    Growth(PartGrowth),
}

impl InternalRequest {
    /// Returns whether this request helps to finish a transaction whose parts are prepared.
    pub const fn ends_transaction(&self) -> bool {
        matches!(self, Self::Resolve { .. } | Self::QueryOutcome { .. })
    }

    /// Returns the keyspace and shard that this request addresses.
    pub fn target_shard(&self) -> (KeyspaceId, ShardId) {
        match self {
            Self::Prepare(prepare) | Self::PrepareBranches(prepare, _) => {
                (prepare.keyspace, prepare.shard)
            }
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
            | Self::MeasureStaleness { keyspace, shard }
            | Self::MeasureGrowth {
                keyspace, shard, ..
            }
            | Self::AwaitZones {
                keyspace, shard, ..
            }
            | Self::ZoneKeyState {
                keyspace, shard, ..
            }
            | Self::ViewDrop {
                keyspace, shard, ..
            }
            | Self::MirrorReceive {
                keyspace, shard, ..
            } => (*keyspace, *shard),
            Self::MirrorFetch(fetch) | Self::MirrorReplicaFetch { fetch, .. } => {
                fetch.keyspace_and_shard()
            }
            Self::MirrorPartnerFetch(fetch) => (fetch.keyspace, fetch.shard),
            Self::LeaseTimes(times) => (times.group.keyspace, times.group.shard),
            Self::Handover(request) => (request.source.keyspace, request.source.shard),
            Self::MirrorCut { keyspace, .. }
            | Self::MirrorPointer { keyspace }
            | Self::MirrorPeerPointer { keyspace } => (*keyspace, ShardId(0)),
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
