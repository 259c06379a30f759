//! Garbage collection by a shard's leader: it removes writes that every zone has from the outbox,
//! tombstones that every zone has seen, and op ids past their retention time.
//!
//! The leader only proposes the removals. Applying them checks again every condition that can be
//! checked from the shard's own state (protocol rules 10, 13, 16).

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector};

use super::ReplicationContext;
use super::history_retention::HistoryRetention;
use super::outbox_limit::OutboxOverflow;
use super::peer_vectors::PeerVectors;
use super::sender::EffectSender;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::replication_peers::{
    other_zone_groups, overlapping_groups, peer_groups, source_keyspace, target_groups,
};
use crate::catalog::{Catalog, Keyspace};
use crate::consensus::{CleanupCredit, CleanupPacer, Group, Proposer};
use crate::ids::GroupId;
use crate::limits::{
    OP_ID_BYTES_MAX, OP_ID_EVICTIONS_MAX, TOMBSTONE_RETENTION_MS_MIN, TOMBSTONES_DROPPED_MAX,
};
use crate::log::command::Op;
use crate::log::outbox_trim::TrimOutboxOp;
use crate::shard::cleanup::lww_losers;
use crate::shard::cleanup::lww_losers::LoserScanParams;
use crate::shard::cleanup::tombstone_gc::{GcHorizon, GcReport, StabilityTracker};
use crate::shard::op_ids::OpIdEvictionLimits;
use crate::shard::replication::backlog::BacklogReader;
use crate::shard::{Shard, op_ids};

/// When the outbox exceeds its size limit, it is truncated to the newer half of each writer's
/// entries.
const OVERFLOW_DIVISOR: u64 = 2;

/// Returns the limits that determine which op ids the shard of `group` evicts.
fn eviction_limits(
    group: &Group,
    shard: &Shard,
    context: &ReplicationContext<'_>,
) -> OpIdEvictionLimits {
    OpIdEvictionLimits {
        max_retained: context.config.bounds.op_ids_max,
        excess_bytes: shard.op_id_bytes().saturating_sub(OP_ID_BYTES_MAX),
        settled_through: group.min_retention.index_before_window(context.now),
        aged_through: group.max_retention.index_before_window(context.now),
    }
}

/// Proposes to evict the next op ids that are due. Returns whether more may be due.
fn evict_op_ids(
    proposer: &mut Proposer<'_>,
    credit: CleanupCredit,
    context: &mut ReplicationContext<'_>,
) -> bool {
    let Some(shard) = proposer.shard() else {
        return false;
    };
    let limits = eviction_limits(proposer.group(), shard, context);
    let entries_max = OP_ID_EVICTIONS_MAX.saturating_add(credit.entries);
    let plan = op_ids::plan_eviction(
        context.engine,
        shard.meta(),
        proposer.id(),
        limits,
        entries_max,
    );
    let plan = context.out.ok_or_report(plan).unwrap_or_default();

    for op in plan.ops {
        proposer.enqueue(op);
    }
    plan.has_more
}

fn drop_excess_inheritance(proposer: &mut Proposer<'_>, context: &mut ReplicationContext<'_>) {
    let retention = HistoryRetention::of(proposer.group(), context);
    let exceeds = proposer
        .shard()
        .map(|shard| retention.exceeds_inherited(context.engine, shard.meta()));
    if exceeds.and_then(|exceeds| context.out.ok_or_report(exceeds)) == Some(true) {
        proposer.enqueue(Op::DropInheritance);
    }
}

/// Returns whether the group's keyspace replaced a keyspace that had itself replaced another one,
/// and both are still in the catalog.
fn has_two_predecessors(catalog: &Catalog, id: GroupId) -> bool {
    let predecessor = |keyspace: &Keyspace| catalog.keyspaces.get(&keyspace.predecessor?);
    let own = catalog.keyspaces.get(&id.keyspace);
    own.and_then(predecessor).and_then(predecessor).is_some()
}

/// Finds the records that a shard no longer needs, and proposes their removal.
#[derive(Default)]
pub(super) struct GarbageCollector {
    stability: StabilityTracker,
    /// For each other zone's group, the time up to which it has reported that none of its live
    /// versions expires. `expiry_stability` derives from these reports the bound that holds in all
    /// zones.
    expiry_reports: BTreeMap<Incarnation, GcReport>,
    expiry_stability: StabilityTracker,
    pub(super) pacer: CleanupPacer,
    /// The key at which the next scan for LWW losers continues.
    loser_scan_from: Bytes,
}

impl GarbageCollector {
    /// Returns the stable vector as of the last round.
    pub(super) fn stable(&self) -> &VersionVector {
        self.stability.stable()
    }

    /// Records the report of another zone's group that none of the live versions it has `received`
    /// expires by `nothing_ends_by_ms`.
    pub(super) fn record_expiries(
        &mut self,
        incarnation: Incarnation,
        received: &VersionVector,
        nothing_ends_by_ms: u64,
    ) {
        let report = GcReport {
            received: received.clone(),
            no_expiry_until_ms: nothing_ends_by_ms,
        };
        self.expiry_reports.insert(incarnation, report);
    }

    pub(super) fn collect_garbage(
        &mut self,
        proposer: &mut Proposer<'_>,
        known: &mut PeerVectors,
        sender: &EffectSender,
        context: &mut ReplicationContext<'_>,
    ) {
        if proposer.group().log().is_installing() {
            return;
        }
        let Some(credit) = self.pacer.begin_round(proposer.group(), context.now) else {
            return;
        };
        let own = context.catalog.keyspaces.get(&proposer.id().keyspace);
        if own.is_none_or(|keyspace| keyspace.predecessor.is_some() && !keyspace.is_open()) {
            // The predecessor keyspace may still hold writes that are concurrent with any tombstone
            // here. (An unreachable deposed home zone is not known to have seen any tombstone, so
            // tombstones are kept in that case too. The outbox need not be kept, because no effects
            // are sent to that zone.)
            return;
        }
        let everywhere = known_everywhere(proposer.group(), known, context);
        let through = outbox_trim_point(proposer.group(), sender, &everywhere, context);
        if let Some(op) = trim_op(
            proposer.group(),
            through.unwrap_or_default(),
            known,
            context,
        ) {
            proposer.enqueue(op);
        }
        drop_excess_inheritance(proposer, context);

        let keyspace = context.catalog.keyspaces.get(&proposer.id().keyspace);
        if keyspace.is_some_and(|keyspace| keyspace.restore_target().is_some()) {
            // During a restore, a tombstone may arrive before an older version that was its
            // sibling.
            return;
        }
        if has_two_predecessors(context.catalog, proposer.id()) {
            self.forget_old_vectors(proposer.group(), known, context);
        }
        let stable = self.observe_stability(proposer.group(), known, context);
        let has_losers = self.collect_lww_losers(proposer, &stable, context);
        let has_op_ids = evict_op_ids(proposer, credit, context);
        let has_tombstones = self.drop_tombstones(proposer, &stable, credit, context);
        if has_losers || has_op_ids || has_tombstones {
            self.pacer.record_backlog(proposer.group());
        }
    }

    /// Proposes to drop the next tombstones that no zone needs. Returns whether more may be due.
    fn drop_tombstones(
        &mut self,
        proposer: &mut Proposer<'_>,
        stable: &VersionVector,
        credit: CleanupCredit,
        context: &mut ReplicationContext<'_>,
    ) -> bool {
        let expired = self.observe_expiries(proposer.group(), context);
        let history = &proposer.group().min_retention;
        let settled = GcHorizon {
            stable,
            peer_report: &expired,
            mirrored_index: context.tombstones_through,
            aged_index: history.index_before(context.now, TOMBSTONE_RETENTION_MS_MIN),
        };
        let limit = context.cleanup_budget.saturating_add(credit.keys).max(1);
        let shard = proposer.shard_mut();
        let droppable =
            shard.map(|shard| shard.find_droppable_keys(context.engine, settled, limit));
        let Some(droppable) = droppable.and_then(|found| context.out.ok_or_report(found)) else {
            return false;
        };

        let charged = droppable.examined.saturating_sub(credit.keys);
        context.cleanup_budget = context.cleanup_budget.saturating_sub(charged);
        for keys in droppable.keys.chunks(TOMBSTONES_DROPPED_MAX) {
            let keys = keys.to_vec();
            proposer.enqueue(Op::DropTombstones { keys });
        }
        droppable.has_more && !droppable.keys.is_empty()
    }

    /// Scans the next keys in conflict for LWW losers. Proposes to start the retention time of new
    /// losers, and to drop those whose retention time has passed. Returns whether the following
    /// keys are likely to have more.
    fn collect_lww_losers(
        &mut self,
        proposer: &mut Proposer<'_>,
        stable: &VersionVector,
        context: &mut ReplicationContext<'_>,
    ) -> bool {
        let Some(meta) = proposer.shard().map(Shard::meta) else {
            return false;
        };
        let ConflictPolicy::Newest { keep_ms } = meta.conflict_policy else {
            return false;
        };
        if meta.conflicts == 0 || !context.is_clock_certain {
            return false;
        }
        let scan = LoserScanParams {
            from: &self.loser_scan_from,
            now_ms: context.now.wall_ms,
            retention_ms: keep_ms,
            stable,
            retain_by_write_time: context.config.injected_bugs.retain_losers_by_write_time,
        };
        let found = lww_losers::scan_losers(context.engine, proposer.id().into(), meta, scan);
        let found = context.out.ok_or_report(found).unwrap_or_default();
        let has_actions = !found.new_losers.is_empty() || !found.overdue.is_empty();
        self.loser_scan_from = found.next;

        if !found.new_losers.is_empty() {
            proposer.enqueue(Op::MarkLwwLosers {
                keys: found.new_losers,
            });
        }
        if !found.overdue.is_empty() {
            let keys = found.overdue;
            proposer.enqueue(Op::DropLwwLosers { keys });
        }
        has_actions && !self.loser_scan_from.is_empty()
    }

    /// Discards the version vectors that the groups of the replaced keyspace have reported, and
    /// restarts the computation of which writes are stable (held by every zone).
    ///
    /// This is needed while two home zones have been replaced by failovers in succession and the
    /// second is still receiving the writes of the first. Those writes may be concurrent with any
    /// tombstone here, regardless of the vectors that the second zone has reported so far.
    fn forget_old_vectors(
        &mut self,
        group: &Group,
        known: &mut PeerVectors,
        context: &ReplicationContext<'_>,
    ) {
        let predecessor = source_keyspace(context.catalog, group.id.keyspace);
        for old in overlapping_groups(context.catalog, predecessor, group.id) {
            known.remove(old.incarnation);
        }
        self.stability = StabilityTracker::default();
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
        let peers = peer_groups(context.catalog, group.id).map(|record| record.incarnation);

        self.stability
            .observe(&received, peers, |peer| GcReport {
                received: known.get(peer).cloned().unwrap_or_default(),
                no_expiry_until_ms: 0,
            })
            .received
            .clone()
    }

    /// Returns the time up to which versions have expired in every zone, and the vector of the
    /// writes for which this is known.
    ///
    /// The time is capped at the cluster's agreed wall-clock time. A version with a later expiry
    /// time has expired too early here, and may still be revived.
    fn observe_expiries(&mut self, group: &Group, context: &ReplicationContext<'_>) -> GcReport {
        let Some(received) = group.shard().map(|shard| shard.meta().received.clone()) else {
            return GcReport::default();
        };
        let peers = peer_groups(context.catalog, group.id).map(|record| record.incarnation);

        let report = |peer| self.expiry_reports.get(&peer).cloned().unwrap_or_default();
        let stable = self.expiry_stability.observe(&received, peers, report);
        if context.config.injected_bugs.forget_expired_early.is_on() {
            return GcReport {
                no_expiry_until_ms: u64::MAX,
                received,
            };
        }
        let agreed_ms = if context.is_clock_certain {
            context.now.wall_ms
        } else {
            0
        };
        GcReport {
            no_expiry_until_ms: stable.no_expiry_until_ms.min(agreed_ms),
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

    // A backlog for a paused copy would use up the space that the pause protects. That group
    // catches up by anti-entropy instead.
    let recipients = target_groups(context.catalog, group.id);
    for recipient in recipients.filter(|recipient| !context.is_filling_paused(recipient.id)) {
        match known.get(recipient.incarnation) {
            Some(vector) => everywhere.meet(vector),
            None => return VersionVector::default(),
        }
    }
    everywhere
}

/// Returns the vector up to which the outbox may be trimmed, or `None` if nothing can be trimmed.
///
/// The vector covers the writes that every zone has and that are not retained for watchers. If the
/// outbox overflows (`outbox_limit`), the vector also covers the older half of the retained writes. Writes
/// that are missing from a snapshot that another zone uses for anti-entropy are kept regardless of
/// the bound (rule 11).
fn outbox_trim_point(
    group: &Group,
    sender: &EffectSender,
    everywhere: &VersionVector,
    context: &mut ReplicationContext<'_>,
) -> Option<VersionVector> {
    let meta = group.shard()?.meta();
    let retention = HistoryRetention::of(group, context);
    let backlog_bytes = meta.outbox_bytes.saturating_sub(retention.share_bytes);
    let overflow = OutboxOverflow::of(group, backlog_bytes, context);
    let unwatched = retention.trim_limit(context.engine, meta);
    let unwatched = context.out.ok_or_report(unwatched)?;
    let mut through = VersionVector::default();
    for (incarnation, _) in meta.received.iter() {
        let (floor, received) = meta.outbox_range(incarnation);
        let mut target = everywhere.get(incarnation).min(unwatched.get(incarnation));
        if overflow != OutboxOverflow::None {
            let half = received.saturating_sub(floor) / OVERFLOW_DIVISOR;
            let mut dropped = floor.saturating_add(half.max(1)).min(received);
            if overflow == OutboxOverflow::AbsentZones {
                let positions = sender.live_positions(context.now);
                let acked = positions.map(|position| position.get(incarnation));
                dropped = acked
                    .filter(|acked| *acked >= floor)
                    .fold(dropped, u64::min);
            }
            target = target.max(dropped);
        }
        for view in sender.views.values() {
            target = target.min(
                view.snapshot
                    .get(incarnation)
                    .max(everywhere.get(incarnation)),
            );
        }
        if target.min(received) > floor {
            through.advance(incarnation, target);
        }
    }
    (!through.is_empty()).then_some(through)
}

/// Returns the operation that trims the outbox through `through` and keeps the stored positions of
/// the other zones correct, or `None` if there is nothing to do.
fn trim_op(
    group: &Group,
    through: VersionVector,
    known: &PeerVectors,
    context: &mut ReplicationContext<'_>,
) -> Option<Op> {
    let meta = group.shard()?.meta();
    let incarnation = meta.incarnation;

    let reader = BacklogReader::load(context.engine, meta, group.id.into());
    let reader = context.out.ok_or_report(reader)?;
    let peers = other_zone_groups(context.catalog, group.id)
        .map(|other| known.position(other.incarnation, incarnation));
    if let Some(first_missing) = reader.positions_to_store(peers, through.get(incarnation)) {
        return Some(Op::TrimOutboxKeepingTimes(Box::new(TrimOutboxOp {
            through,
            incarnation,
            first_missing,
        })));
    }

    (!through.is_empty()).then_some(Op::TrimOutbox { through })
}
