//! Tracks the groups that must observe a grace period because they have lost their lease records.
//!
//! A group that has lost its disks, or runs on an old copy of its store, may have granted leases
//! that clients still hold. It grants no lease until all of those must have expired, or until an
//! operator asserts that no client holds one.
//!
//! The group's leader times the grace period (`leader::leases::grace_period`). The catalog records
//! the affected groups, and the keyspaces that need no grace period because no lease was ever
//! acquired in them.
//!
//! See `docs/internals/leases.md`.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::keyspace_settings::KeyspaceSettings;
use super::lock_policy::LockPolicy;
use super::shard_split::have_common_keys;
use super::{Catalog, Keyspace, Mode};
use crate::catalog::feature_level::FeatureLevel;
use crate::ids::{GroupId, KeyspaceId};

/// The catalog's state for lease grace periods, during which a group that lost its lease records
/// grants no leases. Stored from [`FeatureLevel::AGREED_TIME`] on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGraceState {
    /// The keyspaces in which no lease has ever been acquired, by lineage (the id that a keyspace
    /// keeps across alters). Keyspaces that were created below `FeatureLevel::AGREED_TIME` are
    /// never listed, because their history is unknown.
    pub never_leased: BTreeSet<KeyspaceId>,
    /// The groups that may have granted leases of which they have no record.
    pub in_grace: BTreeSet<GroupId>,
}

impl Catalog {
    /// Returns whether a group may have granted leases of which it has no record.
    pub fn is_in_lease_grace(&self, group: GroupId) -> bool {
        self.lease_grace.in_grace.contains(&group)
    }

    /// Returns whether it is known that no lease has ever been acquired in a keyspace.
    pub fn was_never_leased(&self, keyspace: KeyspaceId) -> bool {
        let keyspace = self.keyspaces.get(&keyspace);
        keyspace.is_some_and(|keyspace| self.lease_grace.never_leased.contains(&keyspace.lineage))
    }

    /// Returns the zones in which groups of the keyspace grant no leases, because they are waiting
    /// for lost leases to expire. Groups that span all zones appear as [`ZoneId::GLOBAL`].
    pub fn zones_in_lease_grace(&self, keyspace: KeyspaceId) -> BTreeSet<ZoneId> {
        self.groups_in_lease_grace(keyspace)
            .map(|group| group.zone)
            .collect()
    }

    /// Records that no lease has been acquired in a new keyspace.
    pub(crate) fn mark_never_leased(&mut self, keyspace: KeyspaceId) {
        if self.level >= FeatureLevel::AGREED_TIME {
            self.lease_grace.never_leased.insert(keyspace);
        }
    }

    /// Starts the grace period of a group that has lost its lease records, unless the group cannot
    /// have granted any lease.
    pub(crate) fn start_lease_grace(&mut self, group: GroupId) {
        let keyspace = self.keyspaces.get(&group.keyspace);
        let is_open = keyspace.is_some_and(Keyspace::is_open);
        if self.level >= FeatureLevel::AGREED_TIME
            && is_open
            && !self.was_never_leased(group.keyspace)
        {
            self.lease_grace.in_grace.insert(group);
        }
    }

    /// Starts lease grace periods in the keyspace `new`, which has taken over the name and the data
    /// of `old`.
    ///
    /// Only the leases that the old groups have on record are transferred. Clients may still hold
    /// leases whose records an old group has lost, or that a former home zone has granted.
    pub(crate) fn inherit_lease_grace(
        &mut self,
        old: KeyspaceId,
        new: KeyspaceId,
        is_promoted: bool,
    ) {
        let Some((predecessor, successor)) = self.keyspaces.get(&old).zip(self.keyspaces.get(&new))
        else {
            return;
        };
        let by_zone = [predecessor, successor].map(|keyspace| keyspace.policy.mode == Mode::Async)
            == [true; 2];
        let has_same_scope = |old: &GroupId, new: &GroupId| {
            have_common_keys(
                (old.shard, predecessor.shards),
                (new.shard, successor.shards),
            ) && (!by_zone || old.zone == new.zone)
        };
        let inherits = |new: &GroupId| {
            let mut in_grace = self.groups_in_lease_grace(old);
            is_promoted || in_grace.any(|old| has_same_scope(old, new))
        };
        let groups = successor.groups.iter().map(|group| group.id);
        let affected: Vec<GroupId> = groups.filter(inherits).collect();
        for group in affected {
            self.start_lease_grace(group);
        }
    }

    fn groups_in_lease_grace(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &GroupId> {
        let in_grace = self.lease_grace.in_grace.iter();
        in_grace.filter(move |group| group.keyspace == keyspace)
    }

    /// Removes the entries for groups and keyspaces that no longer exist.
    pub(crate) fn prune_lease_grace(&mut self) {
        let keyspaces = self.keyspaces.values();
        let lineages: BTreeSet<KeyspaceId> =
            keyspaces.clone().map(|keyspace| keyspace.lineage).collect();
        self.lease_grace
            .never_leased
            .retain(|lineage| lineages.contains(lineage));
        if !self.lease_grace.in_grace.is_empty() {
            let groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
            let groups: BTreeSet<GroupId> = groups.map(|group| group.id).collect();
            self.lease_grace
                .in_grace
                .retain(|group| groups.contains(group));
        }
    }
}

impl Catalog {
    /// Returns whether clients may acquire leases in a keyspace. The policy cannot be stored before the upgrade
    /// is finished, so it applies only from then on.
    pub fn allows_leases(&self, keyspace: &Keyspace) -> bool {
        !keyspace.policy.has_concurrent_zones()
            || self.settings(keyspace).locks == Some(LockPolicy::PerZone)
            || self.level < FeatureLevel::SAFE_DEFAULTS
    }

    /// Raises the feature level. A keyspace that may have granted leases in each zone continues to.
    pub(crate) fn raise_level(&mut self, level: FeatureLevel) {
        if self.level < FeatureLevel::SAFE_DEFAULTS && level >= FeatureLevel::SAFE_DEFAULTS {
            let leased = self.open_keyspaces().filter(|keyspace| {
                keyspace.policy.has_concurrent_zones() && !self.was_never_leased(keyspace.id)
            });
            let per_zone = KeyspaceSettings {
                locks: Some(LockPolicy::PerZone),
                ..KeyspaceSettings::default()
            };
            for lineage in leased.map(|keyspace| keyspace.lineage).collect::<Vec<_>>() {
                self.change_settings(lineage, per_zone);
            }
        }

        self.level = self.level.max(level);
    }
}
