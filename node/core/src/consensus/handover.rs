//! Leaving the lead to a voter that can make more of it: this node's disk is full or damaged, it is stopping or draining, or its replica is to
//! leave the group.
//!
//! From then on the leader sends clients' writes on to its successor. It lets what is under way be answered, so that nobody has
//! to ask what became of a write, and has Raft transfer the lead. An attempt that comes to nothing ends with an election
//! timeout; the group is then led as before for a while, so that deletes get through, before there is another one. Where no
//! other voter is fit the leader stays.
//!
//! What it is not: it says who leads next, never who may be elected (`apart`); nor where a group that spans zones is best led
//! (`demand`).

use super::Group;
use crate::api::fitness::Fitness;
use crate::ids::{NodeId, ReplicaId};

/// Entries the next leader may be behind: until it has them, nothing is proposed.
pub(super) const BEHIND_MAX: u64 = 64;

/// Election timeouts from one attempt to the next; Raft gives one up after the first of them.
const AGAIN_TIMEOUTS: usize = 4;

/// Where this leader stands with it, in ticks.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// It has waited for what is under way.
    waited: usize,
    /// Until it may try again.
    pause: usize,
    /// This replica is not to be a voter any more.
    pub(super) leaves: bool,
}

impl Group {
    /// Begins to hand the lead over if it is time to, and if it may. Called by ticks.
    pub(crate) fn hand_over(&mut self, may_begin: bool) -> bool {
        self.damage.tick(self.leads());
        if !self.leads() || self.should_lead() {
            (self.handover.waited, self.handover.pause) = (0, 0);
            return false;
        }
        self.handover.pause = self.handover.pause.saturating_sub(1);
        let Some(next) = self.gives_way_to() else {
            return false;
        };
        if self.is_handing_over() || !may_begin {
            return false;
        }
        self.handover.waited = self.handover.waited.saturating_add(1);
        if !self.is_quiet() && self.handover.waited < self.election_ticks {
            return false;
        }
        self.handover.waited = 0;
        self.handover.pause = self.election_ticks.saturating_mul(AGAIN_TIMEOUTS);
        self.raft.transfer_leader(next.0);
        true
    }

    /// Raft is transferring the lead.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.raft.raft.lead_transferee.is_some()
    }

    /// The voter that is to lead instead, while this replica leads and should not.
    pub(crate) fn gives_way_to(&self) -> Option<ReplicaId> {
        if !self.established() || self.should_lead() {
            return None;
        }
        let under_way = self.raft.raft.lead_transferee.map(ReplicaId);
        under_way.or_else(|| self.successor().filter(|_| self.handover.pause == 0))
    }

    /// Of the voters that can lead one of the home zone, if there is one; another one for each shard. A replica that is to leave has to
    /// hand over, be it to one that drains as well.
    fn successor(&self) -> Option<ReplicaId> {
        let mut able: Vec<ReplicaId> = self.voters().filter(|voter| self.is_able(*voter)).collect();
        if able.is_empty() && self.handover.leaves {
            able = self.voters().filter(|voter| self.is_near(*voter)).collect();
        }
        if able.is_empty() && self.cannot_serve() {
            return self.next_with_other_damage();
        }
        let home = self.spanning.as_ref().and_then(|spanning| spanning.home);
        let at_home = |voter: &&ReplicaId| home.is_some() && self.zone_of(**voter) == home;
        let homely: Vec<ReplicaId> = able.iter().filter(at_home).copied().collect();
        let from = if homely.is_empty() { able } else { homely };
        let turn = usize::from(self.id.shard.0).checked_rem(from.len())?;
        from.get(turn).copied()
    }

    /// A voter on a node that has damage too, which is probably in other records. Voters follow one another by id, so that leadership
    /// reaches each of them.
    fn next_with_other_damage(&self) -> Option<ReplicaId> {
        let may_lead = |voter: &ReplicaId| {
            let is_damaged = self.unfit.get(&voter.node()) == Some(&Fitness::Damaged);
            self.is_near(*voter) && (is_damaged || self.needs_snapshot())
        };
        let candidates = self.voters().filter(may_lead);
        candidates.min_by_key(|voter| (*voter < self.replica, *voter))
    }

    /// Whether another voter could lead at once: it is heard, has nearly the whole log, and can make use of it.
    pub(super) fn is_able(&self, voter: ReplicaId) -> bool {
        self.is_fit(voter.node()) && self.is_near(voter)
    }

    /// The same, whatever it can make of it.
    fn is_near(&self, voter: ReplicaId) -> bool {
        let matched = self.matched(voter);
        let of_this_term = self.raft.raft.raft_log.term(matched);
        voter != self.replica
            && self.is_heard(voter)
            && matched.saturating_add(BEHIND_MAX) >= self.log().last()
            && of_this_term.is_ok_and(|term| term == self.term())
    }

    /// Whether nobody is to lead instead of this replica.
    fn should_lead(&self) -> bool {
        !self.handover.leaves && !self.cannot_serve() && self.is_fit(self.replica.node())
    }

    /// Whether a read of this replica has just failed, or it needs a Raft snapshot, which a leader cannot get.
    fn cannot_serve(&self) -> bool {
        self.damage.wants_transfer() || self.needs_snapshot()
    }

    pub(super) fn is_fit(&self, node: NodeId) -> bool {
        !self.unfit.contains_key(&node)
    }

    /// Whether there is room for a write: where the group is led, and at a majority of its voters, or it would not be committed
    /// before long.
    pub(crate) fn has_room(&self, takes_room: bool) -> bool {
        let lacks = |node: NodeId| match self.unfit.get(&node) {
            Some(Fitness::Low) => takes_room,
            Some(Fitness::Full) => true,
            Some(Fitness::Fit | Fitness::Stopping | Fitness::Damaged) | None => false,
        };
        let lacking = self.voters().filter(|voter| lacks(voter.node())).count();
        let is_led_without = self.leader().is_some_and(lacks);
        !is_led_without && (lacking == 0 || 2 * lacking < self.voters().count())
    }

    /// Everything proposed is applied, so whoever waited for it is answered.
    fn is_quiet(&self) -> bool {
        let last = self.raft.raft.raft_log.last_index();
        self.queued() == 0 && self.machine.applied() >= last
    }
}
