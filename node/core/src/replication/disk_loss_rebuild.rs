//! Determines when a group that has lost its disks has recovered its data. It has once it holds
//! every write that *each* other zone reported in its first subscription (request for writes) to
//! this leader.
//!
//! * *Every zone must be covered.* Suppose that a write of zone A reaches C but not B, and A then
//!   loses its disk. If A were rebuilt from B alone, it would report a key as absent that it has
//!   acknowledged and that is not lost.
//! * *Only a zone's own report counts,* because B's knowledge of C may be outdated.
//! * *The first report is the target,* because zones that keep writing are always slightly ahead.
//!
//! Zones that are being retired are ignored, as are zones that have also lost their disks. If all
//! other zones have lost their disks, there is nothing to wait for.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, VersionVector};

use crate::catalog::{Catalog, GroupRecord, replication_peers};
use crate::consensus::Group;

/// Tracks the recovery of a group that lost its disks. Holds the version vector that each other
/// zone first reported to this leader, which the group must reach.
#[derive(Debug, Default)]
pub(super) struct RebuildProgress {
    targets: BTreeMap<Incarnation, VersionVector>,
}

impl RebuildProgress {
    pub(super) fn record_target(&mut self, from: Incarnation, received: &VersionVector) {
        self.targets.entry(from).or_insert_with(|| received.clone());
    }

    fn has_caught_up_with(&self, other: &GroupRecord, received: &VersionVector) -> bool {
        let target = self.targets.get(&other.incarnation);
        target.is_some_and(|target| received.includes(target))
    }

    /// Returns whether `received` covers the first version vector reported by every other zone,
    /// except zones that are being retired or have also lost their disks.
    ///
    /// Never true for a home zone. Only a mirror can have the writes that a home zone acknowledged,
    /// and a mirror is promoted instead.
    pub(super) fn is_complete(
        &self,
        group: &Group,
        received: &VersionVector,
        catalog: &Catalog,
    ) -> bool {
        let others = || replication_peers::other_zone_groups(catalog, group.id);
        let intact = || others().filter(|other| !other.disk_lost);
        if intact().next().is_none() {
            return others().next().is_some();
        }
        let required = || intact().filter(|other| !catalog.is_retiring(other.id.zone));
        let is_covered = |other| self.has_caught_up_with(other, received);
        required().next().is_some() && required().all(is_covered)
    }
}
