//! The inputs that a driver (the server or the simulator) passes to a core, and the outputs that
//! the core returns.

use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{Dot, MemberResult, OpId};
use meridian_storage::{Batch, Durability, View};

use crate::api::live_versions::LiveVersions;
use crate::api::message_relay::PeerRoutes;
use crate::api::mirror::MirrorReadInfo;
use crate::api::node_condition::NodeCondition;
use crate::api::peer_message::PeerMessage;
use crate::api::read_levels::{ReadMetadata, ShardSession};
use crate::api::request::{DriverRequest, Query, ReadLevel, ReadResult, Response};
use crate::api::request_wait::RequestWait;
use crate::api::restart_reason::RestartReason;
use crate::api::round_gets::{RoundGet, RoundValue};
use crate::api::store_validity::StoreValidity;
use crate::catalog::Catalog;
use crate::catalog::feature_level::VersionAnnouncement;
use crate::catalog::users::Users;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, RequestId};

/// An event that the driver passes to a core.
#[derive(Clone, Debug)]
pub enum Input {
    /// Advances the core's timers. Sent every [`tick_ms`](crate::config::Timing::tick_ms).
    Tick,
    /// A message from another node.
    Peer {
        /// The node that sent it.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A request from a client or an operator.
    Request {
        /// The id that the server or simulator has assigned to the request.
        id: RequestId,
        /// The monotonic time after which the caller no longer needs the response.
        deadline_ns: u64,
        /// The request.
        request: DriverRequest,
    },
    /// Linearizable gets for shards of this core. They are answered in [`Outputs::gets`] within
    /// [`CARRIER_MS_MAX`](crate::limits::CARRIER_MS_MAX) and a tick.
    Gets {
        /// The id that the driver has assigned to the batch.
        id: RequestId,
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The gets.
        gets: Vec<RoundGet>,
    },
    /// The driver has executed a released read that failed, or that another node had forwarded. The core
    /// responds to it, after a failure with another replica's result if possible.
    ReadFinished {
        /// The read.
        read: Box<ReleasedRead>,
        /// Its result.
        result: Box<Result<ReadResult, Error>>,
    },
    /// New cluster metadata, which core 0 maintains and passes to the other cores of the node.
    Catalog(Arc<Catalog>),
    /// The health of a node, such as a full disk. Another node reports its own condition, and the
    /// server or simulator determines that of this node.
    NodeCondition {
        /// The node.
        node: NodeId,
        /// The node's condition.
        condition: NodeCondition,
    },
    /// Whether the node may serve from its store. The other cores receive core 0's result, and core
    /// 0 receives the notification that the node was removed.
    StoreValidity(StoreValidity),
    /// The routes to unreachable nodes, as determined by core 0, for the other cores.
    PeerRoutes(Arc<PeerRoutes>),
    /// Notifies the other cores that core 0 has detected that the store was rolled back to an old
    /// copy.
    StoreRolledBack,
    /// The version information that another node announced when its link connected. Sent to core 0.
    VersionAnnounced {
        /// The node.
        node: NodeId,
        /// The announcement, or `None` if the link has disconnected.
        announcement: Option<VersionAnnouncement>,
    },
}

/// The outputs of a core. The driver drains all of them after each event loop iteration.
#[derive(Debug, Default)]
pub struct Outputs {
    /// Messages to other nodes, in sending order for each node.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// Responses to requests. The response to a write appears only after the state that it
    /// acknowledges is durable (invariant 9).
    pub replies: Vec<(RequestId, Result<Response, Error>)>,
    /// Reads that the server or simulator may now serve with [`serve`](crate::reads::serve), from
    /// the storage engine's current state or a later one.
    pub reads: Vec<ReleasedRead>,
    /// The results of each [`Input::Gets`]. A get without a result must be sent as a request, which also reports any error.
    pub gets: Vec<(RequestId, Vec<Option<RoundValue>>)>,
    /// Range reads that other nodes have forwarded. The driver executes them on another thread, and passes
    /// their results to [`Input::ReadFinished`].
    pub peer_reads: Vec<ReleasedRead>,
    /// The new catalog, if it changed. For the other cores and the server.
    pub catalog: Option<Arc<Catalog>>,
    /// The new users and roles, if they changed. For the server.
    pub users: Option<Arc<Users>>,
    /// The new validity of the store, if it changed. For the other cores and the server.
    pub store_validity: Option<StoreValidity>,
    /// The new routes to unreachable nodes, if they changed. For the other cores.
    pub peer_routes: Option<Arc<PeerRoutes>>,
    /// For each entry of `replies` to a read that any replica could serve, the node that served it.
    pub read_responders: Vec<(RequestId, NodeId)>,
    /// The requests that have begun to wait for something else, in order.
    pub waits: Vec<(RequestId, RequestWait)>,
    /// Whether the store was found to be rolled back to an old copy. The other cores must receive
    /// this before they learn that the store is valid.
    pub is_rolled_back: bool,
    /// Events for the simulator's checkers. Empty unless observation is enabled in the core's
    /// configuration.
    pub observations: Vec<Observation>,
    /// Events for the server to log.
    pub notices: Vec<OperatorNotice>,
    /// The groups that have new changes for watchers once the current storage batch is written.
    pub changed: Vec<GroupId>,
    /// The total size of the large values that the core has read into these outputs.
    pub value_bytes: usize,
}

impl Outputs {
    /// Returns the response to a read that the core has served itself, or `OVERLOADED` if it has a large
    /// value and these outputs already hold `bytes_max` of such values.
    pub(crate) fn admit_read(
        &mut self,
        result: ReadResult,
        bytes_max: usize,
    ) -> Result<Response, Error> {
        let bytes = result.large_value_bytes();
        if bytes > 0 && self.value_bytes >= bytes_max {
            let what = "the memory for unsent responses".to_owned();
            return Err(Error::Overloaded { what });
        }
        self.value_bytes = self.value_bytes.saturating_add(bytes);
        Ok(Response::Read(result))
    }

    /// Returns the result of a background task's read, or reports its error and returns `None`. The
    /// task retries later.
    pub(crate) fn ok_or_report<T>(&mut self, read: Result<T, Error>) -> Option<T> {
        read.inspect_err(|error| self.report_read_error(error)).ok()
    }

    /// Reports a failed read for the server's log: either the stored bytes are corrupt, or the disk
    /// has failed.
    pub(crate) fn report_read_error(&mut self, error: &Error) {
        let detail = error.to_string();
        self.notices.push(if *error == Error::Poisoned {
            OperatorNotice::StoreFailed
        } else {
            OperatorNotice::Damaged { detail }
        });
    }
}

/// A read whose consistency requirement is met, so that the driver may serve it from storage, now
/// or later.
#[derive(Clone, Debug)]
pub struct ReleasedRead {
    /// The id that the driver or the forwarding node has assigned to the request.
    pub id: RequestId,
    /// The forwarding node, for a read in [`Outputs::peer_reads`].
    pub peer: Option<NodeId>,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The query to run.
    pub query: Query,
    /// The snapshot to read, if the read must not see a later state of the engine.
    pub pinned: Option<PinnedSnapshot>,
    /// The group's applied index when it cleared the read for serving. 0 for a read of a view.
    pub(crate) applied: u64,
    /// Versions that expire by this time are hidden, even if their expiry is not logged yet. With
    /// `None`, the stored state is returned as it is.
    pub(crate) expired_by_ms: Option<u64>,
    /// The metadata to add to the result, if the result must be a [`ReadResult::Annotated`].
    pub(crate) metadata: Option<ReadMetadata>,
    /// For a read of a mirror, the generation to read.
    pub(crate) mirror: Option<MirrorReadInfo>,
    /// The level and the session of the request, if another replica can serve it.
    pub(crate) request: Option<(ReadLevel, Option<Box<ShardSession>>)>,
}

/// An immutable snapshot of the engine, with records that override those in the snapshot.
#[derive(Clone)]
pub struct PinnedSnapshot {
    pub(crate) view: Arc<dyn View>,
    /// The records of transactions that belong to this snapshot but were resolved after it was
    /// taken.
    pub(crate) overlay: Vec<(Bytes, Option<Bytes>)>,
}

impl std::fmt::Debug for PinnedSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PinnedState")
            .field("over", &self.overlay.len())
            .finish_non_exhaustive()
    }
}

/// The storage writes of one turn. The driver must write them atomically before it calls
/// [`Core::on_batch_written`](crate::Core::on_batch_written).
#[derive(Debug)]
pub struct TurnBatch {
    /// The storage writes of all of the core's Raft groups.
    pub batch: Batch,
    /// Whether the batch must be on disk before the call to `on_batch_written`.
    pub durability: Durability,
}

/// An internal event of the core that the simulator's checkers can observe.
#[derive(Clone, Debug, PartialEq)]
pub enum Observation {
    /// An entry was applied on this replica.
    Applied {
        /// The group.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// A hash of all writes of the entry. It is equal on every replica (invariant 10).
        writes_hash: u64,
    },
    /// A write took effect, either originally in this group or by replication.
    Effect {
        /// The group.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// The write's unique id.
        dot: Dot,
        /// The key.
        key: Bytes,
        /// The write's op id.
        op_id: Option<OpId>,
    },
    /// A transaction that writes has committed in its anchor shard, which stores the decision. A
    /// retry that finds it committed is not reported.
    Committed {
        /// The group of the shard that decided the transaction.
        group: GroupId,
        /// The transaction's op id.
        op_id: OpId,
    },
    /// A version has expired on this replica.
    VersionExpired {
        /// The op id of the write that created the version.
        op_id: OpId,
    },
    /// This replica checked a client's write against the state of its key, in a log entry that
    /// carries a wall-clock time on which a majority of nodes agrees.
    WriteChecked {
        /// The key.
        key: Bytes,
        /// The entry's wall-clock time, on which a majority of nodes agrees, in milliseconds
        /// since 1970.
        agreed_ms: u64,
        /// The earliest expiry time among the live versions that the entry found in the key.
        earliest_expiry_ms: Option<u64>,
    },
    /// This replica executed a client's write that returns a number or the results of operations on
    /// members. A retry of an executed write is not reported.
    WriteResult {
        /// The replica's group.
        group: GroupId,
        /// The write's op id.
        op_id: OpId,
        /// The new value of a counter, or the number of changed map fields.
        number: Option<i64>,
        /// The result of each operation on members.
        results: Vec<MemberResult>,
    },
    /// An entry is durable in the log of this replica of a multi-zone group.
    Durable {
        /// The group.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// The entry's term.
        term: u64,
    },
    /// A witness no longer stores the entries up to this one, or has skipped them.
    WitnessDiscarded {
        /// The group.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// The entry's term.
        term: u64,
    },
    /// An entry wrote a key's record on this replica.
    Stored {
        /// The group.
        group: GroupId,
        /// The entry's index.
        index: u64,
        /// The key.
        key: Bytes,
        /// The key's live versions, or `None` if it has none.
        live: Option<LiveVersions>,
    },
    /// This core retained a group's state as its part of a view.
    Pinned {
        /// The id of the view.
        view: u64,
        /// The group.
        group: GroupId,
        /// The group's applied index.
        index: u64,
    },
    /// A linearizable read of a group that spans zones has made progress.
    SyncRead {
        /// The group.
        group: GroupId,
        /// The step that the read has reached.
        step: SyncReadStep,
    },
    /// This replica became leader.
    BecameLeader {
        /// The group.
        group: GroupId,
        /// The term.
        term: u64,
    },
}

/// A step of a linearizable read in a group that spans zones, for the simulator's checkers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncReadStep {
    /// The replica has accepted a read.
    Started {
        /// The core's id for the read.
        ticket: RequestId,
        /// The key, if the read covers only one.
        key: Option<Bytes>,
    },
    /// The replica considers its read lease valid.
    LeaseHeld {
        /// The index of the replica's last log entry.
        last_index: u64,
    },
    /// The replica considers its state recent enough for a read.
    Released {
        /// The core's id for the read.
        ticket: RequestId,
        /// The replica's applied index.
        applied: u64,
    },
}

/// An event that the server logs for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorNotice {
    /// A group has a new leader.
    Leader {
        /// The group.
        group: GroupId,
        /// The new leader, or `None` if the group has lost its leader.
        leader: Option<NodeId>,
        /// The term.
        term: u64,
    },
    /// This node's store differs from the one that the cluster has on record, so the node counts as
    /// wiped.
    Wiped,
    /// The node has become a member of the cluster.
    Admitted,
    /// The cluster configuration file differs from the cluster metadata in the catalog.
    ClusterFileDiffers {
        /// A description of the difference.
        difference: String,
    },
    /// A shard has started to catch up by anti-entropy.
    AntiEntropyStarted {
        /// The group.
        group: GroupId,
    },
    /// A shard has caught up by anti-entropy.
    AntiEntropyFinished {
        /// The group.
        group: GroupId,
    },
    /// A Raft snapshot was installed.
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The log index of the snapshot.
        index: u64,
    },
    /// A replica begins an anti-entropy round or a Raft snapshot again.
    CopyRestarted {
        /// The group.
        group: GroupId,
        /// Why the previous attempt was not enough.
        reason: RestartReason,
    },
    /// Stored or received bytes were invalid.
    Damaged {
        /// The data that was invalid, its location, and the action that the core took.
        detail: String,
    },
    /// The store can no longer serve reads, so the node must stop.
    StoreFailed,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One core of a node may read just after a write of another core has failed.
    #[test]
    fn disk_failure_is_not_mistaken_for_corruption() {
        let mut out = Outputs::default();

        out.report_read_error(&Error::Poisoned);
        out.report_read_error(&Error::Corruption {
            detail: "checksum".to_owned(),
        });

        assert!(
            matches!(
                out.notices[..],
                [OperatorNotice::StoreFailed, OperatorNotice::Damaged { .. }]
            ),
            "{:?}",
            out.notices
        );
    }
}
