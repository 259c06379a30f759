//! Transfers leadership to another voter if this node's disk is full or damaged, the node is
//! stopping or draining, or its replica is leaving the group.
//!
//! Once it has chosen a successor, the leader redirects client writes to it. The leader first lets
//! its in-flight proposals finish, so that no write is left with an unknown outcome, and then
//! starts Raft's leadership transfer. A failed attempt ends after one election timeout. The leader
//! then serves normally for a while before the next attempt, so that deletes can succeed. If no
//! other voter is eligible, the leader stays.
//!
//! This module only chooses a successor. The order of candidates in an election is in
//! `election_timeout`, and the preferred zone of a group that spans zones is in
//! `multi_zone::leader_placement`.

use super::Group;
use crate::api::fitness::Fitness;
use crate::ids::{NodeId, ReplicaId};

/// Maximum number of entries by which a successor may trail. Nothing can be proposed until it has
/// caught up.
pub(super) const BEHIND_MAX: u64 = 64;

/// Election timeouts between two transfer attempts. Raft aborts an attempt after one election
/// timeout.
const AGAIN_TIMEOUTS: usize = 4;

/// A leader's progress in transferring leadership.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// Ticks for which the leader has waited for its in-flight proposals.
    waited: usize,
    /// Ticks until the next attempt is allowed.
    pause: usize,
    /// Whether this replica is being removed from the voters.
    pub(super) leaves: bool,
}

impl Group {
    /// Starts a leadership transfer if one is due and `may_begin` is set. Returns whether it
    /// started one. Called on each tick.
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

    /// Whether Raft has a leadership transfer in progress.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.raft.raft.lead_transferee.is_some()
    }

    /// Returns the voter that will take over, if this replica is the leader and should not be.
    pub(crate) fn gives_way_to(&self) -> Option<ReplicaId> {
        if !self.established() || self.should_lead() {
            return None;
        }
        let under_way = self.raft.raft.lead_transferee.map(ReplicaId);
        under_way.or_else(|| self.successor().filter(|_| self.handover.pause == 0))
    }

    /// Chooses a successor among the voters that are ready to lead, preferring the home zone. The
    /// choice varies by shard, to spread the load.
    ///
    /// A replica that is leaving the group must transfer leadership, so it may also choose a voter
    /// on an ineligible node, such as one that is draining.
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

    /// Returns a fallback successor on a node that is also damaged, but probably in other records.
    /// If this replica needs a Raft snapshot, any up-to-date voter qualifies. Voters are chosen in
    /// cyclic order of their ids, so that leadership reaches each of them.
    fn next_with_other_damage(&self) -> Option<ReplicaId> {
        let may_lead = |voter: &ReplicaId| {
            let is_damaged = self.unfit.get(&voter.node()) == Some(&Fitness::Damaged);
            self.is_near(*voter) && (is_damaged || self.needs_snapshot())
        };
        let candidates = self.voters().filter(may_lead);
        candidates.min_by_key(|voter| (*voter < self.replica, *voter))
    }

    /// Whether another voter could lead immediately: it is responsive, has nearly all of the log,
    /// and its node is eligible.
    pub(super) fn is_able(&self, voter: ReplicaId) -> bool {
        self.is_fit(voter.node()) && self.is_near(voter)
    }

    /// Whether `voter` is another replica that is responsive and has nearly all of the log,
    /// regardless of its node's condition.
    fn is_near(&self, voter: ReplicaId) -> bool {
        let matched = self.matched(voter);
        let of_this_term = self.raft.raft.raft_log.term(matched);
        voter != self.replica
            && self.is_heard(voter)
            && matched.saturating_add(BEHIND_MAX) >= self.log().last()
            && of_this_term.is_ok_and(|term| term == self.term())
    }

    /// Whether this replica has no reason to give up leadership.
    fn should_lead(&self) -> bool {
        !self.handover.leaves && !self.cannot_serve() && self.is_fit(self.replica.node())
    }

    /// Whether a read on this replica failed recently, or the replica needs a Raft snapshot, which
    /// a leader cannot receive.
    fn cannot_serve(&self) -> bool {
        self.damage.wants_transfer() || self.needs_snapshot()
    }

    pub(super) fn is_fit(&self, node: NodeId) -> bool {
        !self.unfit.contains_key(&node)
    }

    /// Whether the leader and a quorum of the voters have enough free disk space for a write.
    /// Otherwise the write would not commit in reasonable time.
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

    /// Whether every queued or proposed operation is applied, so that no request is still waiting
    /// for its outcome.
    fn is_quiet(&self) -> bool {
        let last = self.raft.raft.raft_log.last_index();
        self.queued() == 0 && self.machine.applied() >= last
    }
}
