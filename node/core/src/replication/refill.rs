//! When a group that has lost its disks has its data back: it holds all that *each* other zone had when that was first heard from.
//!
//! * *Why each.* A's write reaches C and not B, and A loses its disk. Filled by B, A would say that a key is absent which it has
//!   acknowledged, and which is not lost.
//! * *Why what a zone says itself.* What B knows of C may be old.
//! * *Why what it said first.* Zones that go on writing are always a little ahead.
//!
//! A zone that has lost as much is no measure, unless all have; nor is one that is lost for good.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, VersionVector};

use crate::catalog::{Catalog, GroupRecord, ends};
use crate::consensus::Group;

/// What the groups of other zones had when this leader first heard them.
#[derive(Debug, Default)]
pub(super) struct Refill {
    wanted: BTreeMap<Incarnation, VersionVector>,
}

impl Refill {
    pub(super) fn hear(&mut self, from: Incarnation, received: &VersionVector) {
        self.wanted.entry(from).or_insert_with(|| received.clone());
    }

    fn has_all_of(&self, other: &GroupRecord, received: &VersionVector) -> bool {
        let wanted = self.wanted.get(&other.incarnation);
        wanted.is_some_and(|wanted| received.includes(wanted))
    }

    /// See the module. Never of a home zone: nobody else has what that had acknowledged, but as a mirror, and that is promoted.
    pub(super) fn has_all_of_others(
        &self,
        group: &Group,
        received: &VersionVector,
        catalog: &Catalog,
    ) -> bool {
        let others = || ends::others(catalog, group.id);
        let whole = || others().filter(|other| !other.disk_lost);
        if whole().next().is_none() {
            return others().next().is_some();
        }
        let staying = || whole().filter(|other| !catalog.is_retiring(other.id.zone));
        let has_all = |other| self.has_all_of(other, received);
        staying().next().is_some() && staying().all(has_all)
    }
}
