//! Drives a group through an alter: an online change of mode or zones, in which a *successor*
//! keyspace replaces the old one. Seals an old group (stops its writes), and determines when a
//! successor group has all the data.
//!
//! `membership::keyspace_alter` sends the resulting reports to the control group, and lists the invariants.

use std::collections::BTreeSet;

use meridian_causal::{VersionVector, ZoneId};

use crate::catalog::replication_peers::overlapping_groups;
use crate::catalog::{GroupReport, Keyspace, KeyspaceReplacement};
use crate::consensus::{Group, Proposer};
use crate::ids::{KeyspaceId, ShardId};
use crate::leader::alter_handover::{HandoverPolls, is_handover_complete};
use crate::leader::inheritance_poll::has_inherited;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::replication::Replicator;
use crate::time::Now;
use crate::time::clock_sample::CLOCK_TOLERANCE_MS;

/// During a mode change, a group of the new keyspace counts as filled with the old data if it
/// trails the old groups by at most this time. Once writes stop, it then receives the rest within
/// the same time.
///
/// The bound is a time instead of a number of writes, because even a few writes can take seconds
/// when merges are throttled in favor of client writes.
const CATCH_UP_MS_MAX: u64 = 500;

/// Drives one group through an alter (an online change of its keyspace's mode or zones). For a
/// group of the new keyspace, also tracks whether it keeps up with the old groups.
#[derive(Debug, Default)]
pub(crate) struct AlterProgress {
    /// The version vector that this group of the new keyspace must reach next, and the time at
    /// which the groups that it replaces were known to have it.
    goal: Option<(VersionVector, Now)>,
    /// The log index at which this group first kept up with the groups that it replaces.
    caught_up_index: Option<u64>,
}

impl AlterProgress {
    /// Proposes this group's next step in the change of its keyspace's mode or zones, if any, and
    /// returns the progress report for the control group. `is_mirrored_in` returns whether a mirror
    /// zone serves a snapshot of a keyspace.
    pub(crate) fn advance_alter(
        &mut self,
        proposer: &mut Proposer<'_>,
        replication: &Replicator,
        polls: &HandoverPolls,
        node: &NodeContext,
        is_mirrored_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<GroupReport> {
        if !proposer.has_applied_in_term() {
            return None;
        }
        let keyspace = node.catalog.keyspaces.get(&proposer.id().keyspace)?;
        let predecessor = keyspace
            .predecessor
            .and_then(|id| node.catalog.keyspaces.get(&id));
        let sealing = keyspace.alter.as_ref().filter(|alter| alter.sealing > 0);
        let Some(alter) = sealing else {
            if keyspace.is_open() {
                unseal_if_abandoned(proposer, node);
            }
            return self.advance_successor(
                proposer,
                replication,
                polls,
                node,
                predecessor?,
                is_mirrored_in,
            );
        };
        let final_report = if alter.final_vectors.contains_key(&proposer.id()) {
            if node.config.injected_bugs.unseal_in_round.is_on() {
                let revision = alter.sealing.saturating_add(1);
                proposer.enqueue(Op::Unseal { revision });
            }
            None
        } else {
            advance_seal(proposer, node, keyspace, alter.sealing)
        };
        // A keyspace that is itself a successor must finish that alter first, because its final
        // vector has to cover the writes that a deposed home zone has yet to hand over.
        match keyspace.predecessor {
            Some(_) => self.advance_successor(
                proposer,
                replication,
                polls,
                node,
                predecessor?,
                is_mirrored_in,
            ),
            None => final_report,
        }
    }

    /// Advances a group of the keyspace that is replacing `predecessor`. Returns a report of the
    /// stage that the group has reached, if one is due.
    fn advance_successor(
        &mut self,
        proposer: &mut Proposer<'_>,
        replication: &Replicator,
        polls: &HandoverPolls,
        node: &NodeContext,
        predecessor: &Keyspace,
        is_mirrored_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<GroupReport> {
        let alter = predecessor.alter.as_ref()?;
        let meta = proposer.shard()?.meta();
        if meta.anti_entropy.is_some() {
            return None;
        }
        if alter.ready.contains(&proposer.id()) {
            // Report once the former home zone serves a mirror of the successor.
            let is_mirroring = |home| is_mirrored_in(proposer.id().keyspace, home);
            let is_old_home_mirroring = proposer.id().shard == ShardId(0)
                && predecessor.policy.home.is_some_and(is_mirroring);
            return is_old_home_mirroring.then_some(GroupReport::Mirrored);
        }
        if alter.sealing > 0 {
            let round = alter.sealing;
            let has_adopted =
                node.ok_or_report(is_handover_complete(proposer.group(), node, round))?;
            let done = has_adopted && has_final_writes(proposer.group(), node, predecessor, alter)?;
            return done.then_some(GroupReport::Ready { round });
        }
        let is_unreported = !alter.filled.contains(&proposer.id());
        let is_filled = if let Some(promotion) = &alter.promotion {
            let base = replication.seed_vector()?.clone();
            let has_base = meta.promotion_base.is_some();
            // Raise the feature level first, because it determines which operations the group
            // rejects afterwards.
            let is_at_cluster_level = meta.feature_level >= node.catalog.level;
            if !has_base
                && is_at_cluster_level
                && proposer.queued_ops() == 0
                && promotion.point.is_some()
            {
                enqueue_promotion_base(proposer, node, base);
            }
            has_base
        } else {
            is_unreported
                && self.is_keeping_up(proposer.group(), replication, node, predecessor.id)?
                && meta
                    .indexes
                    .is_complete(&node.catalog, proposer.id().keyspace)
                && polls.is_handover_caught_up(proposer.group(), node)
                && node.ok_or_report(has_inherited(proposer.group(), node))?
        };
        (is_unreported && is_filled).then(|| self.filled_report(proposer.group(), node))?
    }

    /// Returns the report of a group that has caught up.
    ///
    /// A `sync` group first waits for every zone that is reachable. Otherwise the keyspace would open
    /// with fewer copies than it had, and the loss of one zone could make it unavailable. The zones
    /// must reach a fixed index, so that continuing writes do not keep them behind.
    fn filled_report(&mut self, group: &Group, node: &NodeContext) -> Option<GroupReport> {
        let id = group.id;
        if !id.spans_zones() {
            return Some(GroupReport::NearlyCaughtUp);
        }

        let index = *self.caught_up_index.get_or_insert(group.machine.applied());
        let zones = node
            .catalog
            .keyspaces
            .get(&id.keyspace)?
            .policy
            .zones
            .iter();
        let is_lagging =
            |zone: &ZoneId| group.is_responsive_in(*zone) && !group.has_applied_in(*zone, index);
        let lagging: BTreeSet<ZoneId> = zones.copied().filter(is_lagging).collect();

        let recorded = node
            .catalog
            .copies
            .incomplete_zones_of(id.keyspace, id.shard);
        if !recorded.eq(lagging.iter().copied()) {
            return Some(GroupReport::LaggingZones(lagging));
        }
        lagging.is_empty().then_some(GroupReport::NearlyCaughtUp)
    }

    /// Whether a group of the new keyspace has nearly all writes of the groups that it replaces,
    /// and receives their new writes promptly.
    fn is_keeping_up(
        &mut self,
        group: &Group,
        replication: &Replicator,
        node: &NodeContext,
        predecessor: KeyspaceId,
    ) -> Option<bool> {
        let reported = replication.old_groups_vector(group, &node.catalog, predecessor)?;
        let received = group.shard()?.meta().received.clone();
        let is_connected = replication.has_old_op_ids(group, &node.catalog)
            && replication.can_reach_old_groups(group, &node.catalog, predecessor, node.now);
        Some(self.advance_goal(&received, reported, node.now) && is_connected)
    }

    /// Returns whether `received` has reached `goal`, an earlier version vector of the groups being
    /// replaced, within [`CATCH_UP_MS_MAX`]. Once the goal is reached, `reported`, the latest
    /// vector of the old groups, becomes the next goal.
    fn advance_goal(
        &mut self,
        received: &VersionVector,
        reported: VersionVector,
        now: Now,
    ) -> bool {
        let goal = self.goal.get_or_insert_with(|| (reported.clone(), now));
        let reached = received.includes(&goal.0) && now.mono_ns > goal.1.mono_ns;
        let in_time = now.mono_ns <= goal.1.after_ms(CATCH_UP_MS_MAX);
        if reached {
            *goal = (reported, now);
        }
        reached && in_time
    }
}

/// Lets a group accept writes again if it was sealed (closed to writes) in an attempt to switch
/// keyspaces that has been abandoned. Called while its keyspace is not being sealed.
fn unseal_if_abandoned(proposer: &mut Proposer<'_>, node: &NodeContext) {
    let revision = node.catalog.revision;
    let sealed = proposer
        .shard()
        .map_or(0, |shard| shard.meta().sealed_round);
    if (1..revision).contains(&sealed) {
        proposer.enqueue(Op::Unseal { revision });
    }
}

/// Seals (closes to writes) a group whose keyspace is being replaced. Returns its final version
/// vector once it is sealed in the attempt numbered `round`, and queues the seal otherwise.
fn advance_seal(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    keyspace: &Keyspace,
    round: u64,
) -> Option<GroupReport> {
    let shard = proposer.shard()?;
    if shard.meta().quarantined.is_some() {
        // The group's writes are about to get the dots of a new incarnation.
        return None;
    }
    if node.config.injected_bugs.deposed_home_serves.is_on() && keyspace.is_deposed() {
        let received = shard.meta().received.clone();
        return Some(GroupReport::LastWriteMade { round, received });
    }
    let keeps_leases = node.catalog.keeps_leases(keyspace, proposer.id().zone);

    // After a failed read the group is not reported as sealed, and the next tick reads again.
    let final_vector = shard.final_vector(&*node.engine, keeps_leases);
    let final_vector = node.ok_or_report(final_vector).flatten();
    let final_vector = final_vector.filter(|_| shard.meta().sealed_round == round);
    if final_vector.is_none() && proposer.queued_ops() == 0 {
        proposer.enqueue(if keeps_leases {
            Op::SealKeepingLeases { round }
        } else {
            Op::Seal { round }
        });
    }
    final_vector.map(|received| GroupReport::LastWriteMade { round, received })
}

/// Proposes to record `base`, the version vector of the promoted mirror that this group was filled
/// from.
///
/// The group's op id floors (the times before which it may not recognize a retried write) are
/// wall-clock times: the time of the mirror's snapshot, and for counter increments the time of this
/// entry. After a period of wrong clocks, op id timestamps are ahead of the wall clock and would
/// pass both floors. In that case an additional floor is taken from the op id clock.
fn enqueue_promotion_base(proposer: &mut Proposer<'_>, node: &NodeContext, base: VersionVector) {
    let op_id_time = node.op_id_time();
    let is_ahead = op_id_time.stamp_ms > node.now.wall_ms.saturating_add(CLOCK_TOLERANCE_MS);
    if !is_ahead || proposer.mark_op_ids_lost(op_id_time) {
        proposer.enqueue(Op::SetPromotionBase { base });
    }
}

/// Whether `group` has every write that the groups it replaces accepted before they were closed to
/// writes.
fn has_final_writes(
    group: &Group,
    node: &NodeContext,
    predecessor: &Keyspace,
    alter: &KeyspaceReplacement,
) -> Option<bool> {
    if node.config.injected_bugs.move_before_final.is_on() {
        return Some(true);
    }
    let received = &group.shard()?.meta().received;
    let skips_parent = node.config.injected_bugs.ready_on_wrong_parent.is_on();
    let mut old = overlapping_groups(&node.catalog, Some(predecessor.id), group.id);
    Some(old.all(|record| {
        let final_vector = alter.final_vectors.get(&record.id);
        let is_received = |final_vector| received.includes(final_vector);
        final_vector.is_some_and(is_received) || skips_parent && record.id.shard != group.id.shard
    }))
}

#[cfg(test)]
mod tests {
    use meridian_causal::Incarnation;

    use super::*;

    const TICK_MS: u64 = 50;

    /// Simulates `ticks` ticks of a new group that trails the continuously written groups that it
    /// replaces by `lag_ticks`. Returns the ticks at which it counts as keeping up.
    fn ticks_keeping_up(ticks: u64, lag_ticks: u64) -> Vec<u64> {
        let vector = |counter| {
            let mut vector = VersionVector::new();
            vector.advance(Incarnation::new(ZoneId(1), 1), counter);
            vector
        };
        let mut progress = AlterProgress::default();
        let mut at = |tick: &u64| {
            let now = Now {
                mono_ns: tick * TICK_MS * crate::time::MS,
                wall_ms: 0,
            };
            progress.advance_goal(&vector(tick - lag_ticks), vector(*tick), now)
        };
        (100..100 + ticks).filter(|tick| at(tick)).collect()
    }

    #[test]
    fn successor_keeps_up_only_if_it_reaches_each_goal_in_time() {
        assert_eq!(ticks_keeping_up(4, 0), [101, 102, 103]);
        assert_eq!(ticks_keeping_up(7, 2), [102, 104, 106]);
        assert_eq!(ticks_keeping_up(100, CATCH_UP_MS_MAX / TICK_MS + 1), [0; 0]);
    }
}
