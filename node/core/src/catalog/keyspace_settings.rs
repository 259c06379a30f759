//! The settings of a keyspace that do not determine its Raft groups, and the table that stores them.
//!
//! They belong to the keyspace's lineage (the id that it keeps across alters), so they survive mode
//! changes and splits.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use super::conflict_policy::ConflictPolicy;
use super::feature_level::FeatureLevel;
use super::leader_layout::LeaderLayout;
use super::pop_policy::PopPolicy;
use super::wan_settings::ReadLeases;
use super::{Catalog, Keyspace, Mode};
use crate::ids::KeyspaceId;

/// The settings of a keyspace. `None` means the default in the catalog, and no change in a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceSettings {
    /// Which of a key's concurrent versions are visible.
    pub conflicts: Option<ConflictPolicy>,
    /// Which replicas may serve linearizable reads without a round trip, in `sync` mode.
    pub read_leases: Option<ReadLeases>,
    /// Where lists may be popped, in `async` mode.
    pub pops: Option<PopPolicy>,
    /// The time for which shards keep their changes for watchers, in addition to `watch_bytes`.
    pub history_ms: Option<u64>,
    /// Whether keys and values must not even pass through a zone that does not store the keyspace.
    pub strict_zones: Option<bool>,
}

impl KeyspaceSettings {
    /// Returns whether no setting is specified.
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns these settings with those that `change` specifies replaced. A default value becomes
    /// `None`, so that equal settings are stored alike.
    pub fn changed_by(self, change: Self) -> Self {
        fn merge<T: Default + PartialEq>(current: Option<T>, requested: Option<T>) -> Option<T> {
            requested.or(current).filter(|value| *value != T::default())
        }

        Self {
            conflicts: merge(self.conflicts, change.conflicts),
            read_leases: merge(self.read_leases, change.read_leases),
            pops: merge(self.pops, change.pops),
            history_ms: merge(self.history_ms, change.history_ms),
            strict_zones: merge(self.strict_zones, change.strict_zones),
        }
    }

    /// Returns the lowest feature level at which a request may specify these settings.
    pub(crate) fn required_level(self) -> FeatureLevel {
        let Self {
            conflicts,
            read_leases,
            pops,
            history_ms,
            strict_zones,
        } = self;
        let levels = [
            conflicts.map(|_| FeatureLevel::COUNTERS),
            read_leases.map(|_| FeatureLevel::WAN),
            pops.map(|_| FeatureLevel::WAN),
            history_ms.map(|_| FeatureLevel::CHANGE_FEED),
            strict_zones.map(|_| FeatureLevel::MULTI_SITE),
        ];
        levels.into_iter().flatten().max().unwrap_or_default()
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
    /// The size of the live data at which growing writes are rejected.
    pub max_bytes: Option<u64>,
    /// The layout of the leaders, if it does not depend on the load.
    pub pinned_leaders: Option<LeaderLayout>,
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

    /// Returns whether clients in `zone` may pop from the keyspace's lists.
    pub fn allows_pops(&self, keyspace: &Keyspace, zone: ZoneId) -> bool {
        let has_one_log = keyspace.policy.mode != Mode::Async || keyspace.policy.zones.len() == 1;
        has_one_log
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
}
