//! Copies the initial data into a new Raft group when a keyspace is altered, before the group
//! subscribes to the writes of the old groups. An alter replaces a keyspace (the *predecessor*)
//! with a new one (the *successor*).
//!
//! If the group's zone has a mirror of the predecessor keyspace, the group is seeded from that mirror
//! first. It does not subscribe to the old groups until that has completed or proved impossible,
//! because they would send all the data from another zone. If the mirror is being promoted to home
//! zone, it is the only source until the successor opens to clients. A retained copy
//! (`catalog::zone_copies`) takes the place of such a mirror, and is also merged in this way by the
//! groups of a quorum recovery.
//!
//! Without a mirror, the group runs anti-entropy with one of the old groups, which transfers the
//! newest key states and the stored op ids. Their replication outbox would instead deliver every
//! write that led to those states, including its value, and the merges would run at the slow rate
//! that protects client requests.
//!
//! A mirror has only the op ids of the versions that it exposes. If the old groups are available, a
//! group that was seeded from a mirror therefore also runs anti-entropy with one of them. Most of
//! the data is equal by then, but the round transfers all stored op ids. They are needed to
//! recognize a retry of a write that was overwritten before the mirror's snapshot was taken (rule
//! 16).
//!
//! Invariant: `seed_vector` is the version vector of a generation that the group's own vector
//! includes.

use meridian_causal::VersionVector;

use super::ReplicationContext;
use crate::catalog::mirror_placement::{live_mirror_node, mirror_node, mirror_zones};
use crate::catalog::replication_peers::{find_peer, overlapping_groups, source_keyspace};
use crate::catalog::{Catalog, GroupRecord};
use crate::consensus::Group;
use crate::ids::{GroupId, NodeId, ReplicationEndpoint};
use crate::time::Now;

/// How long a new group waits for its zone's mirror to offer a snapshot to copy. The group then
/// skips the mirror, unless the mirror is being promoted to home zone.
const MIRROR_TIMEOUT_MS: u64 = 3_000;

/// The progress of copying the initial data into a new group of an altered keyspace, from its
/// zone's mirror or from a group that it replaces.
#[derive(Default)]
pub(super) struct SeedingProgress {
    /// The version vector of the snapshot that is copied from the mirror, once this group holds all
    /// of that snapshot.
    seed_vector: Option<VersionVector>,
    waiting_since: Option<Now>,
    /// Whether the group gave up copying from its zone's mirror, because it did not have the
    /// mirror's current snapshot in time. Every long copy ends this way.
    is_mirror_skipped: bool,
    /// Whether the op ids have been copied from one of the groups that this group replaces.
    has_op_ids: bool,
}

impl SeedingProgress {
    /// Returns whether anti-entropy must fetch all of the peer's op ids, rather than only those of
    /// missing writes. This is the case after seeding from a mirror, which has only some of them. A
    /// mirror that was skipped may have supplied an earlier snapshot.
    pub(super) const fn needs_all_op_ids(&self) -> bool {
        (self.seed_vector.is_some() || self.is_mirror_skipped) && !self.has_op_ids
    }

    /// Returns the version vector of the mirror snapshot that this group has copied completely, if
    /// the group was seeded from a mirror.
    pub(super) const fn seed_vector(&self) -> Option<&VersionVector> {
        self.seed_vector.as_ref()
    }

    /// Returns whether the group must copy its initial data by anti-entropy before it subscribes to
    /// replicated writes.
    pub(super) fn is_awaiting_states(
        &self,
        group: &Group,
        context: &ReplicationContext<'_>,
    ) -> bool {
        self.is_awaiting_mirror(group, context) || self.is_empty_successor(group, context.catalog)
    }

    /// Returns whether the group replaces old groups in a keyspace alter, and has received nothing
    /// from them yet.
    fn is_empty_successor(&self, group: &Group, catalog: &Catalog) -> bool {
        let meta = group.shard().map(crate::shard::Shard::meta);

        let has_nothing = meta.is_some_and(|meta| meta.received.is_empty());
        has_nothing
            && self.seed_vector.is_none()
            && !self.has_op_ids
            && old_groups(catalog, group.id).next().is_some()
    }

    /// Returns whether the group must copy its initial data from its zone's mirror before it
    /// contacts the groups that it replaces.
    fn is_awaiting_mirror(&self, group: &Group, context: &ReplicationContext<'_>) -> bool {
        let is_done = self.seed_vector.is_some() || self.is_mirror_skipped;
        !is_done
            && seed_mirror(context.catalog, group.id).is_some()
            && !has_reported_filled(group, context.catalog)
    }

    /// Returns the mirror or old group from which to copy initial data next by anti-entropy, if
    /// any. Skips a mirror that has not offered a snapshot in time.
    ///
    /// `try_cancel` cancels the anti-entropy round with that mirror, and returns false if the round
    /// has already begun.
    pub(super) fn next_source(
        &mut self,
        group: &Group,
        context: &ReplicationContext<'_>,
        try_cancel: impl FnOnce(ReplicationEndpoint) -> bool,
    ) -> Option<ReplicationEndpoint> {
        let seed = seed_mirror(context.catalog, group.id)
            .filter(|_| self.is_awaiting_mirror(group, context));
        let Some(side) = seed else {
            return self.old_group_source(group, context);
        };
        let since = *self.waiting_since.get_or_insert(context.now);
        let timed_out = context.now.mono_ns >= since.after_ms(MIRROR_TIMEOUT_MS);
        if timed_out && !is_only_source(context.catalog, group.id) && try_cancel(side) {
            self.is_mirror_skipped = true;
            return None;
        }
        Some(side)
    }

    /// Returns one of the groups that this group replaces to run anti-entropy with, if this group
    /// is missing all keys or their stored op ids. Prefers the one in this node's zone.
    fn old_group_source(
        &self,
        group: &Group,
        context: &ReplicationContext<'_>,
    ) -> Option<ReplicationEndpoint> {
        if !self.needs_all_op_ids() && !self.is_empty_successor(group, context.catalog) {
            return None;
        }
        let zone = context.catalog.nodes.get(&context.config.node);
        let zone = zone.map(|node| node.zone);
        let old = old_groups(context.catalog, group.id);
        let nearest = old.min_by_key(|old| Some(old.id.zone) != zone);
        nearest.map(|old| ReplicationEndpoint::from(old.id))
    }

    /// Returns whether the op ids of the replaced groups have arrived, or will arrive without an
    /// additional anti-entropy round because this group is not seeded from a mirror.
    pub(super) fn has_old_op_ids(&self, group: &Group, catalog: &Catalog) -> bool {
        seed_mirror(catalog, group.id).is_none() || self.has_op_ids
    }

    /// Records that an anti-entropy round with `side` has completed.
    pub(super) fn record_completed_round(
        &mut self,
        group: &Group,
        side: ReplicationEndpoint,
        catalog: &Catalog,
    ) {
        let is_old =
            find_peer(catalog, group.id, side).is_some() && side.keyspace != group.id.keyspace;
        self.has_op_ids |= is_old;
    }

    /// Completes seeding and returns true if `side` is the mirror that this group copies from, and
    /// the group already holds every write in `snapshot`, the version vector of the data that the
    /// mirror offers.
    pub(super) fn try_complete_seed(
        &mut self,
        group: &Group,
        side: ReplicationEndpoint,
        snapshot: &VersionVector,
        catalog: &Catalog,
    ) -> bool {
        let is_seed = seed_mirror(catalog, group.id) == Some(side);
        let meta = group.shard().map(crate::shard::Shard::meta);
        let is_complete = is_seed
            && meta.is_some_and(|meta| {
                meta.anti_entropy.is_none() && meta.received.includes(snapshot)
            });
        if is_complete {
            self.seed_vector = Some(snapshot.clone());
        }
        is_complete
    }
}

/// Returns whether an earlier leader has completed the copy. Another copy would skip the writes since then, and so leave a
/// gap in the group's history. Promotions and recoveries need the vector of the copy, which only a new one yields.
fn has_reported_filled(group: &Group, catalog: &Catalog) -> bool {
    let own = catalog.keyspaces.get(&group.id.keyspace);
    let alter = own.and_then(|own| catalog.keyspaces.get(&own.predecessor?)?.alter.as_ref());
    let is_intact =
        |shard: &crate::shard::Shard| !group.disk_lost && !shard.meta().received.is_empty();

    alter.is_some_and(|alter| alter.promotion.is_none() && alter.filled.contains(&group.id))
        && !catalog.copies.fallbacks.contains_key(&group.id.keyspace)
        && group.shard().is_some_and(is_intact)
}

/// Returns the mirror in the same zone from which a new group of an altered keyspace copies its
/// initial data, or the retained copy that takes its place.
pub(super) fn seed_mirror(catalog: &Catalog, id: GroupId) -> Option<ReplicationEndpoint> {
    if catalog.copies.fallbacks.contains_key(&id.keyspace) {
        let (source, shard, _) = catalog.copies.source_of(id.keyspace, id.shard)?;
        let (keyspace, zone) = source.copy;
        return Some(ReplicationEndpoint {
            keyspace,
            zone,
            shard,
        });
    }

    let own = catalog.keyspaces.get(&id.keyspace)?;
    let predecessor = own.predecessor.filter(|_| !own.is_open())?;
    let is_mirrored = mirror_zones(catalog, predecessor).contains(&id.zone);
    mirror_node(catalog, (predecessor, id.shard), id.zone).filter(|_| is_mirrored)?;
    Some(ReplicationEndpoint {
        keyspace: predecessor,
        zone: id.zone,
        shard: id.shard,
    })
}

/// Returns the node that serves `side` to group `id`, if `side` is its [`seed_mirror`].
pub(super) fn seed_node(
    context: &ReplicationContext<'_>,
    id: GroupId,
    side: ReplicationEndpoint,
) -> Option<NodeId> {
    let catalog = context.catalog;
    let seed = seed_mirror(catalog, id).filter(|seed| *seed == side)?;
    match catalog.copies.source_of(id.keyspace, id.shard) {
        Some((.., (node, _))) => Some(node),
        None => live_mirror_node(
            catalog,
            (seed.keyspace, seed.shard),
            seed.zone,
            &context.routes.down,
        ),
    }
}

/// Returns whether a round with `side` fills a group that has received nothing, and that serves no
/// clients until it has fetched every op id that an old group retains.
pub(super) fn is_initial_copy(group: &Group, side: ReplicationEndpoint, catalog: &Catalog) -> bool {
    let is_empty = group
        .shard()
        .is_some_and(|shard| shard.meta().received.is_empty());
    let fetches_op_ids = if seed_mirror(catalog, group.id) == Some(side) {
        !is_only_source(catalog, group.id)
    } else {
        old_groups(catalog, group.id).any(|old| side == old.id.into())
    };

    is_empty && fetches_op_ids
}

/// Returns the groups that the new group `id` replaces while its keyspace is being altered.
fn old_groups(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let own = catalog.keyspaces.get(&id.keyspace);
    let is_filling = own.is_some_and(|own| !own.is_open() && !own.moved);
    let predecessor = source_keyspace(catalog, id.keyspace).filter(|_| is_filling);
    overlapping_groups(catalog, predecessor, id)
}

/// Returns whether the group has no other source than its [`seed_mirror`], because that is a mirror
/// that is being promoted, or a retained copy.
fn is_only_source(catalog: &Catalog, id: GroupId) -> bool {
    let own = catalog.keyspaces.get(&id.keyspace);
    let predecessor = own.and_then(|own| catalog.keyspaces.get(&own.predecessor?));
    predecessor.is_some_and(|predecessor| predecessor.promotion().is_some())
        || catalog.copies.fallbacks.contains_key(&id.keyspace)
}
