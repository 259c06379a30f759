//! Requests that create or alter a keyspace.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Policy, PolicyChange};

/// A request to create a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceCreate {
    /// The keyspace's name.
    pub name: String,
    /// The number of shards, or `None` for the default.
    pub shards: Option<u16>,
    /// The replication policy.
    pub policy: Policy,
    /// The zone of the node that received the request.
    pub local_zone: ZoneId,
}

/// A request to change how a keyspace is replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceAlter {
    /// The keyspace's name.
    pub name: String,
    /// The requested change.
    pub request: AlterAction,
    /// The zone of the node that received the request.
    pub local_zone: ZoneId,
}

/// A request to set the conflict policy of a keyspace, optionally combined with another request for
/// the keyspace. Either both take effect or neither does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictPolicyRequest {
    /// The keyspace's name.
    pub name: String,
    /// The new conflict policy.
    pub conflicts: ConflictPolicy,
    /// A request to apply before the conflict policy is set.
    pub combined_with: Option<KeyspaceRequest>,
}

/// A request that can be combined with setting a keyspace's conflict policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceRequest {
    /// Creates the keyspace.
    Create(KeyspaceCreate),
    /// Alters the keyspace.
    Alter(KeyspaceAlter),
    /// Creates the keyspace for a restore, like `BackupRequest::RestoreBegin`.
    Restore(KeyspaceCreate),
}

impl ConflictPolicyRequest {
    pub(super) fn required_level(&self) -> FeatureLevel {
        match self.combined_with {
            Some(KeyspaceRequest::Restore(_)) => FeatureLevel::AGREED_TIME,
            Some(KeyspaceRequest::Create(_) | KeyspaceRequest::Alter(_)) | None => {
                FeatureLevel::COUNTERS
            }
        }
    }
}

/// The change that a `KeyspaceAlter` requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlterAction {
    /// Changes the replication policy.
    Change(PolicyChange),
    /// Cancels a change of the replication policy, or a promotion of a mirror, that is in progress.
    Cancel,
    /// Promotes the mirror in a zone to be the home zone, without the cooperation of the old home
    /// zone.
    Promote {
        /// The mirror's zone.
        zone: ZoneId,
        /// Whether to promote even if the old home zone is not known to have stopped.
        force: bool,
    },
    /// Stops waiting for the last writes of a former home zone, after a mirror was promoted in its
    /// place. Writes that have not been recovered yet are lost.
    AbandonRecovery,
    /// Ends the grace period during which groups that lost their lease records grant no leases. The
    /// operator asserts that no client holds one of the lost leases. The response is
    /// [`Response::LeasesFreed`](super::Response::LeasesFreed).
    FreeLeases {
        /// The zone in which no client holds a lost lease, according to the operator. Not needed if
        /// only one zone is in a grace period.
        zone: Option<ZoneId>,
    },
    /// Splits the shards. Requires [`FeatureLevel::SPLITS`].
    Split {
        /// The new shard count, which must be a multiple of the current one.
        shards: u16,
    },
}

impl KeyspaceAlter {
    pub(super) const fn required_level(&self) -> FeatureLevel {
        match self.request {
            AlterAction::Split { .. } => FeatureLevel::SPLITS,
            AlterAction::FreeLeases { .. } => FeatureLevel::AGREED_TIME,
            AlterAction::Change(_)
            | AlterAction::Cancel
            | AlterAction::Promote { .. }
            | AlterAction::AbandonRecovery => FeatureLevel::FIRST,
        }
    }
}
