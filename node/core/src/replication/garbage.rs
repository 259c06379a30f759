//! What a leader clears away: effects every zone has, tombstones every zone has seen, op ids past their time.
//!
//! A leader only proposes; apply checks again what can be checked from the shard's own state (protocol rules 10, 13, 16).

use meridian_causal::VersionVector;

use super::ReplicationContext;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::ends::{before, ends, groups_of, takers};
use crate::catalog::level::Level;
use crate::catalog::{Catalog, Keyspace};
use crate::consensus::Group;
use crate::ids::GroupId;
use crate::limits::TOMBSTONES_DROPPED_MAX;
use crate::log::command::Op;
use crate::shard::garbage::{Droppable, Said, Settled, Stability};
use crate::shard::lost::{self, Asked};
use crate::shard::op_ids::{self, Forgettable};
use crate::shard::{Shard, outbox};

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

impl Group {
    pub(super) fn collect_garbage(&mut self, context: &mut ReplicationContext<'_>) {
        if context.now.mono_ns < self.replication.garbage_due_ns || self.log().installing() {
            return;
        }
        self.replication.garbage_due_ns = context.now.after_ms(ROUND_MS);
        let own = context.catalog.keyspaces.get(&self.id.keyspace);
        if own.is_none_or(|keyspace| keyspace.before.is_some() && !keyspace.is_open()) {
            // What the keyspace before it still holds may be ignorant of any tombstone here. (Of a deposed home zone that is
            // away no tombstone is known to be seen, so those stay too; the outbox need not, as nothing goes there.)
            return;
        }
        let everywhere = self.known_everywhere(context);
        if let Some(through) = self.trim_to(&everywhere, context) {
            self.enqueue(Op::Trim { through });
        }
        let keyspace = context.catalog.keyspaces.get(&self.id.keyspace);
        if keyspace.is_some_and(|keyspace| keyspace.restores().is_some()) {
            // A deletion may have come before the older version beside which it stood.
            return;
        }
        if hears_of_older(context.catalog, self.id) {
            self.forget_what_was_said(context);
        }
        let stable = self.observe_stability(context);
        let Some(shard) = self.shard() else { return };
        let meta = shard.meta();
        let eviction = op_ids::eviction(
            context.engine,
            meta,
            self.id,
            Forgettable {
                beyond: context.config.bounds.op_ids_max,
                settled_through: self.settled.through(context.now),
                aged_through: self.aged.through(context.now),
            },
        );
        let ended = self.observe_endings(context);
        let Some(shard) = self.shard_mut() else {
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
        self.tend_lost(&stable, context);
        if let Some(Some(op)) = context.out.reported(eviction) {
            self.enqueue(op);
        }
        if let Some(Droppable { keys, more, .. }) = context.out.reported(dead)
            && !keys.is_empty()
        {
            if more {
                self.replication.garbage_due_ns = context.now.after_ms(MORE_MS);
            }
            self.enqueue(Op::DropTombstones { keys });
        }
    }

    /// Versions that have lost, of the next keys in conflict: their time begins, or is over.
    fn tend_lost(&mut self, stable: &VersionVector, context: &mut ReplicationContext<'_>) {
        let Some(meta) = self.shard().map(Shard::meta) else {
            return;
        };
        let Conflicts::Newest { keep_ms } = meta.shows else {
            return;
        };
        if meta.conflicts == 0 || !context.is_certain || meta.level < Level::AGREED_TIME {
            return;
        }
        let asked = Asked {
            from: &self.replication.lost_from,
            now_ms: context.now.wall_ms,
            keep_ms,
            stable,
            by_age: context.config.planted.losers_by_age,
        };
        let found = lost::look(context.engine, self.id.into(), meta, asked);
        let found = context.out.reported(found).unwrap_or_default();
        self.replication.lost_from = found.next;
        if !found.lost.is_empty() {
            self.enqueue(Op::Lost { keys: found.lost });
        }
        if !found.overdue.is_empty() {
            let keys = found.overdue;
            self.enqueue(Op::DropLost { keys });
        }
    }

    /// Two homes were deposed one after the other, and the later one still learns what the earlier one wrote: that may be ignorant of
    /// any tombstone here, whatever the later one has said so far.
    fn forget_what_was_said(&mut self, context: &ReplicationContext<'_>) {
        let before = before(context.catalog, self.id.keyspace);
        for group in groups_of(context.catalog, before, self.id) {
            self.replication.known.remove(&group.incarnation);
        }
        self.replication.stability = Stability::default();
    }

    /// What every zone has, and nothing on its way here is ignorant of.
    fn observe_stability(&mut self, context: &ReplicationContext<'_>) -> VersionVector {
        let Some(received) = self.shard().map(|shard| shard.meta().received.clone()) else {
            return VersionVector::default();
        };
        let peers = ends(context.catalog, self.id).map(|group| group.incarnation);
        let replication = &mut self.replication;
        replication
            .stability
            .observe(&received, peers, |peer| Said {
                received: replication.known.get(&peer).cloned().unwrap_or_default(),
                nothing_ends_by_ms: 0,
            })
            .received
            .clone()
    }

    /// Up to what time versions have expired in every zone, and of which writes that is known. What has not ended by the agreed clock
    /// has ended too early here, and may yet live on.
    fn observe_endings(&mut self, context: &ReplicationContext<'_>) -> Said {
        let Some(received) = self.shard().map(|shard| shard.meta().received.clone()) else {
            return Said::default();
        };
        let peers = ends(context.catalog, self.id).map(|group| group.incarnation);
        let replication = &mut self.replication;
        let said = |peer| replication.endings.get(&peer).cloned().unwrap_or_default();
        let stable = replication.endings_stable.observe(&received, peers, said);
        if context.config.planted.forget_expired_early {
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

    /// What the groups of all zones are known to hold, this one included.
    fn known_everywhere(&self, context: &ReplicationContext<'_>) -> VersionVector {
        let Some(shard) = self.shard() else {
            return VersionVector::default();
        };
        let mut everywhere = shard.meta().received.clone();
        for group in takers(context.catalog, self.id) {
            match self.replication.known.get(&group.incarnation) {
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
        &self,
        everywhere: &VersionVector,
        context: &mut ReplicationContext<'_>,
    ) -> Option<VersionVector> {
        let meta = self.shard()?.meta();
        let bounds = &context.config.bounds;
        let over = meta.outbox_bytes > bounds.outbox_bytes_max;
        let unwatched = outbox::beyond_watchers(context.engine, meta, self.id, bounds.watch_bytes);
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
            for view in self.replication.sender.views.values() {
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
}
