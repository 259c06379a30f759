//! Transfers leadership to another voter if this node's disk is full, slow or damaged, the node is
//! stopping or draining, its replica is leaving the group, or it leads more than its share.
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

use super::rebalance::Rebalance;
use crate::api::node_condition::NodeCondition;
use crate::catalog::Catalog;
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::{NodeId, ReplicaId};
use crate::marks::Mark;

/// Election timeouts between two transfer attempts. Raft aborts an attempt after one election
/// timeout.
const RETRY_TIMEOUTS: usize = 4;

/// A leader's progress in transferring leadership.
#[derive(Debug, Default)]
pub(in crate::consensus) struct LeaderTransfer {
    /// Ticks for which the leader has waited for its in-flight proposals.
    drain_ticks: usize,
    /// Ticks until the next attempt to transfer leadership is allowed.
    retry_ticks: usize,
    /// The voter that the last attempt has chosen. This replica still leads, so that attempt has failed or is in progress.
    last_target: Option<ReplicaId>,
    /// Whether this replica is being removed from the voters.
    pub(in crate::consensus) is_leaving: bool,
    pub(in crate::consensus) rebalance: Rebalance,
}

impl Group {
    /// Starts a leadership transfer if one is due and `may_begin` is set. Returns whether it
    /// started one. Called on each tick.
    pub(crate) fn tick_leader_transfer(&mut self, catalog: &Catalog, may_begin: bool) -> bool {
        self.damage.tick(self.is_leader());
        self.tick_rebalance(catalog);
        if !self.is_leader() || self.should_lead() {
            (self.transfer.drain_ticks, self.transfer.retry_ticks) = (0, 0);
            self.transfer.last_target = None;
            return false;
        }
        self.transfer.retry_ticks = self.transfer.retry_ticks.saturating_sub(1);
        let Some(next) = self.transfer_target() else {
            return false;
        };
        if self.is_transferring_leadership() || !may_begin {
            return false;
        }
        self.transfer.drain_ticks = self.transfer.drain_ticks.saturating_add(1);
        if !self.has_applied_all_proposals() && self.transfer.drain_ticks < self.election_ticks {
            return false;
        }
        self.transfer.drain_ticks = 0;
        self.transfer.retry_ticks = self.election_ticks.saturating_mul(RETRY_TIMEOUTS);
        if self.is_fit_to_lead() {
            self.record_optional_transfer();
        }
        Mark::LeaderTransfer.reach();
        self.transfer.last_target = Some(next);
        self.raft.transfer_leader(next.0);
        true
    }

    fn tick_rebalance(&mut self, catalog: &Catalog) {
        let mut rebalance = std::mem::take(&mut self.transfer.rebalance);
        // After a failed attempt the wait starts again, because each attempt pauses writes.
        let has_failed = self.transfer.retry_ticks == 1;
        if !self.is_leader() || self.is_only_voter() || has_failed {
            return;
        }

        let look_up = || {
            let assigned = catalog.balanced_leader(self.id)?;
            (assigned != self.replica && self.suits_request_load(assigned)).then_some(assigned)
        };
        rebalance.tick(look_up, |voter| {
            self.is_responsive(voter)
                && self.is_eligible(voter.node())
                && !self.is_sending_snapshot()
        });
        self.transfer.rebalance = rebalance;
    }

    /// Whether this leader is transferring leadership, or counts ticks until it does.
    pub(in crate::consensus) fn plans_transfer(&self) -> bool {
        self.is_transferring_leadership()
            || self.transfer.retry_ticks > 0
            || self.transfer.rebalance.is_waiting()
            || self.transfer_target().is_some()
    }

    /// Whether Raft has a leadership transfer in progress.
    pub(crate) fn is_transferring_leadership(&self) -> bool {
        self.raft.raft.lead_transferee.is_some()
    }

    /// Returns the error for a queued operation that Raft did not append. Besides a full buffer, the
    /// cause can be a leadership transfer or an election that began after the operation was queued.
    pub(crate) fn dropped_proposal_error(&self) -> Error {
        if self.is_leader() && !self.is_transferring_leadership() {
            let what = "the buffer of uncommitted Raft entries".to_owned();
            return Error::Overloaded { what };
        }
        let next = self
            .raft
            .raft
            .lead_transferee
            .map(|id| ReplicaId(id).node());
        Error::NotLeader { leader: next }
    }

    /// Returns the voter that will take over, if this replica is the leader and should not be.
    pub(crate) fn transfer_target(&self) -> Option<ReplicaId> {
        if !self.has_committed_in_term() || self.should_lead() {
            return None;
        }
        let in_progress = self.raft.raft.lead_transferee.map(ReplicaId);
        in_progress.or_else(|| {
            self.choose_successor()
                .filter(|_| self.transfer.retry_ticks == 0)
        })
    }

    /// Chooses the next leader among the voters that are ready to lead, preferring the keyspace's
    /// home zone. The choice varies by shard, to spread the load.
    ///
    /// A witness, or a replica that is leaving the group, must transfer leadership, so it may also choose a voter
    /// on an ineligible node, such as one that is draining.
    fn choose_successor(&self) -> Option<ReplicaId> {
        if self.is_fit_to_lead() {
            let target = self.transfer.rebalance.target()?;
            let is_voter = self.voters().any(|voter| voter == target);
            return (is_voter && self.is_ready_to_lead(target)).then_some(target);
        }

        let mut candidates: Vec<ReplicaId> = self
            .voters()
            .filter(|voter| self.is_ready_to_lead(*voter))
            .collect();
        if candidates.is_empty() && (self.transfer.is_leaving || self.is_witness()) {
            candidates = self
                .voters()
                .filter(|voter| self.is_up_to_date_peer(*voter))
                .collect();
        }
        if candidates.is_empty() && self.cannot_serve() {
            return self.next_damaged_voter();
        }
        // A voter can refuse to campaign for a reason that its leader does not see.
        if candidates.len() > 1 {
            candidates.retain(|voter| Some(*voter) != self.transfer.last_target);
        }

        let home = self
            .multi_zone
            .as_ref()
            .and_then(|multi_zone| multi_zone.home);
        let is_in_home_zone = |voter: &&ReplicaId| home.is_some() && self.zone_of(**voter) == home;
        let home_candidates: Vec<ReplicaId> =
            candidates.iter().filter(is_in_home_zone).copied().collect();
        let pool = if home_candidates.is_empty() {
            candidates
        } else {
            home_candidates
        };
        let position = usize::from(self.id.shard.0).checked_rem(pool.len())?;
        pool.get(position).copied()
    }

    /// Chooses the next leader when this replica's store is corrupt and no healthy voter is ready:
    /// a voter whose store is also corrupt, but probably in other records. If this replica needs a
    /// Raft snapshot, any up-to-date voter qualifies. Voters are chosen in cyclic order of their
    /// ids, so that leadership reaches each of them.
    fn next_damaged_voter(&self) -> Option<ReplicaId> {
        let may_lead = |voter: &ReplicaId| {
            let is_damaged =
                self.ineligible_nodes.get(&voter.node()) == Some(&NodeCondition::Damaged);
            self.is_up_to_date_peer(*voter) && (is_damaged || self.needs_snapshot())
        };
        let candidates = self.voters().filter(may_lead);
        candidates.min_by_key(|voter| (*voter < self.replica, *voter))
    }

    /// Whether another voter could lead immediately: it is responsive, has nearly all of the log,
    /// and its node has no reason to avoid leadership, such as a full disk.
    pub(in crate::consensus) fn is_ready_to_lead(&self, voter: ReplicaId) -> bool {
        self.is_eligible(voter.node()) && self.is_up_to_date_peer(voter)
    }

    /// Whether `voter` is another data replica that is responsive, has nearly all of the log and can apply it,
    /// even if its node is unfit to lead.
    fn is_up_to_date_peer(&self, voter: ReplicaId) -> bool {
        let matched = self.matched_index(voter);
        let matched_term = self.raft.raft.raft_log.term(matched);
        voter != self.replica
            && !self.view().is_witness_replica(voter)
            && !self.view().has_requested_snapshot(voter)
            && self.is_responsive(voter)
            && matched >= self.caught_up_index()
            && matched_term.is_ok_and(|term| term == self.term())
    }

    /// Whether this replica has no reason to give up leadership.
    fn should_lead(&self) -> bool {
        self.is_fit_to_lead() && self.transfer.rebalance.target().is_none()
    }

    fn is_fit_to_lead(&self) -> bool {
        !self.transfer.is_leaving
            && !self.is_witness()
            && !self.cannot_serve()
            && self.is_eligible(self.replica.node())
    }

    /// Whether a read on this replica failed recently, or the replica needs a Raft snapshot, which
    /// a leader cannot receive.
    fn cannot_serve(&self) -> bool {
        self.damage.wants_transfer() || self.needs_snapshot()
    }

    pub(super) fn is_eligible(&self, node: NodeId) -> bool {
        !self.ineligible_nodes.contains_key(&node)
    }

    /// Whether the leader and a quorum of the voters have enough free disk space for a write.
    /// Otherwise the write would not commit in reasonable time.
    pub(crate) fn has_disk_space(&self, needs_space: bool) -> bool {
        let is_full = |node: NodeId| match self.ineligible_nodes.get(&node) {
            Some(NodeCondition::DiskLow) => needs_space,
            Some(NodeCondition::DiskFull) => true,
            Some(
                NodeCondition::Healthy
                | NodeCondition::DiskTight
                | NodeCondition::Stopping
                | NodeCondition::Slow
                | NodeCondition::Damaged,
            )
            | None => false,
        };
        let full_voters = self.voters().filter(|voter| is_full(voter.node())).count();
        let is_leader_full = self.leader().is_some_and(is_full);
        !is_leader_full && (full_voters == 0 || 2 * full_voters < self.voters().count())
    }

    /// Whether every queued or proposed operation is applied, so that no request is still waiting
    /// for its outcome.
    fn has_applied_all_proposals(&self) -> bool {
        let last = self.raft.raft.raft_log.last_index();
        self.queued_ops() == 0 && self.machine.applied() >= last
    }
}
