//! Why a request was not done, and whether it may have had an effect (`docs/reference/errors.md`).

use meridian_causal::{CausalContext, Dot, NotCounted, OpId, ZoneId};
use meridian_storage::StorageError;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ids::NodeId;

/// Whether a failed operation may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EffectOf {
    /// Surely not.
    None,
    /// Surely.
    Applied,
    /// It cannot be said.
    Unknown,
}

/// Why a request was not done.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Error)]
pub enum Error {
    /// The leader is elsewhere and the request was forwarded already, or no leader is known yet.
    #[error("this node is not the leader of the shard; retry the request")]
    NotLeader {
        /// The leader, as far as it is known.
        leader: Option<NodeId>,
    },
    /// No majority of the group's replicas answers; said only when nothing was proposed.
    #[error("no quorum: a majority of the shard's replicas is unreachable")]
    NoQuorum,
    /// The write was proposed and its commit not seen in time, or its op id is older than what is remembered.
    #[error("the outcome of operation {op_id} is unknown: it may or may not have been applied")]
    OutcomeUnknown {
        /// The op id to retry with.
        op_id: OpId,
    },
    /// A read or a change of the catalog did not finish in time.
    #[error("the request did not finish before its deadline")]
    DeadlineExceeded {
        /// Whether it may have taken effect.
        effect: EffectOf,
    },
    /// The condition of the write did not hold.
    #[error(
        "the condition of the write was not met: the key's current version differs from the expected one"
    )]
    VersionMismatch {
        /// Context of what was found.
        found: CausalContext,
    },
    /// The key holds too many siblings for another one.
    #[error(
        "the key has {siblings} conflicting versions (siblings), and the limit is {limit}; resolve them first: kv resolve KEY"
    )]
    TooManySiblings {
        /// How many it holds.
        siblings: usize,
        /// The limit.
        limit: usize,
    },
    /// A queue of the core is full.
    #[error("the node is overloaded: {what} is full; retry later")]
    Overloaded {
        /// Which queue.
        what: String,
    },
    /// The disk has no room.
    #[error("not enough free disk space to accept the write; free up space or add capacity")]
    DiskFull,
    /// An argument is out of its limits.
    #[error("{what} is {found}, which exceeds the limit of {limit}")]
    TooLarge {
        /// What is too large.
        what: String,
        /// Its size.
        found: u64,
        /// The limit.
        limit: u64,
    },
    /// An argument makes no sense.
    #[error("{message}")]
    InvalidArgument {
        /// What is wrong with which argument.
        message: String,
    },
    /// The op id was used for another key before.
    #[error(
        "op id (idempotency key) {op_id} was already used for another key; use a new op id for each operation"
    )]
    OpIdReused {
        /// The op id.
        op_id: OpId,
    },
    /// No keyspace of that name or id.
    #[error("the keyspace does not exist; to list the keyspaces: kv keyspace list")]
    KeyspaceNotFound,
    /// A keyspace of that name exists.
    #[error("a keyspace with this name already exists")]
    KeyspaceExists,
    /// Stored bytes are damaged.
    #[error("stored data is damaged: {detail}")]
    Corruption {
        /// Where, and how it shows.
        detail: String,
    },
    /// A durable write failed; the node stops serving.
    #[error("the node has stopped serving after a storage failure; see its log")]
    Poisoned,
    /// The node has not been admitted to the cluster yet.
    #[error("the node has not joined the cluster yet")]
    NotAdmitted,
    /// The shard's store is an old copy: it takes no writes until it has a new incarnation (protocol rule 5).
    #[error(
        "the shard temporarily rejects writes: it was started from an outdated copy of its data, so new writes could reuse the ids \
         of lost writes. The cluster must assign it new ids first; retry later"
    )]
    Quarantined,
    /// The zone has lost its disks, and does not have back what the keyspace had acknowledged. Another zone may serve; of a
    /// snapshot keyspace none does until a mirror is promoted. No effect.
    #[error(
        "this zone lost the shard's data in a disk failure and has not yet recovered it from another zone"
    )]
    DiskLost,
    /// The keyspace is being altered and this part of it has handed over, or has moved already. No effect; a moment later it
    /// is served where it went.
    #[error(
        "the keyspace is being altered and this shard is briefly unavailable; retry the request"
    )]
    KeyspaceMoving,
    /// A transaction met another one, or what it had read has changed. No effect; it may be tried from its beginning.
    #[error("transaction conflict: {what}")]
    Conflict {
        /// What it met.
        what: String,
    },
    /// A view is not open here any more, or could not be opened. What was read from it before stays true.
    #[error(
        "the snapshot for this read-only transaction (read view) is not available: it expired, was closed or could not be opened; \
         start a new transaction"
    )]
    ViewLost,
    /// Somebody else holds the lease. No effect.
    #[error("the lease is held by another client")]
    LeaseHeld,
    /// The lease stands no longer, or under another token: whoever asked does not hold it. No effect.
    #[error(
        "the lease is no longer held: it expired, was released, or was acquired by another client"
    )]
    LeaseLost,
    /// The lease that a write was to be attached to does not stand. No effect.
    #[error("the lease for this write does not exist or has expired")]
    LeaseNotFound,
    /// The replica is behind the session's token or older than the bound. No effect.
    #[error("the replica is too stale for the requested read level{}", behind(*behind_ms))]
    Stale {
        /// How old its data may be, if that is known.
        behind_ms: Option<u64>,
        /// A node that is further, if one was asked for and is known.
        node: Option<NodeId>,
    },
    /// The session has seen writes that are lost.
    #[error("the cluster has lost data that this session wrote or read; start a new session")]
    SessionLost,
    /// Fewer zones are there than were asked for, or than have to have a write. No effect: nothing was proposed.
    #[error("not enough zones are reachable: {} of the {need} required", zones.len())]
    ZonesShort {
        /// Those that are.
        zones: Vec<ZoneId>,
        /// How many are wanted.
        need: u16,
    },
    /// Fewer zones than the level asks for have the write in time. It stands, and reaches the others later.
    #[error("write {dot} was applied, but only {} of the {need} requested zones confirmed it before the deadline; replication \
        continues", zones.len())]
    LevelNotReached {
        /// The write.
        dot: Dot,
        /// The zones that hold it durably.
        zones: Vec<ZoneId>,
        /// How many were asked for.
        need: u16,
        /// The op id, with which a retry waits for the same write.
        op_id: OpId,
    },
    /// The keyspace's mode, or the kind of request, does not offer the level. No effect.
    #[error("unsupported consistency level: {level}")]
    LevelUnsupported {
        /// Which level, of what.
        level: String,
    },
    /// Another zone is further behind than the keyspace allows. No effect.
    #[error(
        "writes are throttled: replication to another zone lags by {lag_ms} ms, which exceeds the keyspace's --max-lag"
    )]
    RateLimited {
        /// When it may be tried again.
        retry_after_ms: u64,
        /// How far the zone is behind.
        lag_ms: u64,
    },
    /// The keyspace takes this in its home zone only; here is a mirror.
    #[error(
        "this zone has only a read-only mirror of the keyspace; send the request to its home zone, {home}"
    )]
    NotHomeZone {
        /// Its name.
        home: String,
        /// Where a node of it takes clients.
        addr: String,
    },
    /// The siblings of the key would be too large together. No effect.
    #[error(
        "the key's conflicting versions (siblings) would total {bytes} bytes, and the limit is {limit}; resolve them first: kv \
         resolve KEY"
    )]
    SiblingsTooLarge {
        /// Of their values.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// Nodes are of an older release, or not connected: the upgrade cannot be finished. No effect.
    #[error("all nodes must be upgraded and reachable, but these run an older release or are unreachable: {}", nodes.join(", "))]
    NodesBehind {
        /// Their names.
        nodes: Vec<String>,
    },
    /// What the key holds is no number, or several versions of which none is to stay. No effect.
    #[error("{0}")]
    NotCounted(NotCounted),
    /// Somebody may hold the lease of whom the group does not know: it has lost its disks, or has an old copy of them. No effect.
    #[error(
        "cannot grant the lease: another client may still hold it, because the shard lost its lease records in a disk failure"
    )]
    LeasesForgotten {
        /// The keyspace, by name.
        keyspace: String,
        /// Until when, by the agreed clock, in milliseconds since 1970.
        until_ms: u64,
    },
}

/// How far a replica is behind, in words.
fn behind(behind_ms: Option<u64>) -> String {
    behind_ms.map_or_else(String::new, |ms| format!(" (up to {ms} ms behind)"))
}

impl Error {
    /// Stable name of the error on the wire.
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
            Self::TooLarge { .. } => "TOO_LARGE",
            Self::InvalidArgument { .. } => "INVALID_ARGUMENT",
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
            Self::LevelNotReached { .. } => "LEVEL_NOT_REACHED",
            Self::LevelUnsupported { .. } => "LEVEL_UNSUPPORTED",
            Self::RateLimited { .. } => "RATE_LIMITED",
            Self::NotHomeZone { .. } => "NOT_HOME_ZONE",
            Self::NotCounted(NotCounted::OutOfRange) => "OUT_OF_RANGE",
            Self::NotCounted(NotCounted::OtherKind) => "WRONG_TYPE",
            Self::NotCounted(NotCounted::Absent) => "KEY_NOT_FOUND",
            Self::NotCounted(NotCounted::NotANumber | NotCounted::Conflict) => "NOT_A_NUMBER",
            Self::NodesBehind { .. } => "NODES_BEHIND",
        }
    }

    /// Whether the operation may have taken effect.
    pub const fn effect(&self) -> EffectOf {
        match self {
            Self::OutcomeUnknown { .. } | Self::Poisoned => EffectOf::Unknown,
            Self::DeadlineExceeded { effect } => *effect,
            Self::LevelNotReached { .. } => EffectOf::Applied,
            Self::NotLeader { .. }
            | Self::NoQuorum
            | Self::VersionMismatch { .. }
            | Self::TooManySiblings { .. }
            | Self::SiblingsTooLarge { .. }
            | Self::Overloaded { .. }
            | Self::DiskFull
            | Self::TooLarge { .. }
            | Self::InvalidArgument { .. }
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
            | Self::NotCounted(_)
            | Self::Stale { .. }
            | Self::SessionLost
            | Self::ZonesShort { .. }
            | Self::LevelUnsupported { .. }
            | Self::RateLimited { .. } => EffectOf::None,
        }
    }

    /// Whether the same request, sent again with the same op id, may succeed.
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
            | Self::RateLimited { .. } => true,
            Self::VersionMismatch { .. }
            // The zones come back when they do; nobody should wait for it unasked.
            | Self::ZonesShort { .. }
            // The write stands.
            | Self::LevelNotReached { .. }
            | Self::TooManySiblings { .. }
            | Self::SiblingsTooLarge { .. }
            | Self::DiskFull
            | Self::TooLarge { .. }
            | Self::InvalidArgument { .. }
            | Self::OpIdReused { .. }
            | Self::KeyspaceNotFound
            | Self::KeyspaceExists
            | Self::Corruption { .. }
            | Self::Poisoned
            // The same request would meet the same: it is the transaction that is to be begun anew.
            | Self::Conflict { .. }
            | Self::ViewLost
            // Whoever wants to wait for a lease says so in the request.
            | Self::LeaseHeld
            | Self::LeasesForgotten { .. }
            | Self::LeaseLost
            | Self::LeaseNotFound
            | Self::NotHomeZone { .. }
            | Self::NodesBehind { .. }
            | Self::NotCounted(_)
            | Self::SessionLost
            | Self::LevelUnsupported { .. } => false,
        }
    }
}

impl Error {
    /// So many of something are past their limit.
    pub(crate) fn too_large(what: &str, found: usize, limit: usize) -> Self {
        Self::TooLarge {
            what: what.to_owned(),
            found: u64::try_from(found).unwrap_or(u64::MAX),
            limit: u64::try_from(limit).unwrap_or(u64::MAX),
        }
    }
}

impl From<NotCounted> for Error {
    fn from(why: NotCounted) -> Self {
        Self::NotCounted(why)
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
            | StorageError::Torn { .. }
            | StorageError::Poisoned
            | StorageError::Locked { .. } => Self::Poisoned,
        }
    }
}

/// Why a core could not be opened.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum OpenError {
    /// The store belongs to another node or cluster.
    #[error(
        "the store belongs to node {node} of cluster {cluster:?}, but this is node {wanted_node} of cluster {wanted_cluster:?}; \
         check the data directory"
    )]
    ForeignStore {
        /// The cluster it belongs to.
        cluster: String,
        /// The node it belongs to.
        node: NodeId,
        /// The cluster configured.
        wanted_cluster: String,
        /// The node configured.
        wanted_node: NodeId,
    },
    /// The configuration makes no sense.
    #[error("{message}")]
    Config {
        /// What is wrong.
        message: String,
    },
    /// What is stored does not read.
    #[error("{0}")]
    Store(#[from] Error),
}
