//! What a leader clears away: effects every zone has, tombstones every zone has seen, op ids past their time.
//!
//! A leader only proposes; apply checks again what can be checked from the shard's own state (protocol rules 10, 13, 16).

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector};

use super::ReplicationContext;
use super::peer_vectors::PeerVectors;
use super::sender::Sender;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::ends::{before, ends, groups_of, takers};
use crate::catalog::level::Level;
use crate::catalog::{Catalog, Keyspace};
use crate::consensus::{Group, Proposer};
use crate::ids::GroupId;
use crate::limits::TOMBSTONES_DROPPED_MAX;
use crate::log::command::Op;
use crate::shard::garbage::{Droppable, Said, Settled, Stability};
use crate::shard::lost::Asked;
use crate::shard::op_ids::Forgettable;
use crate::shard::{Shard, lost, op_ids, outbox};

/// Time between two rounds.
const ROUND_MS: u64 = 1_000;

/// The same while more tombstones wait than one entry drops, as after a day of sessions that all expire.
const MORE_MS: u64 = 100;

/// A cut of the outbox past its bound leaves the newer part of each incarnation's effects: one half.
const OVERFLOW_DIVISOR: u64 = 2;

/// Whether the keyspace before a group's has one before it, which is not gone yet.
fn hears_of_older(catalog: &Catalog, id: GroupId) -> bool {
    let before = |keyspace: &Keyspace| catalog.keyspaces.get(&keyspace.before?);
    let own = catalog.keyspaces.get(&id.keyspace);
    own.and_then(before).and_then(before).is_some()
}

/// Finds the records that a shard no longer needs, and proposes their removal.
#[derive(Default)]
pub(super) struct GarbageCollector {
    stability: Stability,
    /// What the groups of other zones have said of their expiries, and what of that holds in all.
    endings: BTreeMap<Incarnation, Said>,
    endings_stable: Stability,
    /// When the next round is due.
    due_ns: u64,
    /// Where the look at versions that have lost goes on.
    lost_from: Bytes,
}

impl GarbageCollector {
    /// Records the report of another zone's group that none of the live versions it has `received` expires by `nothing_ends_by_ms`.
    pub(super) fn record_expiries(
        &mut self,
        incarnation: Incarnation,
        received: &VersionVector,
        nothing_ends_by_ms: u64,
    ) {
        let said = Said {
            received: received.clone(),
            nothing_ends_by_ms,
        };
        self.endings.insert(incarnation, said);
    }

    pub(super) fn collect_garbage(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        sender: &Sender,
        context: &mut ReplicationContext<'_>,
    ) {
        if context.now.mono_ns < self.due_ns || proposer.group().log().installing() {
            return;
        }
        self.due_ns = context.now.after_ms(ROUND_MS);
        let own = context.catalog.keyspaces.get(&proposer.id().keyspace);
        if own.is_none_or(|keyspace| keyspace.before.is_some() && !keyspace.is_open()) {
            // What the keyspace before it still holds may be ignorant of any tombstone here. (Of a deposed home zone that is
            // away no tombstone is known to be seen, so those stay too; the outbox need not, as nothing goes there.)
            return;
        }
        let everywhere = known_everywhere(proposer.group(), known, context);
        if let Some(through) = trim_to(proposer.group(), sender, &everywhere, context) {
            proposer.enqueue(Op::Trim { through });
        }
        let keyspace = context.catalog.keyspaces.get(&proposer.id().keyspace);
        if keyspace.is_some_and(|keyspace| keyspace.restores().is_some()) {
            // A deletion may have come before the older version beside which it stood.
            return;
        }
        if hears_of_older(context.catalog, proposer.id()) {
            self.forget_what_was_said(proposer.group(), known, context);
        }
        let stable = self.observe_stability(proposer.group(), known, context);
        let Some(shard) = proposer.shard() else {
            return;
        };
        let meta = shard.meta();
        let eviction = op_ids::eviction(
            context.engine,
            meta,
            proposer.id(),
            Forgettable {
                beyond: context.config.bounds.op_ids_max,
                settled_through: proposer.group().settled.through(context.now),
                aged_through: proposer.group().aged.through(context.now),
            },
        );
        let ended = self.observe_endings(proposer.group(), context);
        let Some(shard) = proposer.shard_mut() else {
            return;
        };
        let settled = Settled {
            stable: &stable,
            ended: &ended,
            through: context.tombstones_through,
        };
        let limit = TOMBSTONES_DROPPED_MAX.min(context.clears_left);
        let dead = shard.droppable(context.engine, settled, limit);
        let looked_at = dead.as_ref().map_or(0, |dead| dead.looked_at);
        context.clears_left = context.clears_left.saturating_sub(looked_at);
        self.tend_lost(proposer, &stable, context);
        if let Some(Some(op)) = context.out.reported(eviction) {
            proposer.enqueue(op);
        }
        if let Some(Droppable { keys, more, .. }) = context.out.reported(dead)
            && !keys.is_empty()
        {
            if more {
                self.due_ns = context.now.after_ms(MORE_MS);
            }
            proposer.enqueue(Op::DropTombstones { keys });
        }
    }

    /// Versions that have lost, of the next keys in conflict: their time begins, or is over.
    fn tend_lost(
        &mut self,
        proposer: &mut Proposer<'_>,
        stable: &VersionVector,
        context: &mut ReplicationContext<'_>,
    ) {
        let Some(meta) = proposer.shard().map(Shard::meta) else {
            return;
        };
        let Conflicts::Newest { keep_ms } = meta.shows else {
            return;
        };
        if meta.conflicts == 0 || !context.is_certain || meta.level < Level::AGREED_TIME {
            return;
        }
        let asked = Asked {
            from: &self.lost_from,
            now_ms: context.now.wall_ms,
            keep_ms,
            stable,
            by_age: context.config.planted.losers_by_age,
        };
        let found = lost::look(context.engine, proposer.id().into(), meta, asked);
        let found = context.out.reported(found).unwrap_or_default();
        self.lost_from = found.next;
        if !found.lost.is_empty() {
            proposer.enqueue(Op::Lost { keys: found.lost });
        }
        if !found.overdue.is_empty() {
            let keys = found.overdue;
            proposer.enqueue(Op::DropLost { keys });
        }
    }

    /// Two homes were deposed one after the other, and the later one still learns what the earlier one wrote: that may be ignorant of
    /// any tombstone here, whatever the later one has said so far.
    fn forget_what_was_said(
        &mut self,
        group: &Group,
        known: &mut PeerVectors,
        context: &ReplicationContext<'_>,
    ) {
        let before = before(context.catalog, group.id.keyspace);
        for old in groups_of(context.catalog, before, group.id) {
            known.remove(old.incarnation);
        }
        self.stability = Stability::default();
    }

    /// What every zone has, and nothing on its way here is ignorant of.
    fn observe_stability(
        &mut self,
        group: &Group,
        known: &PeerVectors,
        context: &ReplicationContext<'_>,
    ) -> VersionVector {
        let Some(received) = group.shard().map(|shard| shard.meta().received.clone()) else {
            return VersionVector::default();
        };
        let peers = ends(context.catalog, group.id).map(|end| end.incarnation);

        self.stability
            .observe(&received, peers, |peer| Said {
                received: known.get(peer).cloned().unwrap_or_default(),
                nothing_ends_by_ms: 0,
            })
            .received
            .clone()
    }

    /// Up to what time versions have expired in every zone, and of which writes that is known. What has not ended by the agreed clock
    /// has ended too early here, and may yet live on.
    fn observe_endings(&mut self, group: &Group, context: &ReplicationContext<'_>) -> Said {
        let Some(received) = group.shard().map(|shard| shard.meta().received.clone()) else {
            return Said::default();
        };
        let peers = ends(context.catalog, group.id).map(|end| end.incarnation);

        let said = |peer| self.endings.get(&peer).cloned().unwrap_or_default();
        let stable = self.endings_stable.observe(&received, peers, said);
        if context.config.planted.forget_expired_early.is_on() {
            return Said {
                nothing_ends_by_ms: u64::MAX,
                received,
            };
        }
        let past_ms = if context.is_certain {
            context.now.wall_ms
        } else {
            0
        };
        Said {
            nothing_ends_by_ms: stable.nothing_ends_by_ms.min(past_ms),
            ..stable.clone()
        }
    }
}

/// What the groups of all zones are known to hold, this one included.
fn known_everywhere(
    group: &Group,
    known: &PeerVectors,
    context: &ReplicationContext<'_>,
) -> VersionVector {
    let Some(shard) = group.shard() else {
        return VersionVector::default();
    };
    let mut everywhere = shard.meta().received.clone();
    for taker in takers(context.catalog, group.id) {
        match known.get(taker.incarnation) {
            Some(vector) => everywhere.meet(vector),
            None => return VersionVector::default(),
        }
    }
    everywhere
}

/// Up to where the outbox may go: what everyone has and no watcher is to be shown, and, past the bound, half of what
/// is kept. Anti-entropy that a zone runs with a view of this shard keeps what the view lacks, outside the bound
/// (rule 11).
fn trim_to(
    group: &Group,
    sender: &Sender,
    everywhere: &VersionVector,
    context: &mut ReplicationContext<'_>,
) -> Option<VersionVector> {
    let meta = group.shard()?.meta();
    let bounds = &context.config.bounds;
    let over = meta.outbox_bytes > bounds.outbox_bytes_max;
    let unwatched = outbox::beyond_watchers(context.engine, meta, group.id, bounds.watch_bytes);
    let unwatched = context.out.reported(unwatched)?;
    let mut through = VersionVector::default();
    for (incarnation, received) in meta.received.iter() {
        let floor = meta.outbox_floor.get(incarnation);
        let mut target = everywhere.get(incarnation).min(unwatched.get(incarnation));
        if over {
            let half = received.saturating_sub(floor) / OVERFLOW_DIVISOR;
            target = target.max(
                floor
                    .saturating_add(half)
                    .max(floor.saturating_add(1))
                    .min(received),
            );
        }
        for view in sender.views.values() {
            target = target.min(
                view.snapshot
                    .get(incarnation)
                    .max(everywhere.get(incarnation)),
            );
        }
        if target > floor {
            through.advance(incarnation, target);
        }
    }
    (!through.is_empty()).then_some(through)
}
