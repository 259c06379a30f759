//! The requests that a driver (the server or the simulator) sends to a core, and their responses.
//!
//! [`Request`] is a flat enum. The position of a variant is its tag on the wire, also between nodes
//! of different releases, so new variants must be added at the end.

mod group_status;
mod keyspace;
mod read;
mod read_result;
mod response;
mod wan_change;

use bytes::Bytes;
use meridian_causal::{Content, Incarnation, OpId};
use serde::{Deserialize, Serialize};

use crate::api::backup::BackupRequest;
use crate::api::internal_requests::InternalRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::mirror::MirrorRequest;
use crate::api::node_requests::NodeRequest;
use crate::api::put_then_add::has_put_then_add;
use crate::api::quorum_recovery::RecoveryRequest;
use crate::api::transaction::{Transaction, TransactionAction, TransactionComparison, ViewHandle};
use crate::api::users::UsersRequest;
use crate::api::write::WriteIntent;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, GroupReport};
use crate::ids::{GroupId, KeyspaceId, ShardId};

pub use group_status::{GroupStatus, RejectReasons, ShardKeyStats, WitnessLogUsage, ZoneLag};
pub use keyspace::{
    AlterAction, ConflictPolicyRequest, KeyspaceAlter, KeyspaceCreate, KeyspaceRequest,
};
pub use read::{Query, Read, ReadLevel, ScanFilter};
pub use read_result::{ReadResult, RecoveredKey, ShardDigest};
pub use response::{Receipt, Response};
pub use wan_change::WanChange;

/// A request to a core. Any node accepts any request. A core that is not the leader forwards the
/// request, at most once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// A put or delete.
    Write(Write),
    /// A read of one shard.
    Read(Read),
    /// Creates a keyspace. Handled by the control group.
    KeyspaceCreate(Box<KeyspaceCreate>),
    /// Changes how a keyspace is replicated. Handled by the control group.
    KeyspaceAlter(Box<KeyspaceAlter>),
    /// A Raft group's progress report to the control group, which stores the cluster's metadata,
    /// for example while a keyspace is altered. Sent only between cores, never by a driver.
    GroupReport {
        /// The reporting group.
        group: GroupId,
        /// The report.
        report: GroupReport,
        /// Whether a node that does not lead the control group has already forwarded the request.
        forwarded: bool,
    },
    /// Deletes a keyspace and all its data. Handled by the control group.
    KeyspaceDelete {
        /// The keyspace's name.
        name: String,
    },
    /// Returns the replication lag of the other zones behind this zone in one shard. Handled by the
    /// shard's leader, to which the request is forwarded if necessary.
    Lag {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
    /// Returns the status of the groups on this core. Handled immediately and never forwarded.
    Groups,
    /// Requests a new incarnation (the id under which writes are numbered) for a group that has
    /// quarantined itself because its store was rolled back. Handled by the control group. Sent
    /// only between cores, never by a driver.
    Reincarnate {
        /// The group.
        group: GroupId,
        /// The group's current writer id, which is to be replaced. The request has no effect if the
        /// catalog already has a different one.
        incarnation: Incarnation,
        /// Whether a node that does not lead the control group has already forwarded the request.
        forwarded: bool,
    },
    /// A transaction. It is routed to the shard that decides it ([`Transaction::anchor`]).
    Transact(Box<Transaction>),
    /// Opens a view: a read-only snapshot of all shards of a keyspace at one point in time. The
    /// view covers only the shards of this zone. The receiving core handles the request and never
    /// forwards it.
    ViewOpen {
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// Closes a view (a snapshot that `ViewOpen` opened). This request never fails. A view that is
    /// not closed explicitly times out.
    ViewClose {
        /// The snapshot to close.
        view: ViewHandle,
    },
    /// A request that is sent only between cores, never by the server or simulator that runs them.
    Internal(Box<InternalRequest>),
    /// Acquires a lease, optionally waiting for it until shortly before the deadline.
    LeaseAcquire(LeaseAcquire),
    /// Renews a lease for its full TTL, starting now. This writes nothing to the log.
    LeaseRenew {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The lease.
        lease: LeaseRef,
    },
    /// Releases a lease.
    LeaseEnd {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The lease.
        lease: LeaseRef,
    },
    /// A put whose version is deleted when a lease ends.
    LeasedWrite {
        /// The lease.
        lease: LeaseRef,
        /// The write.
        write: Write,
    },
    /// A put or delete that is acknowledged once `zones` zones store it durably, including the zone
    /// that accepts it.
    WriteAt {
        /// The write.
        write: Write,
        /// The required number of zones.
        zones: u16,
    },
    /// Wraps a request that a mirror zone may forward to the keyspace's home zone. Without this
    /// wrapper, a mirror zone rejects such a request with
    /// [`NotHomeZone`](crate::Error::NotHomeZone).
    ForwardToHome(Box<Request>),
    /// A request about the mirrors of a keyspace.
    Mirrors {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The operation to perform.
        request: MirrorRequest,
    },
    /// Raises the cluster's feature level to that of the new release, which every node must run
    /// from now on. Handled by the control group.
    UpgradeFinish,
    /// Adds, changes, drains or removes a node or a zone. Handled by the control group.
    Nodes(Box<NodeRequest>),
    /// Returns this core's report on which replicas are present. Handled immediately and never
    /// forwarded.
    ReplicaHealth,
    /// A request from a backup or a restore.
    Backup(BackupRequest),
    /// Changes users or roles. Handled by the control group.
    Users(Box<UsersRequest>),
    /// Changes the conflict policy of a keyspace. Handled by the control group.
    SetConflictPolicy(Box<ConflictPolicyRequest>),
    /// Changes read leases, regions or a bandwidth cap.
    SetWan(Box<WanChange>),
    /// A step of a recovery from the loss of a quorum, for the node that it names.
    Recovery(Box<RecoveryRequest>),
}

impl Request {
    /// Returns the lowest feature level (cluster-wide format version) that supports this request.
    /// Nodes of earlier releases would not understand the request.
    pub(crate) fn required_level(&self) -> FeatureLevel {
        if let Self::Nodes(request) = self {
            return request.required_level();
        }
        if matches!(self, Self::Users(_)) {
            return FeatureLevel::USERS;
        }
        if matches!(self, Self::SetWan(_)) {
            return FeatureLevel::WAN;
        }
        if let Self::KeyspaceAlter(alter) = self {
            return alter.required_level();
        }
        if let Self::SetConflictPolicy(request) = self {
            return request.required_level();
        }
        if self.compares_members() || self.writes_content(|content| content.members().is_some()) {
            return FeatureLevel::LARGE_COLLECTIONS;
        }
        if self.has_put_then_add() {
            return FeatureLevel::PUT_THEN_ADD;
        }
        if self.writes_content(|content| content.fields().is_some()) {
            return FeatureLevel::MAPS;
        }
        if self.writes_content(|content| !matches!(content, Content::Value(_) | Content::Tombstone))
        {
            return FeatureLevel::COUNTERS;
        }
        if let Self::Read(read) = self {
            return read.query.required_level();
        }
        if let Self::Backup(request) = self {
            request.required_level()
        } else {
            FeatureLevel::FIRST
        }
    }

    fn compares_members(&self) -> bool {
        let any = |compare: &[TransactionComparison]| {
            compare
                .iter()
                .any(|one| matches!(one, TransactionComparison::Members { .. }))
        };
        matches!(self, Self::ForwardToHome(inner) if inner.compares_members())
            || matches!(self, Self::Transact(transaction) if any(&transaction.compare))
            || matches!(self, Self::Read(Read { query: Query::Validate { compare, .. }, .. }) if any(compare))
    }

    fn has_put_then_add(&self) -> bool {
        if let Self::ForwardToHome(inner) = self {
            return inner.has_put_then_add();
        }
        matches!(self, Self::Transact(transaction)
            if has_put_then_add(&transaction.then) || has_put_then_add(&transaction.otherwise))
    }

    /// Returns whether the request writes content that matches `is_new`, which selects content that
    /// older releases do not understand.
    fn writes_content(&self, is_new: fn(&Content) -> bool) -> bool {
        let is_new_action = |action: &TransactionAction| match action {
            TransactionAction::Write { content, .. } => is_new(content),
            TransactionAction::Get { .. } => false,
        };
        match self {
            Self::Write(write) | Self::WriteAt { write, .. } | Self::LeasedWrite { write, .. } => {
                is_new(&write.content)
            }
            Self::Transact(transaction) => {
                let mut actions = transaction.then.iter().chain(&transaction.otherwise);
                actions.any(is_new_action)
            }
            Self::ForwardToHome(inner) => inner.writes_content(is_new),
            Self::Read(_)
            | Self::KeyspaceCreate(_)
            | Self::KeyspaceAlter(_)
            | Self::GroupReport { .. }
            | Self::KeyspaceDelete { .. }
            | Self::Lag { .. }
            | Self::Groups
            | Self::Reincarnate { .. }
            | Self::ViewOpen { .. }
            | Self::ViewClose { .. }
            | Self::Internal(_)
            | Self::LeaseAcquire(_)
            | Self::LeaseRenew { .. }
            | Self::LeaseEnd { .. }
            | Self::Mirrors { .. }
            | Self::UpgradeFinish
            | Self::Nodes(_)
            | Self::ReplicaHealth
            | Self::Backup(_)
            | Self::Users(_)
            | Self::SetConflictPolicy(_)
            | Self::Recovery(_)
            | Self::SetWan(_) => false,
        }
    }

    /// Returns the shard whose core handles this request.
    ///
    /// Requests for the control group or for the entire node map to shard 0, which is on the first
    /// core.
    pub fn shard(&self, catalog: &Catalog) -> ShardId {
        let shard_of_key = |keyspace: KeyspaceId, key: &[u8]| {
            let keyspace = catalog.keyspaces.get(&keyspace);
            keyspace.map_or(ShardId(0), |keyspace| keyspace.shard_of(key))
        };
        match self {
            Self::Write(write) => shard_of_key(write.keyspace, &write.key),
            Self::Read(read) => read.query.shard(|key| shard_of_key(read.keyspace, key)),
            Self::Backup(request) => request
                .target_shard()
                .map_or(ShardId(0), |(_, shard)| shard),
            Self::Lag { shard, .. } => *shard,
            Self::Recovery(request) => ShardId(request.core),
            Self::ForwardToHome(inner) => inner.shard(catalog),
            Self::Internal(inner) => inner.target_shard().1,
            Self::Transact(transaction) => {
                transaction.anchor(|key| shard_of_key(transaction.keyspace, key))
            }
            Self::KeyspaceCreate(_)
            | Self::KeyspaceAlter(_)
            | Self::GroupReport { .. }
            | Self::KeyspaceDelete { .. }
            | Self::Reincarnate { .. }
            | Self::ViewOpen { .. }
            | Self::ViewClose { .. }
            | Self::Mirrors { .. }
            | Self::UpgradeFinish
            | Self::Nodes(_)
            | Self::Users(_)
            | Self::SetConflictPolicy(_)
            | Self::SetWan(_)
            | Self::Groups
            | Self::ReplicaHealth => ShardId(0),
            Self::LeaseAcquire(acquire) => shard_of_key(acquire.keyspace, &acquire.name),
            Self::LeaseRenew { keyspace, lease } | Self::LeaseEnd { keyspace, lease } => {
                shard_of_key(*keyspace, &lease.name)
            }
            Self::LeasedWrite { write, .. } | Self::WriteAt { write, .. } => {
                shard_of_key(write.keyspace, &write.key)
            }
        }
    }
}

/// A put or delete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Bytes,
    /// The value, or a tombstone for a delete.
    pub content: Content,
    /// The versions to replace, and the condition for the write.
    pub intent: WriteIntent,
    /// The idempotency key, which makes retries take effect only once.
    pub op_id: OpId,
    /// The wall-clock time at which the version expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
}
