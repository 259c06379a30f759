//! Garbage collection by a shard's leader: it removes outbox effects that every zone has,
//! tombstones that every zone has seen, and op ids past their retention time.
//!
//! The leader only proposes the removals. Apply checks again every condition that can be checked
//! from the shard's own state (protocol rules 10, 13, 16).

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

/// The interval between two rounds of garbage collection.
const ROUND_MS: u64 = 1_000;

/// The shorter interval while more tombstones are waiting than one entry can drop, for example
/// after a day's sessions have all expired.
const MORE_MS: u64 = 100;

/// When the outbox exceeds its bound, it is truncated to the newer half of each incarnation's
/// effects.
const OVERFLOW_DIVISOR: u64 = 2;

/// Returns whether the predecessor of the group's keyspace has a predecessor of its own that is
/// still in the catalog.
fn hears_of_older(catalog: &Catalog, id: GroupId) -> bool {
    let before = |keyspace: &Keyspace| catalog.keyspaces.get(&keyspace.before?);
    let own = catalog.keyspaces.get(&id.keyspace);
    own.and_then(before).and_then(before).is_some()
}

/// Finds the records that a shard no longer needs, and proposes their removal.
#[derive(Default)]
pub(super) struct GarbageCollector {
    stability: Stability,
    /// The expiry report of each other zone's group. `expiry_stability` derives from these reports
    /// the bound that holds in all zones.
    endings: BTreeMap<Incarnation, Said>,
    endings_stable: Stability,
    /// The time at which the next round is due.
    due_ns: u64,
    /// The key at which the next scan for LWW losers continues.
    lost_from: Bytes,
}

impl GarbageCollector {
    /// Records the report of another zone's group that none of the live versions it has `received`
    /// expires by `nothing_ends_by_ms`.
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
            // The predecessor keyspace may still hold writes that are concurrent with any tombstone
            // here. (An unreachable deposed home zone is not known to have seen any tombstone, so
            // tombstones are kept in that case too. The outbox need not be kept, because no effects
            // are sent to that zone.)
            return;
        }
        let everywhere = known_everywhere(proposer.group(), known, context);
        if let Some(through) = trim_to(proposer.group(), sender, &everywhere, context) {
            proposer.enqueue(Op::Trim { through });
        }
        let keyspace = context.catalog.keyspaces.get(&proposer.id().keyspace);
        if keyspace.is_some_and(|keyspace| keyspace.restores().is_some()) {
            // During a restore, a tombstone may arrive before an older version that was its
            // sibling.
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

    /// Scans the next keys in conflict for LWW losers. Proposes to start the retention time of new
    /// losers, and to drop those whose retention time has passed.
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

    /// Discards the vectors that the predecessor's groups have reported, and restarts the
    /// computation of the stable vector.
    ///
    /// This is needed while two home zones have been deposed in succession and the second is still
    /// receiving the writes of the first. Those writes may be concurrent with any tombstone here,
    /// regardless of the vectors that the second zone has reported so far.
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

    /// Updates and returns the stable vector. It covers the writes that every zone has, and with
    /// which no write that is still in flight to this group is concurrent.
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

    /// Returns the time up to which versions have expired in every zone, and the vector of the
    /// writes for which this is known.
    ///
    /// The time is capped at the agreed clock. A version with a later expiry time has expired too
    /// early here, and may still be revived.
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

/// Returns the vector of the writes that the groups of all zones, including this one, are known to
/// hold.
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

/// Returns the vector up to which the outbox may be trimmed, or `None` if nothing can be trimmed.
///
/// The vector covers the effects that every zone has and that are not retained for watchers. If the
/// outbox exceeds its bound, the vector also covers the older half of the retained effects. Effects
/// that are missing from a view that another zone uses for anti-entropy are kept regardless of the
/// bound (rule 11).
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
