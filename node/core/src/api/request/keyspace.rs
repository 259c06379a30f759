//! Requests that create or alter a keyspace, or change its settings.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::indexes::IndexChanges;
use crate::catalog::keyspace_settings::KeyspaceSettings;
use crate::catalog::{Policy, PolicyChange};

/// A change to one keyspace. The settings and indexes take effect only together with the action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceChange {
    /// The keyspace's name.
    pub name: String,
    /// The step that precedes the settings, if any.
    pub action: Option<KeyspaceAction>,
    /// The settings to change.
    pub settings: KeyspaceSettings,
    /// The secondary indexes to create or drop.
    pub indexes: IndexChanges,
}

/// The part of a [`KeyspaceChange`] that determines the keyspace's Raft groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceAction {
    /// Creates the keyspace.
    Create(KeyspaceCreate),
    /// Alters the keyspace.
    Alter(KeyspaceAlter),
    /// Creates the keyspace that a restore will fill, and deletes any remains of an earlier restore
    /// under the same name.
    Restore(KeyspaceCreate),
    /// Like `Create`, for a keyspace with hash tags.
    CreateWithHashTags(KeyspaceCreate),
    /// Like `Restore`, for a keyspace with hash tags.
    RestoreWithHashTags(KeyspaceCreate),
}

impl KeyspaceChange {
    /// Returns a change that creates a keyspace with the default settings.
    pub fn create(create: KeyspaceCreate) -> Self {
        Self::of_action(create.name.clone(), KeyspaceAction::Create(create))
    }

    /// Returns a change that alters a keyspace and keeps its settings.
    pub fn alter(alter: KeyspaceAlter) -> Self {
        Self::of_action(alter.name.clone(), KeyspaceAction::Alter(alter))
    }

    /// Returns a change that begins the restore of a keyspace with the default settings.
    pub fn restore(create: KeyspaceCreate) -> Self {
        Self::of_action(create.name.clone(), KeyspaceAction::Restore(create))
    }

    /// Returns a change of only the settings.
    pub fn of_settings(name: &str, settings: KeyspaceSettings) -> Self {
        Self {
            name: name.to_owned(),
            action: None,
            settings,
            indexes: IndexChanges::new(),
        }
    }

    /// Returns this change with `settings`.
    #[must_use]
    pub fn with_settings(self, settings: KeyspaceSettings) -> Self {
        Self { settings, ..self }
    }

    /// Returns this change with `indexes`.
    #[must_use]
    pub fn with_indexes(self, indexes: IndexChanges) -> Self {
        Self { indexes, ..self }
    }

    /// Returns this change such that a keyspace which it creates has hash tags, if `has_hash_tags` is set.
    #[must_use]
    pub fn with_hash_tags(mut self, has_hash_tags: bool) -> Self {
        self.action = match self.action {
            Some(KeyspaceAction::Create(create)) if has_hash_tags => {
                Some(KeyspaceAction::CreateWithHashTags(create))
            }
            Some(KeyspaceAction::Restore(create)) if has_hash_tags => {
                Some(KeyspaceAction::RestoreWithHashTags(create))
            }
            other => other,
        };
        self
    }

    /// Returns the lowest feature level at which a request may have this change.
    pub(crate) fn required_level(&self) -> FeatureLevel {
        let of_indexes = (!self.indexes.is_empty()).then_some(FeatureLevel::INDEXES);
        self.settings
            .required_level()
            .max(of_indexes.unwrap_or_default())
    }

    fn of_action(name: String, action: KeyspaceAction) -> Self {
        Self {
            name,
            action: Some(action),
            settings: KeyspaceSettings::default(),
            indexes: IndexChanges::new(),
        }
    }
}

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
    /// Splits the shards.
    Split {
        /// The new shard count, which must be a multiple of the current one.
        shards: u16,
    },
}
