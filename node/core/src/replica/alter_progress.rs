//! Drives a group through an alter of its keyspace: seals an old group, and determines when a
//! successor group has all the data.
//!
//! `membership::alter` sends the resulting reports to the control group, and lists the invariants.

use meridian_causal::{VersionVector, ZoneId};

use crate::catalog::level::Level;
use crate::catalog::{Alter, AlterReport, Keyspace};
use crate::consensus::{Group, Proposer};
use crate::ids::{KeyspaceId, ShardId};
use crate::lead::handover::{HandoverPolls, is_handover_complete};
use crate::log::command::Op;
use crate::node::Node;
use crate::replication::Replicator;
use crate::time::Now;
use crate::time::reading::NEAR_MS;

/// A successor group counts as filled if it trails the old groups by at most this time. Once writes
/// stop, it then receives the rest within the same time.
///
/// The bound is a time instead of a number of effects, because even a few effects can take seconds
/// when merges are throttled in favor of client writes.
const KEEPS_UP_MS: u64 = 500;

/// Drives one group through an alter, and tracks whether a successor group keeps up with the old
/// groups.
#[derive(Debug, Default)]
pub(crate) struct AlterProgress {
    /// The version vector that the successor must reach next, and the time at which the old groups
    /// were known to have it.
    goal: Option<(VersionVector, Now)>,
}

impl AlterProgress {
    /// Proposes the next step of the alter, if any, and returns the report for the control group.
    /// `is_shown_in` returns whether a mirror zone serves a snapshot of a keyspace.
    pub(crate) fn alter_report(
        &mut self,
        proposer: &mut Proposer<'_>,
        replication: &Replicator,
        polls: &HandoverPolls,
        node: &Node,
        is_shown_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<AlterReport> {
        if !proposer.is_current() {
            return None;
        }
        let keyspace = node.catalog.keyspaces.get(&proposer.id().keyspace)?;
        let before = keyspace
            .before
            .and_then(|id| node.catalog.keyspaces.get(&id));
        let sealing = keyspace.alter.as_ref().filter(|alter| alter.sealing > 0);
        let Some(alter) = sealing else {
            if keyspace.is_open() {
                serve_on(proposer, node);
            }
            return self.taken_over(proposer, replication, polls, node, before?, is_shown_in);
        };
        let last = if alter.finals.contains_key(&proposer.id()) {
            if node.config.planted.unseal_in_round.is_on() {
                let revision = alter.sealing.saturating_add(1);
                proposer.enqueue(Op::Unseal { revision });
            }
            None
        } else {
            last_write(proposer, node, keyspace, alter.sealing)
        };
        // A keyspace that is itself a successor must finish that alter first, because its final
        // vector has to cover the writes that a deposed home zone has yet to hand over.
        match keyspace.before {
            Some(_) => self.taken_over(proposer, replication, polls, node, before?, is_shown_in),
            None => last,
        }
    }

    /// Advances a successor group, and returns the report of the stage that it has reached, if one
    /// is due.
    fn taken_over(
        &mut self,
        proposer: &mut Proposer<'_>,
        replication: &Replicator,
        polls: &HandoverPolls,
        node: &Node,
        before: &Keyspace,
        is_shown_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<AlterReport> {
        let alter = before.alter.as_ref()?;
        let meta = proposer.shard()?.meta();
        if meta.compare.is_some() {
            return None;
        }
        if alter.ready.contains(&proposer.id()) {
            // Report once the former home zone serves a mirror of the successor.
            let back = |home| is_shown_in(proposer.id().keyspace, home);
            let is_back = proposer.id().shard == ShardId(0) && before.policy.home.is_some_and(back);
            return is_back.then_some(AlterReport::Mirrored);
        }
        if alter.sealing > 0 {
            let round = alter.sealing;
            let has_adopted = node.reported(is_handover_complete(proposer.group(), node, round))?;
            let done = has_adopted && has_all(proposer.group(), node, before, alter)?;
            return done.then_some(AlterReport::Ready { round });
        }
        let is_new = !alter.filled.contains(&proposer.id());
        let is_filled = if let Some(promotion) = &alter.promotion {
            let base = replication.seeded()?.clone();
            let is_founded = meta.base.is_some();
            // Raise the feature level first, because it determines which operations the group
            // rejects afterwards.
            let is_risen = meta.level >= node.catalog.level;
            if !is_founded && is_risen && proposer.queued() == 0 && promotion.shown.is_some() {
                found_promoted(proposer, node, base);
            }
            is_founded
        } else {
            is_new
                && self.keeps_up(proposer.group(), replication, node, before.id)?
                && polls.is_handover_caught_up(proposer.group(), node)
        };
        (is_new && is_filled).then_some(AlterReport::Filled)
    }

    /// Whether a successor group has nearly all writes of the old groups, and receives their new
    /// writes promptly.
    fn keeps_up(
        &mut self,
        group: &Group,
        replication: &Replicator,
        node: &Node,
        before: KeyspaceId,
    ) -> Option<bool> {
        let told = replication.told_before(group, &node.catalog, before)?;
        let received = group.shard()?.meta().received.clone();
        let hears = replication.has_recalled(group, &node.catalog)
            && replication.hears_all(group, &node.catalog, before, node.now);
        Some(self.advance_goal(&received, told, node.now) && hears)
    }

    /// Returns whether `received` has reached the current goal within [`CATCH_UP_MS_MAX`]. Once the
    /// goal is reached, `reported`, the latest vector of the old groups, becomes the next goal.
    fn advance_goal(&mut self, received: &VersionVector, told: VersionVector, now: Now) -> bool {
        let goal = self.goal.get_or_insert_with(|| (told.clone(), now));
        let reached = received.includes(&goal.0) && now.mono_ns > goal.1.mono_ns;
        let in_time = now.mono_ns <= goal.1.after_ms(KEEPS_UP_MS);
        if reached {
            *goal = (told, now);
        }
        reached && in_time
    }
}

/// Unseals a group that was sealed in an abandoned round. Called while its keyspace is not being
/// sealed.
fn serve_on(proposer: &mut Proposer<'_>, node: &Node) {
    let revision = node.catalog.revision;
    let sealed = proposer.shard().map_or(0, |shard| shard.meta().sealed);
    if (1..revision).contains(&sealed) {
        proposer.enqueue(Op::Unseal { revision });
    }
}

/// Advances the sealing of an old group. Returns its final version vector once it is sealed in
/// `round`, and queues the seal otherwise.
fn last_write(
    proposer: &mut Proposer<'_>,
    node: &Node,
    keyspace: &Keyspace,
    round: u64,
) -> Option<AlterReport> {
    let shard = proposer.shard()?;
    if shard.meta().quarantined.is_some() {
        // The group's writes are about to get the dots of a new incarnation.
        return None;
    }
    if node.config.planted.deposed_home_serves.is_on() && keyspace.is_deposed() {
        let received = shard.meta().received.clone();
        return Some(AlterReport::Final { round, received });
    }
    let keeps_leases = node.catalog.keeps_leases(keyspace, proposer.id().zone);
    if keeps_leases && shard.meta().level < Level::HANDOVER {
        return None;
    }
    // After a failed read the group is not reported as sealed, and the next tick reads again.
    let last = shard.last_vector(&*node.engine, keeps_leases);
    let last = node.reported(last).flatten();
    let last = last.filter(|_| shard.meta().sealed == round);
    if last.is_none() && proposer.queued() == 0 {
        proposer.enqueue(if keeps_leases {
            Op::SealKeepingLeases { round }
        } else {
            Op::Seal { round }
        });
    }
    last.map(|received| AlterReport::Final { round, received })
}

/// Proposes the base vector of a group that was filled from a promoted mirror.
///
/// The group's op id floors are wall-clock times: the time of the cut, and for counter increments
/// the time of this entry. After a period of wrong clocks, op id timestamps are ahead of the wall
/// clock and would pass both floors. In that case an additional floor is taken from the op id
/// clock.
fn found_promoted(proposer: &mut Proposer<'_>, node: &Node, base: VersionVector) {
    let stamped = node.stamped();
    let is_ahead = stamped.stamp_ms > node.now.wall_ms.saturating_add(NEAR_MS);
    let needs_floor = is_ahead && node.catalog.level >= Level::AGREED_TIME;
    if !needs_floor || proposer.forget_before(stamped) {
        proposer.enqueue(Op::Found { base });
    }
}

/// Whether `group` has the final writes of all old groups of its shard.
fn has_all(group: &Group, node: &Node, before: &Keyspace, alter: &Alter) -> Option<bool> {
    if node.config.planted.move_before_final.is_on() {
        return Some(true);
    }
    let received = &group.shard()?.meta().received;
    let mut old = before.groups.iter();
    Some(old.all(|record| {
        let last = alter.finals.get(&record.id);
        let has = |last| received.includes(last);
        record.id.shard != group.id.shard || last.is_some_and(has)
    }))
}

#[cfg(test)]
mod tests {
    use meridian_causal::Incarnation;

    use super::*;

    const TICK_MS: u64 = 50;

    /// Simulates `ticks` ticks of a successor that trails continuously written old groups by
    /// `lag_ticks`. Returns the ticks at which it counts as keeping up.
    fn keeps_up(ticks: u64, behind: u64) -> Vec<u64> {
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
            progress.advance_goal(&vector(tick - behind), vector(*tick), now)
        };
        (100..100 + ticks).filter(|tick| at(tick)).collect()
    }

    #[test]
    fn a_group_counts_as_filled_when_it_soon_has_what_the_old_ones_had() {
        assert_eq!(keeps_up(4, 0), [101, 102, 103]);
        assert_eq!(keeps_up(7, 2), [102, 104, 106]);
        assert_eq!(keeps_up(100, KEEPS_UP_MS / TICK_MS + 1), [0; 0]);
    }
}
