//! The layouts of a change to a keyspace, which requests and the control group's log share.
//!
//! `KeyspaceWithIndexes` carries any change. The other layouts are in stored logs, and a change that fits one of them
//! still takes it, so that nodes of the previous release understand it.

use serde::{Deserialize, Serialize};

use crate::api::request::{
    KeyspaceAction, KeyspaceAlter, KeyspaceChange, KeyspaceCreate, WanChange,
};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::indexes::IndexChanges;
use crate::catalog::keyspace_settings::{KeyspaceSettings, Setting};
use crate::catalog::pop_policy::PopPolicy;
use crate::catalog::wan_settings::ReadLeases;

/// The layout that a [`KeyspaceChange`] takes.
pub(super) enum ChangeLayout {
    Create(Box<KeyspaceCreate>),
    Alter(Box<KeyspaceAlter>),
    Restore(Box<KeyspaceCreate>),
    Conflicts(Box<ConflictPolicyRequest>),
    Wan(Box<WireWanChange>),
}

impl From<KeyspaceChange> for ChangeLayout {
    fn from(
        KeyspaceChange {
            name,
            action,
            settings,
            indexes,
        }: KeyspaceChange,
    ) -> Self {
        if !indexes.is_empty() {
            return Self::Wan(Box::new(WireWanChange::KeyspaceWithIndexes {
                name,
                action,
                settings: settings.specified().collect(),
                indexes,
            }));
        }
        if settings.required_level() >= FeatureLevel::KEYSPACE_SETTINGS {
            let settings = settings.specified().collect();
            return Self::Wan(Box::new(WireWanChange::KeyspaceWithSettings {
                name,
                action,
                settings,
            }));
        }

        let KeyspaceSettings {
            conflicts,
            read_leases,
            pops,
            history_ms,
            strict_zones,
            ..
        } = settings;
        if history_ms.is_some() || strict_zones.is_some() {
            return Self::Wan(Box::new(WireWanChange::KeyspaceWithLimits {
                name,
                leases: read_leases,
                pops,
                combined_with: action,
                conflicts,
                history_ms,
                strict_zones,
            }));
        }
        let needs_wan_layout = read_leases.is_some() || pops.is_some();

        match (action, conflicts) {
            (Some(KeyspaceAction::Create(create)), None) if !needs_wan_layout => {
                Self::Create(Box::new(create))
            }
            (Some(KeyspaceAction::Alter(alter)), None) if !needs_wan_layout => {
                Self::Alter(Box::new(alter))
            }
            (Some(KeyspaceAction::Restore(create)), None) if !needs_wan_layout => {
                Self::Restore(Box::new(create))
            }
            (combined_with, Some(conflicts)) if !needs_wan_layout => {
                Self::Conflicts(Box::new(ConflictPolicyRequest {
                    name,
                    conflicts,
                    combined_with,
                }))
            }
            (combined_with, conflicts) => Self::Wan(Box::new(WireWanChange::Keyspace {
                name,
                leases: read_leases,
                pops,
                combined_with,
                conflicts,
            })),
        }
    }
}

/// The layout of a change whose only setting is the conflict policy.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConflictPolicyRequest {
    name: String,
    conflicts: ConflictPolicy,
    combined_with: Option<KeyspaceAction>,
}

impl From<ConflictPolicyRequest> for KeyspaceChange {
    fn from(request: ConflictPolicyRequest) -> Self {
        Self {
            name: request.name,
            action: request.combined_with,
            settings: KeyspaceSettings {
                conflicts: Some(request.conflicts),
                ..KeyspaceSettings::default()
            },
            indexes: IndexChanges::new(),
        }
    }
}

/// The layout of a [`WanChange`], and of a change that sets read leases, or any later setting.
#[derive(Serialize, Deserialize)]
#[serde(rename = "WanChange")]
pub(crate) enum WireWanChange {
    Keyspace {
        name: String,
        leases: Option<ReadLeases>,
        pops: Option<PopPolicy>,
        combined_with: Option<KeyspaceAction>,
        conflicts: Option<ConflictPolicy>,
    },
    Region {
        zones: Vec<String>,
        region: Option<String>,
    },
    BandwidthCap {
        zones: [String; 2],
        bits_per_s: Option<u64>,
    },
    KeyspaceWithLimits {
        name: String,
        leases: Option<ReadLeases>,
        pops: Option<PopPolicy>,
        combined_with: Option<KeyspaceAction>,
        conflicts: Option<ConflictPolicy>,
        history_ms: Option<u64>,
        strict_zones: Option<bool>,
    },
    KeyspaceWithSettings {
        name: String,
        action: Option<KeyspaceAction>,
        settings: Vec<Setting>,
    },
    KeyspaceWithIndexes {
        name: String,
        action: Option<KeyspaceAction>,
        settings: Vec<Setting>,
        indexes: IndexChanges,
    },
}

impl WireWanChange {
    /// Decodes the change, and passes it to the function for its kind.
    pub(super) fn decode<T>(
        self,
        on_keyspace: impl FnOnce(KeyspaceChange) -> T,
        on_wan: impl FnOnce(WanChange) -> T,
    ) -> T {
        let (history_ms, strict_zones) = match self {
            Self::KeyspaceWithLimits {
                history_ms,
                strict_zones,
                ..
            } => (history_ms, strict_zones),
            Self::Keyspace { .. }
            | Self::KeyspaceWithSettings { .. }
            | Self::KeyspaceWithIndexes { .. }
            | Self::Region { .. }
            | Self::BandwidthCap { .. } => (None, None),
        };
        match self {
            Self::Keyspace {
                name,
                leases,
                pops,
                combined_with,
                conflicts,
            }
            | Self::KeyspaceWithLimits {
                name,
                leases,
                pops,
                combined_with,
                conflicts,
                ..
            } => on_keyspace(KeyspaceChange {
                name,
                action: combined_with,
                settings: KeyspaceSettings {
                    conflicts,
                    read_leases: leases,
                    pops,
                    history_ms,
                    strict_zones,
                    ..KeyspaceSettings::default()
                },
                indexes: IndexChanges::new(),
            }),
            Self::KeyspaceWithSettings {
                name,
                action,
                settings,
            } => on_keyspace(listed_change(name, action, settings)),
            Self::KeyspaceWithIndexes {
                name,
                action,
                settings,
                indexes,
            } => on_keyspace(listed_change(name, action, settings).with_indexes(indexes)),
            Self::Region { zones, region } => on_wan(WanChange::Region { zones, region }),
            Self::BandwidthCap { zones, bits_per_s } => {
                on_wan(WanChange::BandwidthCap { zones, bits_per_s })
            }
        }
    }
}

fn listed_change(
    name: String,
    action: Option<KeyspaceAction>,
    settings: Vec<Setting>,
) -> KeyspaceChange {
    KeyspaceChange {
        name,
        action,
        settings: settings.into_iter().collect(),
        indexes: IndexChanges::new(),
    }
}

impl From<WanChange> for WireWanChange {
    fn from(change: WanChange) -> Self {
        match change {
            WanChange::Region { zones, region } => Self::Region { zones, region },
            WanChange::BandwidthCap { zones, bits_per_s } => {
                Self::BandwidthCap { zones, bits_per_s }
            }
        }
    }
}
