//! Fills a new group of a successor keyspace with its initial data, before the group subscribes to
//! the old groups' effects.
//!
//! If the group's zone has a mirror of the predecessor keyspace, the group is seeded from that
//! mirror first. It does not subscribe to the old groups until that has completed or proved
//! impossible, because they would send all the data from another zone. If the mirror is being
//! promoted, it is the only source until the successor opens.
//!
//! Without a mirror, the group runs anti-entropy with one of the old groups, which transfers the
//! newest key states and the stored op ids. The outbox would instead deliver every effect that led
//! to those states, including its value, and the merges would run at the slow rate that protects
//! client requests.
//!
//! A mirror has only the op ids of the versions that it exposes. If the old groups are available, a
//! group that was seeded from a mirror therefore also runs anti-entropy with one of them. Most of
//! the data is equal by then, but the round transfers all stored op ids. They are needed to
//! recognize a retry of a write that was overwritten before the cut (rule 16).
//!
//! Invariant: `seed_vector` is the vector of a generation that the group's own vector includes.

use meridian_causal::VersionVector;

use super::ReplicationContext;
use crate::catalog::ends::{before, groups_of, peer};
use crate::catalog::mirrors::{mirror_node, mirror_zones};
use crate::catalog::{Catalog, GroupRecord};
use crate::consensus::Group;
use crate::ids::{GroupId, NodeId, Side};
use crate::time::Now;

/// If the mirror has not opened a generation after this long, the group skips it, unless the mirror
/// is being promoted.
const SEED_MS_MAX: u64 = 3_000;

/// The progress of filling a successor group from its zone's mirror or from an old group.
#[derive(Default)]
pub(super) struct Seeding {
    /// The vector of the mirror's generation, once this group holds all of that generation.
    done: Option<VersionVector>,
    since: Option<Now>,
    /// Whether the mirror was skipped because it has no generation to offer.
    skipped: bool,
    /// Whether the op ids that an old group stores have been received.
    recalled: bool,
}

impl Seeding {
    /// Returns whether anti-entropy must fetch all op ids, rather than only those of missing
    /// effects.
    pub(super) const fn recalls_all(&self) -> bool {
        self.done.is_some() && !self.recalled
    }

    /// Returns the vector of the mirror generation that this group holds completely, if the group
    /// was seeded from a mirror.
    pub(super) const fn seeded(&self) -> Option<&VersionVector> {
        self.done.as_ref()
    }

    /// Returns whether the group must receive key states before it subscribes to effects.
    pub(super) fn awaits_states(&self, group: &Group, context: &ReplicationContext<'_>) -> bool {
        self.awaits_seed(group, context) || self.lacks_all(group, context.catalog)
    }

    /// Returns whether the group takes over from old groups and has received nothing from them yet.
    fn lacks_all(&self, group: &Group, catalog: &Catalog) -> bool {
        let meta = group.shard().map(crate::shard::Shard::meta);

        let has_nothing = meta.is_some_and(|meta| meta.received.is_empty());
        has_nothing
            && self.done.is_none()
            && !self.recalled
            && old_groups(catalog, group.id).next().is_some()
    }

    /// Returns whether the group must be seeded from a mirror before it contacts the old groups.
    fn awaits_seed(&self, group: &Group, context: &ReplicationContext<'_>) -> bool {
        let settled = self.done.is_some() || self.skipped;
        !settled && seed_of(context.catalog, group.id).is_some()
    }

    /// Returns the mirror or old group to run anti-entropy with next, if any. Skips a mirror that
    /// has not opened a generation in time.
    ///
    /// `try_cancel` cancels the round with that mirror, and returns false if the round has already
    /// begun.
    pub(super) fn seed_tick(
        &mut self,
        group: &Group,
        context: &ReplicationContext<'_>,
        gives_up_opening: impl FnOnce(Side) -> bool,
    ) -> Option<Side> {
        let seed = seed_of(context.catalog, group.id).filter(|_| self.awaits_seed(group, context));
        let Some((side, _)) = seed else {
            return self.recall(group, context);
        };
        let since = *self.since.get_or_insert(context.now);
        let long = context.now.mono_ns >= since.after_ms(SEED_MS_MAX);
        if long && !is_promoted(context.catalog, group.id) && gives_up_opening(side) {
            self.skipped = true;
            return None;
        }
        Some(side)
    }

    /// Returns an old group to run anti-entropy with, if this group is missing all key states or
    /// the stored op ids. Prefers the old group in this node's zone.
    fn recall(&self, group: &Group, context: &ReplicationContext<'_>) -> Option<Side> {
        if !self.recalls_all() && !self.lacks_all(group, context.catalog) {
            return None;
        }
        let zone = context.catalog.nodes.get(&context.config.node);
        let zone = zone.map(|node| node.zone);
        let old = old_groups(context.catalog, group.id);
        let nearest = old.min_by_key(|old| Some(old.id.zone) != zone);
        nearest.map(|old| Side::from(old.id))
    }

    /// Returns whether the old groups' op ids have arrived, or will arrive without an additional
    /// round because the group is not seeded from a mirror.
    pub(super) fn has_recalled(&self, group: &Group, catalog: &Catalog) -> bool {
        seed_of(catalog, group.id).is_none() || self.skipped || self.recalled
    }

    /// Records that an anti-entropy round with `side` has completed.
    pub(super) fn compared_with(&mut self, group: &Group, side: Side, catalog: &Catalog) {
        let is_old = peer(catalog, group.id, side).is_some() && side.keyspace != group.id.keyspace;
        self.recalled |= is_old;
    }

    /// Handles the vector `snapshot` of a view that `side` has opened. If `side` is the seeding
    /// mirror and this group already holds everything in the vector, completes the seeding and
    /// returns true.
    pub(super) fn has_seed(
        &mut self,
        group: &Group,
        side: Side,
        snapshot: &VersionVector,
        catalog: &Catalog,
    ) -> bool {
        let is_seed = seed_of(catalog, group.id).is_some_and(|(seed, _)| seed == side);
        let meta = group.shard().map(crate::shard::Shard::meta);
        let has = is_seed
            && meta.is_some_and(|meta| meta.compare.is_none() && meta.received.includes(snapshot));
        if has {
            self.done = Some(snapshot.clone());
        }
        has
    }
}

/// Returns the mirror from which a successor group is seeded, as its replication endpoint and its
/// node.
pub(super) fn seed_of(catalog: &Catalog, id: GroupId) -> Option<(Side, NodeId)> {
    let own = catalog.keyspaces.get(&id.keyspace)?;
    let before = own.before.filter(|_| !own.is_open())?;
    let mirrored = mirror_zones(catalog, before).contains(&id.zone);
    let node = mirror_node(catalog, (before, id.shard), id.zone).filter(|_| mirrored)?;
    let side = Side {
        keyspace: before,
        zone: id.zone,
    };
    Some((side, node))
}

/// Returns the old groups from which a successor group takes over.
fn old_groups(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let own = catalog.keyspaces.get(&id.keyspace);
    let is_filling = own.is_some_and(|own| !own.is_open() && !own.moved);
    let before = before(catalog, id.keyspace).filter(|_| is_filling);
    groups_of(catalog, before, id)
}

/// Returns whether the group's keyspace is being created from a promoted mirror, which is its only
/// source for now.
fn is_promoted(catalog: &Catalog, id: GroupId) -> bool {
    let own = catalog.keyspaces.get(&id.keyspace);
    let before = own.and_then(|own| catalog.keyspaces.get(&own.before?));
    before.is_some_and(|before| before.promotion().is_some())
}
