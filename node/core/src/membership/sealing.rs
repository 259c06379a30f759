//! What a group's leader does for an alter of its keyspace: seal an old group, see when a new one has everything, and tell
//! the control group.
//!
//! The data itself moves by replication, which takes the groups of a keyspace and those of its successor for ends of one
//! shard. What each report does to the catalog is in `control::alter`.
//!
//! Invariants:
//! * `Final` is reported of a group that is sealed for good, with a vector that covers the last write it ever makes;
//! * `Ready` is reported of a group whose vector covers the final vectors of all old groups of its shard, and that has adopted their
//!   transaction op ids and leases (`calls::handover`).

use meridian_causal::{VersionVector, ZoneId};

use crate::api::request::Request;
use crate::catalog::level::Level;
use crate::catalog::{Alter, AlterReport, Keyspace};
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{GroupId, KeyspaceId, ShardId};
use crate::log::command::Op;
use crate::membership::Members;
use crate::node::Node;
use crate::replication;
use crate::shard::Shard;
use crate::time::reading::NEAR_MS;

/// A round of sealing that is not done after this long is given up: the old groups refuse writes meanwhile, and whoever is
/// missing may be so for good.
const SEALING_MS_MAX: u64 = 5_000;

impl Core {
    /// Time passed for a group of a keyspace that may be on its way.
    pub(crate) fn tick_alter(&mut self, id: GroupId) {
        let requests = self.in_group(id, |group, (node, desk)| {
            group.handover_requests(node).unwrap_or_else(|error| {
                desk.out.unreadable(&error);
                Vec::new()
            })
        });
        self.ask_all(requests);
        let mirrors = &self.mirrors;
        let due = self.groups.at(id, |group| {
            let node = &self.node;
            let report = group.report(node, |keyspace, zone| mirrors.is_shown_in(keyspace, zone));
            let report = report?;
            let is_due = group.told.is_due(&report, node.now);
            is_due.then_some((report, group.told.attempts))
        });
        if let Some((report, attempt)) = due {
            self.tell_alter((id, report), attempt);
        }
    }

    /// Tells the control group something of an alter, or of a mirror that moves, in the name of a group.
    pub(crate) fn tell_alter(&mut self, (group, report): (GroupId, AlterReport), attempt: usize) {
        let request = Request::AlterReport {
            group,
            report,
            passed: false,
        };
        self.ask_control(attempt, request);
    }
}

impl Members {
    /// Of the control group's leader: the rounds of sealing that have taken too long, to be given up.
    pub(crate) fn overdue_sealing(&mut self, node: &Node) -> Vec<(KeyspaceId, u64)> {
        let rounds = node.catalog.keyspaces.values().filter_map(|keyspace| {
            let round = keyspace.alter.as_ref()?.sealing;
            (round > 0 && !keyspace.is_deposed()).then_some((keyspace.id, round))
        });
        let rounds: Vec<_> = rounds.collect();
        self.sealing_since.retain(|round, _| rounds.contains(round));
        let is_overdue = |round: &(KeyspaceId, u64)| {
            let since = self.sealing_since.entry(*round).or_insert(node.now);
            node.now.mono_ns >= since.after_ms(SEALING_MS_MAX)
        };
        rounds.into_iter().filter(is_overdue).collect()
    }
}

impl Group {
    /// What the control group is to know of this group, if anything. `is_shown_in`: whether a mirror zone shows something of a keyspace.
    fn report(
        &mut self,
        node: &Node,
        is_shown_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<AlterReport> {
        let report = if self.disk_lost {
            self.is_refilled(node).then_some(AlterReport::Refilled)
        } else {
            self.alter_report(node, is_shown_in)
        };
        report
            .or_else(|| self.settled_report(&node.catalog))
            .or_else(|| self.empty_report(&node.catalog))
            .or_else(|| {
                self.retired_report(&node.catalog)
                    .filter(|_| !self.disk_lost)
            })
    }

    fn alter_report(
        &mut self,
        node: &Node,
        is_shown_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<AlterReport> {
        if !self.is_current() {
            return None;
        }
        let keyspace = node.catalog.keyspaces.get(&self.id.keyspace)?;
        let before = keyspace
            .before
            .and_then(|id| node.catalog.keyspaces.get(&id));
        let sealing = keyspace.alter.as_ref().filter(|alter| alter.sealing > 0);
        let Some(alter) = sealing else {
            if keyspace.is_open() {
                self.serve_on(node);
            }
            return self.taken_over(node, before?, is_shown_in);
        };
        let last = if alter.finals.contains_key(&self.id) {
            if node.config.planted.unseal_in_round {
                let revision = alter.sealing.saturating_add(1);
                self.enqueue(Op::Unseal { revision });
            }
            None
        } else {
            self.last_write(node, keyspace, alter.sealing)
        };
        // Its last vector covers what a deposed home zone before it still has to hand over.
        match keyspace.before {
            Some(_) => self.taken_over(node, before?, is_shown_in),
            None => last,
        }
    }

    /// Of a group whose disk was lost: whether it has its data back.
    fn is_refilled(&self, node: &Node) -> bool {
        let is_ready = self.is_current() && !self.is_to_mark_loss();
        self.shard().map(Shard::meta).is_some_and(|meta| {
            is_ready
                && meta.compare.is_none()
                && self.has_all_of_others(&meta.received, &node.catalog)
        })
    }

    /// Of a group whose keyspace does not move, or not yet: unseals it if it was sealed for a round that was given up.
    fn serve_on(&mut self, node: &Node) {
        let revision = node.catalog.revision;
        let sealed = self.shard().map_or(0, |shard| shard.meta().sealed);
        if (1..revision).contains(&sealed) {
            self.enqueue(Op::Unseal { revision });
        }
    }

    /// Of an old group that is to be sealed: its last write, or another step towards it.
    fn last_write(&mut self, node: &Node, keyspace: &Keyspace, round: u64) -> Option<AlterReport> {
        let shard = self.shard()?;
        if shard.meta().quarantined.is_some() {
            // Its writes are about to get other names.
            return None;
        }
        if node.config.planted.deposed_home_serves && keyspace.is_deposed() {
            let received = shard.meta().received.clone();
            return Some(AlterReport::Final { round, received });
        }
        let keeps_leases = node.catalog.keeps_leases(keyspace, self.id.zone);
        if keeps_leases && shard.meta().level < Level::HANDOVER {
            return None;
        }
        // After a failed read the group is not reported as sealed, and the next tick reads again.
        let last = shard.last_vector(&*node.engine, keeps_leases);
        let last = node.reported(last).flatten();
        let last = last.filter(|_| shard.meta().sealed == round);
        if last.is_none() && self.queued() == 0 {
            self.enqueue(if keeps_leases {
                Op::SealKeepingLeases { round }
            } else {
                Op::Seal { round }
            });
        }
        last.map(|received| AlterReport::Final { round, received })
    }

    /// Of a group that takes over: how far it is.
    fn taken_over(
        &mut self,
        node: &Node,
        before: &Keyspace,
        is_shown_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<AlterReport> {
        let alter = before.alter.as_ref()?;
        let meta = self.shard()?.meta();
        if meta.compare.is_some() {
            return None;
        }
        if alter.ready.contains(&self.id) {
            // The zone that was home shows something of the successor.
            let back = |home| is_shown_in(self.id.keyspace, home);
            let is_back = self.id.shard == ShardId(0) && before.policy.home.is_some_and(back);
            return is_back.then_some(AlterReport::Mirrored);
        }
        if alter.sealing > 0 {
            let round = alter.sealing;
            let has_adopted = node.reported(self.is_handover_complete(node, round))?;
            let done = has_adopted && self.has_all(node, before, alter)?;
            return done.then_some(AlterReport::Ready { round });
        }
        let is_new = !alter.filled.contains(&self.id);
        let is_filled = if let Some(promotion) = &alter.promotion {
            let base = self.seeded()?.clone();
            let is_founded = meta.base.is_some();
            // What it then refuses goes by its level.
            let is_risen = meta.level >= node.catalog.level;
            if !is_founded && is_risen && self.queued() == 0 && promotion.shown.is_some() {
                self.found_promoted(node, base);
            }
            is_founded
        } else {
            is_new && self.keeps_up(node, before.id)? && self.is_handover_caught_up(node)
        };
        (is_new && is_filled).then_some(AlterReport::Filled)
    }

    /// Proposes the base of a group that was filled from a promoted mirror.
    ///
    /// The group's op id floors are clock times: that of the cut, and for adds that of this entry. After a period of wrong clocks, op ids
    /// are stamped ahead of the clock and would pass both floors. Then a floor is taken from the stamps as well.
    fn found_promoted(&mut self, node: &Node, base: VersionVector) {
        let stamped = node.stamped();
        let is_ahead = stamped.stamp_ms > node.now.wall_ms.saturating_add(NEAR_MS);
        let needs_floor = is_ahead && node.catalog.level >= Level::AGREED_TIME;
        if !needs_floor || self.forget_before(stamped) {
            self.enqueue(Op::Found { base });
        }
    }

    /// Whether a group of a successor has nearly all that the old groups have, and takes what they write as it comes.
    fn keeps_up(&mut self, node: &Node, before: KeyspaceId) -> Option<bool> {
        let told = replication::told_before(&node.catalog, self, before)?;
        let received = self.shard()?.meta().received.clone();
        let hears =
            self.has_recalled(&node.catalog) && self.hears_all(&node.catalog, before, node.now);
        Some(self.told.keeps_up(&received, told, node.now) && hears)
    }

    /// Whether a group holds the last writes of all old groups of its shard.
    fn has_all(&self, node: &Node, before: &Keyspace, alter: &Alter) -> Option<bool> {
        if node.config.planted.move_before_final {
            return Some(true);
        }
        let received = &self.shard()?.meta().received;
        let mut old = before.groups.iter();
        Some(old.all(|group| {
            let last = alter.finals.get(&group.id);
            let has = |last| received.includes(last);
            group.id.shard != self.id.shard || last.is_some_and(has)
        }))
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, ZoneId};

    use crate::consensus::told::KEEPS_UP_MS;
    use crate::consensus::told::Told;
    use crate::time::Now;
    use meridian_causal::VersionVector;

    const TICK_MS: u64 = 50;

    /// At which of so many ticks a group counts as keeping up that is so many ticks behind old groups that write all the time.
    fn keeps_up(ticks: u64, behind: u64) -> Vec<u64> {
        let vector = |counter| {
            let mut vector = VersionVector::new();
            vector.advance(Incarnation::new(ZoneId(1), 1), counter);
            vector
        };
        let mut told = Told::default();
        let mut at = |tick: &u64| {
            let now = Now {
                mono_ns: tick * TICK_MS * crate::time::MS,
                wall_ms: 0,
            };
            told.keeps_up(&vector(tick - behind), vector(*tick), now)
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
