//! The errors that a request can fail with, and whether the request may have taken effect. See
//! `docs/reference/errors.md`.

use az::SaturatingAs;
use meridian_causal::{CausalContext, Dot, OpId, UpdateError, ZoneId};
use meridian_storage::StorageError;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ids::NodeId;

/// Whether a failed operation may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EffectStatus {
    /// The operation did not take effect.
    None,
    /// The operation took effect.
    Applied,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Error)]
pub enum Error {
    /// Another node is the leader and the request was already forwarded once, or no leader is known
    /// yet.
    #[error("this node is not the leader of the shard; retry the request")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// A quorum of the group's replicas is unreachable. Returned only if nothing was proposed.
    #[error("no quorum: a majority of the shard's replicas is unreachable")]
    NoQuorum,
    /// The write was proposed to Raft but its commit was not observed in time, or its op id is so
    /// old that the shard no longer remembers whether it was applied.
    #[error("the outcome of operation {op_id} is unknown: it may or may not have been applied")]
    OutcomeUnknown {
        /// The op id with which the write can be retried.
        op_id: OpId,
    },
    /// A read, or a change to the cluster's metadata, did not finish in time.
    #[error("the request did not finish before its deadline")]
    DeadlineExceeded {
        /// Whether the operation may have taken effect.
        effect: EffectStatus,
    },
    /// The condition of the write did not hold.
    #[error(
        "the condition of the write was not met: the key's current version differs from the expected one"
    )]
    VersionMismatch {
        /// The causal context of the key's current versions.
        found: CausalContext,
    },
    /// The write would add a sibling to a key that already has too many.
    #[error(
        "the key has {siblings} conflicting versions (siblings), and the limit is {limit}; resolve them first: kv resolve KEY"
    )]
    TooManySiblings {
        /// The number of siblings that the key has.
        siblings: usize,
        /// The maximum number of siblings.
        limit: usize,
    },
    /// One of the node's internal queues is full.
    #[error("the node is overloaded: {what} is full; retry later")]
    Overloaded {
        /// A description of the full queue.
        what: String,
    },
    /// There is not enough free disk space.
    #[error("not enough free disk space to accept the write; free up space or add capacity")]
    DiskFull,
    /// An argument exceeds its limit.
    #[error("{what} is {found}, which exceeds the limit of {limit}")]
    TooLarge {
        /// A description of the quantity that is too large.
        what: String,
        /// The actual size.
        found: u64,
        /// The maximum size.
        limit: u64,
    },
    /// An argument is invalid.
    #[error("{message}")]
    InvalidArgument {
        /// Names the argument and the problem.
        message: String,
    },
    /// The op id was already used for another key.
    #[error("op id {op_id} was already used for another key; use a new op id for each operation")]
    OpIdReused {
        /// The reused op id.
        op_id: OpId,
    },
    /// No keyspace has the given name or id.
    #[error("the keyspace does not exist; to list the keyspaces: kv keyspace list")]
    KeyspaceNotFound,
    /// A keyspace with the given name already exists.
    #[error("a keyspace with this name already exists")]
    KeyspaceExists,
    /// Stored bytes are damaged.
    #[error("stored data is damaged: {detail}")]
    Corruption {
        /// The location and the symptom of the damage.
        detail: String,
    },
    /// A durable write failed, and the node has stopped serving.
    #[error("the node has stopped serving after a storage failure; see its log")]
    Poisoned,
    /// The node has not been admitted to the cluster yet.
    #[error("the node has not joined the cluster yet")]
    NotAdmitted,
    /// The shard was started from an outdated copy of its store, so new writes could reuse the ids
    /// of lost writes. It rejects writes until it has a new writer id (incarnation; protocol rule
    /// 5).
    #[error(
        "the shard temporarily rejects writes: it was started from an outdated copy of its data, so new writes could reuse the ids \
         of lost writes. The cluster must assign it new ids first; retry later"
    )]
    Quarantined,
    /// The zone has lost its disks and has not yet recovered the writes that the keyspace had
    /// acknowledged. Another zone may be able to serve the request. For a `snapshot` keyspace, no
    /// zone can until another one is promoted to home zone. The request had no effect.
    #[error(
        "this zone lost the shard's data in a disk failure and has not yet recovered it from another zone"
    )]
    DiskLost,
    /// The keyspace is being altered, and this shard's old Raft group has stopped serving in favor
    /// of a new one. The request had no effect. The new group serves a retry shortly afterwards.
    #[error(
        "the keyspace is being altered and this shard is briefly unavailable; retry the request"
    )]
    KeyspaceMoving,
    /// The transaction conflicted with another one, or data that it had read has changed. It had no
    /// effect, and can be restarted from the beginning.
    #[error("transaction conflict: {what}")]
    Conflict {
        /// A description of the conflict.
        what: String,
    },
    /// The view that the request reads from is no longer open on this node, or could not be opened.
    /// Earlier reads from it remain valid.
    #[error(
        "the snapshot for this read-only transaction (read view) is not available: it expired, was closed or could not be opened; \
         start a new transaction"
    )]
    ViewLost,
    /// Another client holds the lease. The request had no effect.
    #[error("the lease is held by another client")]
    LeaseHeld,
    /// The caller does not hold the lease: it has ended, or is held under another fencing token.
    /// The request had no effect.
    #[error(
        "the lease is no longer held: it expired, was released, or was acquired by another client"
    )]
    LeaseLost,
    /// The lease that the write should attach its key to does not exist. The request had no effect.
    #[error("the lease for this write does not exist or has expired")]
    LeaseNotFound,
    /// The replica lacks writes that the client's session has already seen, or is staler than the
    /// request allows. The request had no effect.
    #[error("the replica is too stale for the requested read level{}", format_staleness(*behind_ms))]
    Stale {
        /// The maximum staleness of the replica's data, if it is known.
        behind_ms: Option<u64>,
        /// A more up-to-date node, if the client asked to be redirected and such a node is known.
        node: Option<NodeId>,
    },
    /// The client's session has read or made writes that the cluster has since lost.
    #[error("the cluster has lost data that this session wrote or read; start a new session")]
    SessionLost,
    /// Fewer zones are reachable than the request specifies, or than must store a write. Nothing
    /// was proposed, so the request had no effect.
    #[error("not enough zones are reachable: {} of the {need} required", zones.len())]
    ZonesShort {
        /// The reachable zones.
        zones: Vec<ZoneId>,
        /// The number of zones required.
        need: u16,
    },
    /// The write did not become durable in the requested number of zones before the deadline. It is
    /// not rolled back, and reaches the other zones later.
    #[error("write {dot} was applied, but only {} of the {need} requested zones confirmed it before the deadline; replication \
        continues", zones.len())]
    LevelNotReached {
        /// The unique id of the write.
        dot: Dot,
        /// The zones in which the write is durable.
        zones: Vec<ZoneId>,
        /// The number of zones requested.
        need: u16,
        /// The write's op id. A retry with this op id waits for the same write.
        op_id: OpId,
    },
    /// The keyspace's mode or the type of request does not support the requested consistency level.
    /// The request had no effect.
    #[error("unsupported consistency level: {level}")]
    LevelUnsupported {
        /// Describes the requested consistency level and where it is unsupported.
        level: String,
    },
    /// The replication lag to another zone exceeds the keyspace's limit. The request had no effect.
    #[error(
        "writes are throttled: replication to another zone lags by {lag_ms} ms, which exceeds the keyspace's --max-lag"
    )]
    RateLimited {
        /// How long the client should wait before it retries.
        retry_after_ms: u64,
        /// The replication lag that exceeded the limit, in milliseconds.
        lag_ms: u64,
    },
    /// This zone has only a read-only copy of the `snapshot` keyspace, and the request must be sent
    /// to the home zone.
    #[error(
        "this zone has only a read-only mirror of the keyspace; send the request to its home zone, {home}"
    )]
    NotHomeZone {
        /// The name of the home zone.
        home: String,
        /// The client address of a node in the home zone.
        addr: String,
    },
    /// The total size of the key's siblings would exceed the limit. The request had no effect.
    #[error(
        "the key's conflicting versions (siblings) would total {bytes} bytes, and the limit is {limit}; resolve them first: kv \
         resolve KEY"
    )]
    SiblingsTooLarge {
        /// The total size of the siblings' values.
        bytes: usize,
        /// The maximum total size.
        limit: usize,
    },
    /// The upgrade cannot be finished, because some nodes run an older release or are disconnected.
    /// The request had no effect.
    #[error("{}", describe_nodes_behind(nodes))]
    NodesBehind {
        /// The names of the nodes that run an older release or are disconnected.
        nodes: Vec<String>,
    },
    /// An update cannot be applied to the key's current value, for example because that is not a
    /// number, or consists of conflicting versions with no winner. The request had no effect.
    #[error("{0}")]
    InvalidUpdate(UpdateError),
    /// The lease cannot be granted, because it may have a holder that the shard has no record of:
    /// the shard lost its disks or runs on an outdated copy of them. The request had no effect.
    #[error(
        "cannot grant the lease: another client may still hold it, because the shard lost its lease records in a disk failure"
    )]
    LeasesForgotten {
        /// The name of the keyspace.
        keyspace: String,
        /// The time until which the shard waits for any forgotten leases to expire, by the clock
        /// that the nodes agree on, in milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// Like `LevelNotReached`, for a transaction, which has no single dot.
    #[error("the transaction was committed, but only {} of the {need} requested zones confirmed all of it before the deadline; \
        replication continues", zones.len())]
    TransactionLevelNotReached {
        /// The zones that have all of its writes.
        zones: Vec<ZoneId>,
        /// The requested number of zones.
        need: u16,
        /// The op id, with which a retry waits again and gets the transaction's results.
        op_id: OpId,
    },
    /// The keyspace has reached its size quota, and the write would add to it.
    #[error(
        "keyspace {keyspace} holds {bytes} bytes and has reached its quota of {max_bytes}; delete keys, or raise the quota: \
        kv keyspace alter {keyspace} --max-size SIZE"
    )]
    QuotaExceeded {
        /// The keyspace's name.
        keyspace: String,
        /// The size of its live data.
        bytes: u64,
        /// The quota.
        max_bytes: u64,
    },
    /// The result of an increment would lie outside its bounds.
    #[error(
        "the counter has the value {value}, so adding {by} would take it outside its bounds; nothing was written"
    )]
    OutOfBounds {
        /// The key.
        key: Vec<u8>,
        /// The field, if the key is a map.
        field: Option<Vec<u8>>,
        /// The counter's value.
        value: i64,
        /// The increment.
        by: i64,
    },
    /// The node's zone does not store the keyspace. The zone may have stored it when an earlier attempt was applied.
    /// This error is never sent to a peer.
    #[error("{message}")]
    ZoneNotServed {
        /// Names the keyspace's zones.
        message: String,
    },
    /// The state that a query reads does not have the complete index.
    #[error("the index is still being built here; to see the progress: kv index list")]
    IndexBuilding,
}

/// Formats a replica's staleness for an error message. Returns an empty string if it is unknown.
fn format_staleness(behind_ms: Option<u64>) -> String {
    behind_ms.map_or_else(String::new, |ms| format!(" (up to {ms} ms behind)"))
}

/// The message for a request that needs a feature level which all nodes support, but which is not in effect.
pub(crate) const UPGRADE_UNFINISHED: &str =
    "this operation is not available until the cluster upgrade is finished: kv upgrade finish";

fn describe_nodes_behind(nodes: &[String]) -> String {
    let names = nodes.join(", ");
    format!(
        "all nodes must be upgraded and reachable, but these run an older release or are unreachable: {names}"
    )
}

impl Error {
    /// Returns the stable name of the error on the wire.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::NotLeader { .. } => "NOT_LEADER",
            Self::NoQuorum => "NO_QUORUM",
            Self::OutcomeUnknown { .. } => "OUTCOME_UNKNOWN",
            Self::DeadlineExceeded { .. } => "DEADLINE_EXCEEDED",
            Self::VersionMismatch { .. } => "VERSION_MISMATCH",
            Self::TooManySiblings { .. } | Self::SiblingsTooLarge { .. } => "TOO_MANY_SIBLINGS",
            Self::Overloaded { .. } => "OVERLOADED",
            Self::DiskFull => "DISK_FULL",
            Self::OutOfBounds { .. } => "OUT_OF_BOUNDS",
            Self::IndexBuilding => "INDEX_BUILDING",
            Self::QuotaExceeded { .. } => "QUOTA_EXCEEDED",
            Self::TooLarge { .. } => "TOO_LARGE",
            Self::InvalidArgument { .. } | Self::ZoneNotServed { .. } => "INVALID_ARGUMENT",
            Self::OpIdReused { .. } => "OP_ID_REUSED",
            Self::KeyspaceNotFound => "KEYSPACE_NOT_FOUND",
            Self::KeyspaceExists => "KEYSPACE_EXISTS",
            Self::Corruption { .. } => "CORRUPTION",
            Self::Poisoned => "POISONED",
            Self::NotAdmitted => "NOT_ADMITTED",
            Self::Quarantined => "QUARANTINED",
            Self::DiskLost => "DISK_LOST",
            Self::KeyspaceMoving => "KEYSPACE_MOVING",
            Self::Conflict { .. } => "CONFLICT",
            Self::ViewLost => "VIEW_LOST",
            Self::LeaseHeld | Self::LeasesForgotten { .. } => "LEASE_HELD",
            Self::LeaseLost => "LEASE_LOST",
            Self::LeaseNotFound => "LEASE_NOT_FOUND",
            Self::Stale { .. } => "STALE",
            Self::SessionLost => "SESSION_LOST",
            Self::ZonesShort { .. } => "ZONES_SHORT",
            Self::LevelNotReached { .. } | Self::TransactionLevelNotReached { .. } => {
                "LEVEL_NOT_REACHED"
            }
            Self::LevelUnsupported { .. } => "LEVEL_UNSUPPORTED",
            Self::RateLimited { .. } => "RATE_LIMITED",
            Self::NotHomeZone { .. } => "NOT_HOME_ZONE",
            Self::InvalidUpdate(UpdateError::OutOfRange | UpdateError::NoSuchRank) => {
                "OUT_OF_RANGE"
            }
            Self::InvalidUpdate(UpdateError::WrongType) => "WRONG_TYPE",
            Self::InvalidUpdate(UpdateError::Absent) => "KEY_NOT_FOUND",
            Self::InvalidUpdate(
                UpdateError::NotANumber | UpdateError::Conflict | UpdateError::UndefinedScore,
            ) => "NOT_A_NUMBER",
            Self::NodesBehind { .. } => "NODES_BEHIND",
        }
    }

    /// Returns whether the operation may have taken effect.
    pub const fn effect(&self) -> EffectStatus {
        match self {
            Self::OutcomeUnknown { .. } | Self::Poisoned => EffectStatus::Unknown,
            Self::DeadlineExceeded { effect } => *effect,
            Self::LevelNotReached { .. } | Self::TransactionLevelNotReached { .. } => {
                EffectStatus::Applied
            }
            Self::NotLeader { .. }
            | Self::NoQuorum
            | Self::VersionMismatch { .. }
            | Self::TooManySiblings { .. }
            | Self::SiblingsTooLarge { .. }
            | Self::Overloaded { .. }
            | Self::DiskFull
            | Self::QuotaExceeded { .. }
            | Self::OutOfBounds { .. }
            | Self::TooLarge { .. }
            | Self::InvalidArgument { .. }
            | Self::ZoneNotServed { .. }
            | Self::OpIdReused { .. }
            | Self::KeyspaceNotFound
            | Self::KeyspaceExists
            | Self::Corruption { .. }
            | Self::NotAdmitted
            | Self::Quarantined
            | Self::DiskLost
            | Self::KeyspaceMoving
            | Self::Conflict { .. }
            | Self::ViewLost
            | Self::LeaseHeld
            | Self::LeasesForgotten { .. }
            | Self::LeaseLost
            | Self::LeaseNotFound
            | Self::NotHomeZone { .. }
            | Self::NodesBehind { .. }
            | Self::InvalidUpdate(_)
            | Self::Stale { .. }
            | Self::SessionLost
            | Self::ZonesShort { .. }
            | Self::LevelUnsupported { .. }
            | Self::IndexBuilding
            | Self::RateLimited { .. } => EffectStatus::None,
        }
    }

    /// Returns whether the error comes from a node that could not consult the group's op ids. Its effect
    /// then describes this attempt, and an earlier attempt of the operation may have been applied.
    pub const fn describes_only_attempt(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. }
                | Self::NoQuorum
                | Self::DeadlineExceeded { .. }
                | Self::Overloaded { .. }
                | Self::NotAdmitted
                | Self::Quarantined
                | Self::DiskLost
                | Self::Corruption { .. }
                | Self::KeyspaceMoving
                | Self::KeyspaceNotFound
                | Self::NotHomeZone { .. }
                | Self::ZoneNotServed { .. }
                | Self::NodesBehind { .. }
                | Self::LevelUnsupported { .. }
        )
    }

    /// Returns whether the same request may succeed if it is sent again with the same op id.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::NoQuorum
            | Self::OutcomeUnknown { .. }
            | Self::DeadlineExceeded { .. }
            | Self::Overloaded { .. }
            | Self::NotAdmitted
            | Self::Quarantined
            | Self::DiskLost
            | Self::KeyspaceMoving
            | Self::Stale { .. }
            | Self::IndexBuilding
            | Self::RateLimited { .. } => true,
            Self::VersionMismatch { .. }
            // Zones can be unreachable for any length of time, so a client should wait only by
            // choice.
            | Self::ZonesShort { .. }
            // The write has already taken effect.
            | Self::LevelNotReached { .. } | Self::TransactionLevelNotReached { .. }
            | Self::TooManySiblings { .. }
            | Self::SiblingsTooLarge { .. }
            | Self::DiskFull
            | Self::QuotaExceeded { .. }
            | Self::OutOfBounds { .. }
            | Self::TooLarge { .. }
            | Self::InvalidArgument { .. }
            | Self::ZoneNotServed { .. }
            | Self::OpIdReused { .. }
            | Self::KeyspaceNotFound
            | Self::KeyspaceExists
            | Self::Corruption { .. }
            | Self::Poisoned
            // The same request would fail in the same way. The whole transaction must be restarted.
            | Self::Conflict { .. }
            | Self::ViewLost
            // A client that wants to wait for a lease specifies that in the request.
            | Self::LeaseHeld
            | Self::LeasesForgotten { .. }
            | Self::LeaseLost
            | Self::LeaseNotFound
            | Self::NotHomeZone { .. }
            | Self::NodesBehind { .. }
            | Self::InvalidUpdate(_)
            | Self::SessionLost
            | Self::LevelUnsupported { .. } => false,
        }
    }
}

impl Error {
    /// Returns `Error::TooLarge` for a quantity `found` that exceeds `limit`.
    pub fn too_large(quantity: &str, found: usize, limit: usize) -> Self {
        Self::TooLarge {
            what: quantity.to_owned(),
            found: found.saturating_as::<u64>(),
            limit: limit.saturating_as::<u64>(),
        }
    }
}

impl From<UpdateError> for Error {
    fn from(error: UpdateError) -> Self {
        Self::InvalidUpdate(error)
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::DiskFull { .. } => Self::DiskFull,
            StorageError::Corruption { detail } | StorageError::Format { detail } => {
                Self::Corruption { detail }
            }
            StorageError::MissingValueFiles { .. } => Self::Corruption {
                detail: error.to_string(),
            },
            StorageError::Io { .. }
            | StorageError::DamagedJournal { .. }
            | StorageError::Torn { .. }
            | StorageError::Poisoned
            | StorageError::Locked { .. } => Self::Poisoned,
        }
    }
}

/// The reason why a core could not be opened on its store.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum OpenError {
    /// The store belongs to another node or cluster.
    #[error(
        "the store belongs to node {node} of cluster {cluster:?}, but this is node {wanted_node} of cluster {wanted_cluster:?}; \
         check the data directory"
    )]
    ForeignStore {
        /// The cluster that the store belongs to.
        cluster: String,
        /// The node that the store belongs to.
        node: NodeId,
        /// The cluster that this node is configured to belong to.
        wanted_cluster: String,
        /// The id that this node is configured to have.
        wanted_node: NodeId,
    },
    /// The configuration is invalid.
    #[error("{message}")]
    Config {
        /// A description of the problem.
        message: String,
    },
    /// The stored state cannot be read.
    #[error("{0}")]
    Store(#[from] Error),
}
