//! The settings of a keyspace that do not determine its Raft groups, and the table that stores them.
//!
//! They belong to the keyspace's lineage (the id that it keeps across alters), so they survive mode
//! changes and splits.
//!
//! A new setting needs a row at the end of [`settings_table!`]. Requests, the catalog's record, clients and backups
//! then carry it.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::conflict_policy::ConflictPolicy;
use super::feature_level::FeatureLevel;
use super::leader_layout::LeaderLayout;
use super::lock_policy::LockPolicy;
use super::pop_policy::PopPolicy;
use super::setting_values::{SettingError, SettingValue, ZoneNames};
use super::wan_settings::ReadLeases;
use super::{Catalog, Keyspace};
use crate::ids::KeyspaceId;

/// Defines [`KeyspaceSettings`] and [`Setting`]. A row gives the setting's name, the lowest feature level at which a
/// request may carry it, and whether a restore takes it from the backup. The position of a row is stored.
macro_rules! settings_table {
    ($($(#[$doc:meta])* $variant:ident($field:ident: $type:ty) = $name:literal, $level:ident, is_restored: $is_restored:literal;)*) => {
        /// The settings of a keyspace. `None` means the default in the catalog, and no change in a request.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct KeyspaceSettings {
            $($(#[$doc])* pub $field: Option<$type>,)*
        }

        /// One setting of a keyspace, with its value.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Setting {
            $($(#[$doc])* $variant($type),)*
        }

        impl Setting {
            /// The name of each setting, and whether a restore takes it from the backup.
            pub const ALL: &[(&str, bool)] = &[$(($name, $is_restored)),*];

            /// Parses the setting called `name`.
            pub fn parse(name: &str, text: &str, zones: &ZoneNames) -> Result<Self, SettingError> {
                match name {
                    $($name => SettingValue::parse(text, zones).map(Self::$variant),)*
                    _ => Err(SettingError::UnknownName),
                }
            }

            /// Returns the setting's name and the text of its value.
            pub fn print(self, zones: &ZoneNames) -> (&'static str, String) {
                match self {
                    $(Self::$variant(value) => ($name, value.print(zones)),)*
                }
            }

            /// Returns the lowest feature level at which a [`KeyspaceChange`](crate::api::request::KeyspaceChange) may have
            /// this setting.
            pub const fn required_level(self) -> FeatureLevel {
                match self {
                    $(Self::$variant(_) => FeatureLevel::$level,)*
                }
            }

            fn is_default(self) -> bool {
                match self {
                    $(Self::$variant(value) => value == <$type>::default(),)*
                }
            }
        }

        impl KeyspaceSettings {
            /// Returns the settings that are specified.
            pub fn specified(self) -> impl Iterator<Item = Setting> {
                [$(self.$field.map(Setting::$variant)),*].into_iter().flatten()
            }

            /// Specifies a setting, and returns whether it already was.
            pub const fn set(&mut self, setting: Setting) -> bool {
                match setting {
                    $(Setting::$variant(value) => self.$field.replace(value).is_some(),)*
                }
            }
        }
    };
}

settings_table! {
    /// Which of a key's concurrent versions are visible.
    Conflicts(conflicts: ConflictPolicy) = "conflicts", FLOOR, is_restored: true;
    /// Which replicas may serve linearizable reads without a round trip, in `sync` mode. It depends on the clocks of
    /// the cluster.
    ReadLeases(read_leases: ReadLeases) = "read-leases", FLOOR, is_restored: false;
    /// Where collections may be popped, in `async` mode. The original of a restored keyspace may hand out the same elements.
    Pops(pops: PopPolicy) = "pops", FLOOR, is_restored: false;
    /// The time for which shards keep their changes for watchers, in addition to `watch_bytes`.
    History(history_ms: u64) = "history", FLOOR, is_restored: true;
    /// Whether keys and values must not even pass through a zone that does not store the keyspace.
    StrictZones(strict_zones: bool) = "strict-zones", FLOOR, is_restored: true;
    /// The size of the live data at which growing writes are rejected, or 0 for no limit.
    MaxSize(max_bytes: u64) = "max-size", KEYSPACE_SETTINGS, is_restored: true;
    /// The layout of the leaders, if it does not depend on the load.
    Leaders(leaders: Option<LeaderLayout>) = "leaders", KEYSPACE_SETTINGS, is_restored: true;
    /// Whether leases are granted, in `async` mode.
    Locks(locks: LockPolicy) = "locks", SAFE_DEFAULTS, is_restored: true;
}

impl FromIterator<Setting> for KeyspaceSettings {
    /// Of two values for one setting, the later one counts.
    fn from_iter<I: IntoIterator<Item = Setting>>(all: I) -> Self {
        let mut settings = Self::default();
        for setting in all {
            settings.set(setting);
        }
        settings
    }
}

impl KeyspaceSettings {
    /// Returns whether no setting is specified.
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns these settings with those that `change` specifies replaced. A default value becomes
    /// `None`, so that equal settings are stored alike.
    #[must_use]
    pub fn changed_by(self, change: Self) -> Self {
        let merged: Self = self.specified().chain(change.specified()).collect();
        merged
            .specified()
            .filter(|setting| !setting.is_default())
            .collect()
    }

    /// Returns the lowest feature level at which a request may specify these settings.
    pub(crate) fn required_level(self) -> FeatureLevel {
        let levels = self.specified().map(Setting::required_level);
        levels.max().unwrap_or_default()
    }
}

/// The state that all keyspaces of a lineage share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LineageRecord {
    /// The settings that differ from their defaults.
    pub settings: KeyspaceSettings,
    /// The shard count at creation, if a split has been started.
    pub original_shards: Option<u16>,
    /// Whether keys are assigned to shards by their hash tags.
    pub has_hash_tags: bool,
}

/// The record of each lineage.
///
/// Invariant: no entry is the default record, so tables with the same content are equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineages(BTreeMap<KeyspaceId, LineageRecord>);

impl Lineages {
    /// Returns the record of a lineage.
    pub fn get(&self, lineage: KeyspaceId) -> LineageRecord {
        self.0.get(&lineage).copied().unwrap_or_default()
    }

    /// Changes the record of a lineage.
    pub fn update(&mut self, lineage: KeyspaceId, change: impl FnOnce(&mut LineageRecord)) {
        let mut record = self.get(lineage);
        change(&mut record);

        if record == LineageRecord::default() {
            self.0.remove(&lineage);
        } else {
            self.0.insert(lineage, record);
        }
    }

    pub(crate) fn remove(&mut self, lineage: KeyspaceId) {
        self.0.remove(&lineage);
    }

    /// Returns these records without their settings.
    pub(crate) fn without_settings(&self) -> Self {
        let mut rest = self.clone();
        for lineage in self.0.keys() {
            rest.update(*lineage, |record| {
                record.settings = KeyspaceSettings::default();
            });
        }
        rest
    }

    /// Returns one field of every lineage that has it.
    pub(crate) fn column<T>(
        &self,
        field: impl Fn(&LineageRecord) -> Option<T>,
    ) -> BTreeMap<KeyspaceId, T> {
        let records = self.0.iter();
        records
            .filter_map(|(lineage, record)| Some((*lineage, field(record)?)))
            .collect()
    }

    /// Sets one field of the lineages in `values`.
    pub(crate) fn set_column<T>(
        &mut self,
        values: BTreeMap<KeyspaceId, T>,
        field: impl Fn(&mut LineageRecord) -> &mut Option<T>,
    ) {
        for (lineage, value) in values {
            self.update(lineage, |record| *field(record) = Some(value));
        }
    }
}

impl Catalog {
    /// Returns the settings of a keyspace, whether or not its mode supports them.
    pub fn settings(&self, keyspace: &Keyspace) -> KeyspaceSettings {
        self.lineages.get(keyspace.lineage).settings
    }

    /// Returns whether the keys and values of a keyspace must not pass through `zone`.
    pub fn excludes_zone(&self, keyspace: &Keyspace, zone: ZoneId) -> bool {
        let policy = &keyspace.policy;
        !policy.zones.contains(&zone)
            && policy.witness != Some(zone)
            && self.has_strict_zones(keyspace)
    }

    /// Returns whether a keyspace's data must stay in its zones.
    pub fn has_strict_zones(&self, keyspace: &Keyspace) -> bool {
        self.settings(keyspace).strict_zones == Some(true)
    }

    /// Returns the layout of a keyspace's leaders, if it does not depend on the load.
    pub fn pinned_leaders(&self, keyspace: &Keyspace) -> Option<LeaderLayout> {
        self.settings(keyspace).leaders.flatten()
    }

    /// Returns the conflict policy of a keyspace.
    pub fn conflict_policy(&self, keyspace: &Keyspace) -> ConflictPolicy {
        self.settings(keyspace).conflicts.unwrap_or_default()
    }

    /// Returns the read leases that are in effect for a keyspace.
    pub fn read_leases(&self, keyspace: &Keyspace) -> ReadLeases {
        let requested = self.settings(keyspace).read_leases.unwrap_or_default();
        requested.supported_by(&keyspace.policy)
    }

    /// Returns where a keyspace allows pops in `async` mode.
    pub fn pop_policy(&self, keyspace: &Keyspace) -> PopPolicy {
        self.settings(keyspace).pops.unwrap_or_default()
    }

    /// Returns whether clients in `zone` may pop from the keyspace's collections.
    pub fn allows_pops(&self, keyspace: &Keyspace, zone: ZoneId) -> bool {
        !keyspace.policy.has_concurrent_zones()
            || [PopPolicy::Anywhere, PopPolicy::Zone(zone)].contains(&self.pop_policy(keyspace))
    }

    pub(crate) fn change_settings(&mut self, lineage: KeyspaceId, change: KeyspaceSettings) {
        self.lineages.update(lineage, |record| {
            record.settings = record.settings.changed_by(change);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINEAGE: KeyspaceId = KeyspaceId(3);

    fn pops(pops: PopPolicy) -> KeyspaceSettings {
        KeyspaceSettings {
            pops: Some(pops),
            ..KeyspaceSettings::default()
        }
    }

    #[test]
    fn change_keeps_the_settings_that_it_does_not_specify() {
        let leases = KeyspaceSettings {
            read_leases: Some(ReadLeases::All),
            ..KeyspaceSettings::default()
        };

        let changed = leases.changed_by(pops(PopPolicy::Anywhere));

        assert_eq!(changed.read_leases, Some(ReadLeases::All));
        assert_eq!(changed.pops, Some(PopPolicy::Anywhere));
    }

    #[test]
    fn setting_that_returns_to_its_default_leaves_no_trace() {
        let mut catalog = Catalog::default();

        catalog.change_settings(LINEAGE, pops(PopPolicy::Anywhere));
        assert_ne!(catalog, Catalog::default());

        catalog.change_settings(LINEAGE, pops(PopPolicy::Reject));
        assert_eq!(catalog, Catalog::default());
    }

    #[test]
    fn every_setting_is_parsed_from_its_own_text() {
        let zones = ZoneNames::from([(ZoneId(2), "eu".to_owned())]);
        let texts = [
            "newest:5", "leader", "zone:eu", "86400000", "on", "1024", "spread", "per-zone",
        ];
        assert_eq!(texts.len(), Setting::ALL.len());

        for ((name, _), text) in Setting::ALL.iter().zip(texts) {
            let setting = Setting::parse(name, text, &zones).unwrap();
            assert_eq!(setting.print(&zones), (*name, text.to_owned()));
        }
    }

    #[test]
    fn unknown_name_value_or_zone_is_no_setting() {
        let parse = |name, text| Setting::parse(name, text, &ZoneNames::new()).unwrap_err();
        assert_eq!(parse("colour", "red"), SettingError::UnknownName);
        assert_eq!(
            parse("pops", "zone:eu"),
            SettingError::UnknownZone("eu".to_owned())
        );
        for (name, _) in Setting::ALL {
            assert!(
                matches!(parse(name, "10G"), SettingError::Expected(_)),
                "{name}"
            );
        }
    }
}
