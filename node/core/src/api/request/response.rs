//! The responses that a core returns for successful requests.

use meridian_causal::{CausalContext, Dot, MemberResult, OpId, ZoneId};

use super::{GroupStatus, ReadResult, ZoneLag};
use crate::api::backup::LoadProgress;
use crate::api::backup::RestoreProgress;
use crate::api::internal_requests::InternalResponse;
use crate::api::lease::LeaseGrant;
use crate::api::mirror::{MirrorReadInfo, MirrorStatus};
use crate::api::quorum_recovery::CoreSurvey;
use crate::api::replica_health::ReplicaHealth;
use crate::api::transaction::{TransactionResult, ViewHandle};
use crate::api::transaction_log::LogPage;
use crate::ids::{KeyspaceId, NodeId};

/// The response to a successful `Request`.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The write is committed.
    Written(Receipt),
    /// The result of a read that another core forwarded, and that this core served itself. For a
    /// read from its own server or simulator, the core outputs a
    /// [`ReleasedRead`](crate::api::inputs_outputs::ReleasedRead) instead.
    Read(ReadResult),
    /// The keyspace was created.
    KeyspaceCreated(KeyspaceId),
    /// The change to the keyspace is recorded in the log of the cluster's metadata.
    KeyspaceAltered {
        /// The id of the current keyspace.
        keyspace: KeyspaceId,
        /// The new keyspace that replaces this one in the background, if the change needs new Raft
        /// groups.
        successor: Option<KeyspaceId>,
    },
    /// The shard's leader would accept a put.
    Writable,
    /// The zones that have the awaited writes.
    ZonesHolding(Vec<ZoneId>),
    /// A page of a shard's transaction log.
    TransactionLog(Box<LogPage>),
    /// The keyspace was deleted.
    KeyspaceDeleted(KeyspaceId),
    /// The replication lag of each other zone.
    Lag(Vec<ZoneLag>),
    /// The status of each group on this core.
    Groups(Vec<GroupStatus>),
    /// The transaction is committed.
    Transacted(Box<TransactionResult>),
    /// The requested view is open.
    ViewOpened(ViewHandle),
    /// The view is closed, or never existed.
    ViewClosed,
    /// A response that is sent only between cores, never to the server or simulator that runs them.
    Internal(Box<InternalResponse>),
    /// The lease is held, and is valid for its full TTL from now.
    LeaseHeld(LeaseGrant),
    /// The lease was released.
    LeaseEnded,
    /// The status of a keyspace's mirrors.
    Mirror(Box<MirrorStatus>),
    /// The snapshot copy that this node serves of a mirrored keyspace, or `None` if the node serves
    /// the keyspace itself rather than a mirror.
    MirrorGeneration(Option<MirrorReadInfo>),
    /// The requested change to the node is complete or in progress.
    NodeChanged(NodeId),
    /// The zone exists.
    ZoneAdded(ZoneId),
    /// The core's report on which replicas are present.
    ReplicaHealth(Box<ReplicaHealth>),
    /// The request from a backup or a restore was recorded.
    Backup(RestoreProgress),
    /// The progress of a restore's sorted stream.
    RestoreLoaded(LoadProgress),
    /// The requested change to users or roles is in effect from this revision on.
    UsersChanged(u64),
    /// The zones that now grant leases again. Empty if no zone was waiting for lost leases to
    /// expire. [`ZoneId::GLOBAL`] denotes the groups that span all zones.
    LeasesFreed(Vec<ZoneId>),
    /// The state of a core after a step of a recovery.
    Surveyed(Box<CoreSurvey>),
    /// The index of the applied log entry that has removed the traces of an erasure.
    Erased(u64),
}

/// The acknowledgment of a write.
#[derive(Clone, Debug, PartialEq)]
pub struct Receipt {
    /// The unique id that was assigned to the write.
    pub dot: Dot,
    /// The causal context that the client can use for its next write.
    pub context: CausalContext,
    /// The zones that store the write durably.
    pub zones: Vec<ZoneId>,
    /// The op id of the request.
    pub op_id: OpId,
    /// Whether an earlier attempt with the same op id had already taken effect.
    pub repeated: bool,
    /// Whether `ack = all` was relaxed to a majority for this response, because zones were
    /// unavailable.
    pub degraded: bool,
    /// For a counter increment, the counter's new value in this zone.
    pub number: Option<i64>,
    /// For a change of members, the result of each operation.
    pub results: Vec<MemberResult>,
}
