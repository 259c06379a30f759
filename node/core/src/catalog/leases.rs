//! Tracks the groups that must observe a grace period because they have lost their lease records.
//!
//! A group that has lost its disks, or runs on an old copy of its store, may have granted leases
//! that clients still hold. It grants no lease until all of those must have expired, or until an
//! operator asserts that no client holds one.
//!
//! The group's leader times the grace period (`leader::lease_grace`). The catalog records the
//! affected groups, and the keyspaces that need no grace period because no lease was ever acquired
//! in them.
//!
//! See `docs/internals/leases.md`.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::{Catalog, Keyspace, Mode};
use crate::catalog::level::Level;
use crate::ids::{GroupId, KeyspaceId};

/// The catalog's state for lease grace periods. Stored from [`FeatureLevel::AGREED_TIME`] on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    /// The keyspace lineages in which no lease has ever been acquired. Keyspaces that were created
    /// below `FeatureLevel::AGREED_TIME` are never listed, because their history is unknown.
    pub unused: BTreeSet<KeyspaceId>,
    /// The groups that may have granted leases of which they have no record.
    pub forgotten: BTreeSet<GroupId>,
}

impl Catalog {
    /// Returns whether a group may have granted leases of which it has no record.
    pub fn forgot_leases(&self, group: GroupId) -> bool {
        self.leases.forgotten.contains(&group)
    }

    /// Returns whether it is known that no lease has ever been acquired in a keyspace.
    pub fn knows_no_leases(&self, keyspace: KeyspaceId) -> bool {
        let keyspace = self.keyspaces.get(&keyspace);
        keyspace.is_some_and(|keyspace| self.leases.unused.contains(&keyspace.lineage))
    }

    /// Returns the zones in which groups of the keyspace are in a lease grace period. Groups that
    /// span all zones appear as [`ZoneId::GLOBAL`].
    pub fn zones_without_leases(&self, keyspace: KeyspaceId) -> BTreeSet<ZoneId> {
        self.forgotten_in(keyspace)
            .map(|group| group.zone)
            .collect()
    }

    /// Records that no lease has been acquired in a new keyspace.
    pub(crate) fn begin_without_leases(&mut self, keyspace: KeyspaceId) {
        if self.level >= Level::AGREED_TIME {
            self.leases.unused.insert(keyspace);
        }
    }

    /// Starts the grace period of a group that has lost its lease records, unless the group cannot
    /// have granted any lease.
    pub(crate) fn forget_leases(&mut self, group: GroupId) {
        let keyspace = self.keyspaces.get(&group.keyspace);
        let is_open = keyspace.is_some_and(Keyspace::is_open);
        if self.level >= Level::AGREED_TIME && is_open && !self.knows_no_leases(group.keyspace) {
            self.leases.forgotten.insert(group);
        }
    }

    /// Starts grace periods in a successor keyspace that has taken over the name and the data of
    /// `old`.
    ///
    /// The handover covers only the leases that the old groups have on record. Clients may still
    /// hold leases whose records an old group has lost, or that a deposed home zone has granted.
    pub(crate) fn inherit_leases(&mut self, old: KeyspaceId, new: KeyspaceId, is_promoted: bool) {
        let Some((before, after)) = self.keyspaces.get(&old).zip(self.keyspaces.get(&new)) else {
            return;
        };
        let by_zone =
            [before, after].map(|keyspace| keyspace.policy.mode == Mode::Async) == [true; 2];
        let same = |old: &GroupId, new: &GroupId| {
            old.shard == new.shard && (!by_zone || old.zone == new.zone)
        };
        let inherits = |new: &GroupId| {
            let mut forgotten = self.forgotten_in(old);
            is_promoted || forgotten.any(|old| same(old, new))
        };
        let groups = after.groups.iter().map(|group| group.id);
        let heirs: Vec<GroupId> = groups.filter(inherits).collect();
        for group in heirs {
            self.forget_leases(group);
        }
    }

    fn forgotten_in(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &GroupId> {
        let forgotten = self.leases.forgotten.iter();
        forgotten.filter(move |group| group.keyspace == keyspace)
    }

    /// Removes the entries for groups and keyspaces that no longer exist.
    pub(crate) fn tidy_leases(&mut self) {
        let keyspaces = self.keyspaces.values();
        let lineages: BTreeSet<KeyspaceId> = keyspaces.clone().map(|found| found.lineage).collect();
        self.leases
            .unused
            .retain(|lineage| lineages.contains(lineage));
        if !self.leases.forgotten.is_empty() {
            let groups = keyspaces.flat_map(|found| &found.groups);
            let groups: BTreeSet<GroupId> = groups.map(|group| group.id).collect();
            self.leases.forgotten.retain(|group| groups.contains(group));
        }
    }
}
