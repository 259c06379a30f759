//! Records which groups of `async` keyspaces have lost writes, so that an operator can later ask for the
//! transactions that the loss has torn.
//!
//! A loss is derived from the change to the catalog, and not from the command that made it. Retirements,
//! recoveries, recreated groups and rollbacks are therefore all covered.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{Incarnation, ZoneId};
use serde::{Deserialize, Serialize};

use super::feature_level::FeatureLevel;
use super::{Catalog, GroupRecord, Keyspace, Mode};
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::LOST_WRITERS_PER_SHARD;

/// The losses of one keyspace since it was last altered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceLosses {
    /// The keyspace at the time of the losses.
    pub keyspace: KeyspaceId,
    /// The names of the affected zones, which a retirement removes from the catalog.
    pub zones: BTreeMap<ZoneId, String>,
    /// The incarnations of all groups of such a zone at the time of its loss, oldest first. Those of
    /// groups that kept their disks have the other parts of the torn transactions.
    pub writers: Vec<(ShardId, Incarnation)>,
}

impl Catalog {
    /// Returns the groups of `keyspace` that are not in a lost zone.
    pub(crate) fn surviving_groups<'a>(
        &'a self,
        keyspace: &'a Keyspace,
    ) -> impl Iterator<Item = &'a GroupRecord> {
        keyspace
            .groups
            .iter()
            .filter(|group| !self.is_zone_lost(group.id.zone))
    }

    /// Records the groups that have lost their writes since the catalog was `before`.
    pub(crate) fn record_losses(&mut self, before: &Self) {
        if self.level < FeatureLevel::TRANSACTION_LOG {
            return;
        }

        let can_tear = |old: &&Keyspace| old.policy.mode == Mode::Async && old.shards > 1;
        for old in before.open_keyspaces().filter(can_tear) {
            for zone in self.zones_with_losses(before, old) {
                let losses = self.losses.entry(old.lineage).or_default();
                losses.add(before, old, zone);
            }
        }

        let keyspaces = &self.keyspaces;
        self.losses.retain(|lineage, _| {
            keyspaces
                .values()
                .any(|keyspace| keyspace.lineage == *lineage)
        });
    }

    fn zones_with_losses(&self, before: &Self, old: &Keyspace) -> BTreeSet<ZoneId> {
        // An alter drops the old groups once the successor has their writes.
        let Some(keyspace) = self.keyspaces.get(&old.id).filter(|now| now.is_open()) else {
            return BTreeSet::new();
        };
        let is_kept = |group: &GroupRecord| {
            let mut current = keyspace.groups_of(group.id.shard);
            !self.is_zone_lost(group.id.zone)
                && current.any(|now| now.incarnation == group.incarnation)
        };
        let lost = before.surviving_groups(old).filter(|group| !is_kept(group));
        lost.map(|group| group.id.zone).collect()
    }
}

impl KeyspaceLosses {
    fn add(&mut self, catalog: &Catalog, keyspace: &Keyspace, zone: ZoneId) {
        if self.keyspace != keyspace.id {
            *self = Self {
                keyspace: keyspace.id,
                ..Self::default()
            };
        }
        self.zones
            .insert(zone, catalog.zones.get(&zone).cloned().unwrap_or_default());

        // A group takes part in no transaction until it is rebuilt.
        let groups = keyspace
            .groups
            .iter()
            .filter(|group| group.id.zone == zone && !group.disk_lost);
        for writer in groups.map(|group| (group.id.shard, group.incarnation)) {
            if !self.writers.contains(&writer) {
                self.writers.push(writer);
            }
        }

        let kept = LOST_WRITERS_PER_SHARD * usize::from(keyspace.shards);
        self.writers
            .drain(..self.writers.len().saturating_sub(kept));
    }
}
