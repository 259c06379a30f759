//! How a group of a successor is filled, before it takes effects from the old groups as they come.
//!
//! First from the mirror of the keyspace before it in its own zone, where there is one: until that is done, or known to be
//! impossible, the old groups are not subscribed to, as they would send all of it from another zone. Of a promoted mirror it is all
//! there is, until the successor is open.
//!
//! Else by comparing with one of the old groups. That brings the newest states and what is remembered of operations; the outbox
//! would bring each effect that led there, values and all, and merging them would take as long as beside clients it must.
//!
//! A mirror has the op ids of the versions that it shows, and no others. So where the old groups are there, the group compares
//! with one of them next, though most of it is the same, and is told all operations that are remembered: a retry of a write
//! that was replaced before the cut must be known (rule 16).
//!
//! Invariant: `done` is the vector of a generation that the group's own vector includes.

use meridian_causal::VersionVector;

use super::ReplicationContext;
use crate::catalog::ends::{before, groups_of, peer};
use crate::catalog::mirrors::{mirror_node, mirror_zones};
use crate::catalog::{Catalog, GroupRecord};
use crate::consensus::Group;
use crate::ids::{GroupId, NodeId, Side};
use crate::time::Now;

/// A mirror that has not opened a generation after this long is done without, unless it is promoted.
const SEED_MS_MAX: u64 = 3_000;

/// How far a group has been filled from its zone's mirror.
#[derive(Default)]
pub(super) struct Seeding {
    /// What the mirror had, all of which is here.
    done: Option<VersionVector>,
    since: Option<Now>,
    /// The mirror has nothing to give.
    skipped: bool,
    /// The operations that an old group remembers are here.
    recalled: bool,
}

impl Seeding {
    /// Whether anti-entropy is to bring all operations, and not only those whose effects are missing.
    pub(super) const fn recalls_all(&self) -> bool {
        self.done.is_some() && !self.recalled
    }

    /// What a generation that this group holds whole had received, once it was filled from a mirror.
    pub(super) const fn seeded(&self) -> Option<&VersionVector> {
        self.done.as_ref()
    }

    /// Whether the group waits for states before it asks for effects.
    pub(super) fn awaits_states(&self, group: &Group, context: &ReplicationContext<'_>) -> bool {
        self.awaits_seed(group, context) || self.lacks_all(group, context.catalog)
    }

    /// Whether the group takes over from old ones and has nothing of theirs.
    fn lacks_all(&self, group: &Group, catalog: &Catalog) -> bool {
        let meta = group.shard().map(crate::shard::Shard::meta);

        let has_nothing = meta.is_some_and(|meta| meta.received.is_empty());
        has_nothing
            && self.done.is_none()
            && !self.recalled
            && old_groups(catalog, group.id).next().is_some()
    }

    /// Whether the group waits for what a mirror has before it asks the old groups.
    fn awaits_seed(&self, group: &Group, context: &ReplicationContext<'_>) -> bool {
        let settled = self.done.is_some() || self.skipped;
        !settled && seed_of(context.catalog, group.id).is_some()
    }

    /// Returns the end to compare with in order to be filled, or gives up on a mirror that has nothing. `gives_up_opening` cancels the
    /// round with that mirror, and returns false if the round has already begun.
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

    /// Returns an old group to compare with, if all its states or the operations that it remembers are missing: that of this
    /// node's zone, if there is one.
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

    /// Whether the operations that the old groups remember have come or come by other ways.
    pub(super) fn has_recalled(&self, group: &Group, catalog: &Catalog) -> bool {
        seed_of(catalog, group.id).is_none() || self.skipped || self.recalled
    }

    /// Anti-entropy has come to its end.
    pub(super) fn compared_with(&mut self, group: &Group, side: Side, catalog: &Catalog) {
        let is_old = peer(catalog, group.id, side).is_some() && side.keyspace != group.id.keyspace;
        self.recalled |= is_old;
    }

    /// The mirror says what its generation had received. Whether nothing of it is missing here.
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

/// The mirror that a group of a successor is filled from: the end that it is in replication, and its node.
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

/// The old groups that a group of a successor takes over from.
fn old_groups(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let own = catalog.keyspaces.get(&id.keyspace);
    let is_filling = own.is_some_and(|own| !own.is_open() && !own.moved);
    let before = before(catalog, id.keyspace).filter(|_| is_filling);
    groups_of(catalog, before, id)
}

/// Whether the successor that a group belongs to is being made of a promoted mirror, and of nothing else yet.
fn is_promoted(catalog: &Catalog, id: GroupId) -> bool {
    let own = catalog.keyspaces.get(&id.keyspace);
    let before = own.and_then(|own| catalog.keyspaces.get(&own.before?));
    before.is_some_and(|before| before.promotion().is_some())
}
