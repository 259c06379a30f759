//! Leases that nobody remembers: a group that has lost its disks, or runs on an old copy of its store, may have granted some whose
//! holders go on. It grants none until the last of these is surely over, or an operator says that nobody holds one.
//!
//! When that is, its leader counts (`lead::forgotten`); here stands which groups these are, and where there is nothing to wait
//! for, since nobody has ever taken a lease.
//!
//! Read `docs/internals/leases.md`, "Leases that nobody remembers".

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::{Catalog, Keyspace, Mode};
use crate::catalog::level::Level;
use crate::ids::{GroupId, KeyspaceId};

/// See the module. Stored from [`Level::AGREED_TIME`] on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    /// Lineages of keyspaces in which nobody has taken a lease yet. Of those from before that level nobody knows.
    pub unused: BTreeSet<KeyspaceId>,
    /// Groups that may have granted leases of which they know nothing.
    pub forgotten: BTreeSet<GroupId>,
}

impl Catalog {
    /// Whether a group may have granted leases of which it knows nothing.
    pub fn forgot_leases(&self, group: GroupId) -> bool {
        self.leases.forgotten.contains(&group)
    }

    /// Whether nobody has ever taken a lease in a keyspace.
    pub fn knows_no_leases(&self, keyspace: KeyspaceId) -> bool {
        let keyspace = self.keyspaces.get(&keyspace);
        keyspace.is_some_and(|keyspace| self.leases.unused.contains(&keyspace.lineage))
    }

    /// The zones of a keyspace whose groups grant no leases on that account; all of them together are [`ZoneId::GLOBAL`].
    pub fn zones_without_leases(&self, keyspace: KeyspaceId) -> BTreeSet<ZoneId> {
        self.forgotten_in(keyspace)
            .map(|group| group.zone)
            .collect()
    }

    /// A keyspace begins in which nobody has taken a lease.
    pub(crate) fn begin_without_leases(&mut self, keyspace: KeyspaceId) {
        if self.level >= Level::AGREED_TIME {
            self.leases.unused.insert(keyspace);
        }
    }

    /// A group does not know any more which leases it has granted, if it can have granted any.
    pub(crate) fn forget_leases(&mut self, group: GroupId) {
        let keyspace = self.keyspaces.get(&group.keyspace);
        let is_open = keyspace.is_some_and(Keyspace::is_open);
        if self.level >= Level::AGREED_TIME && is_open && !self.knows_no_leases(group.keyspace) {
            self.leases.forgotten.insert(group);
        }
    }

    /// A keyspace has the name and the data of another one. The handover covers the leases that the old groups know. Those that
    /// such a group has forgotten, or that a home zone has granted which was not there to agree, may still be held.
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

    /// Nothing is kept of groups and keyspaces that are gone.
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
