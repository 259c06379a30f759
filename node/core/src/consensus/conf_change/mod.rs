//! Changes a group's members to match the catalog. The leader proposes one change at a time.
//!
//! A new replica joins as a learner. Once all future voters have caught up, they replace the
//! outgoing voters in a single *joint consensus* change, during which a commit needs a quorum of
//! the old voters and a quorum of the new ones. A group therefore never passes through a state with
//! two or four voters, and a group that spans zones never has two voters in one zone. A leader that
//! is leaving first transfers leadership, and the next leader ends the joint consensus.
//!
//! A leader with an outdated catalog changes nothing. It detects this because the log records the
//! last catalog revision that changed the members (`ShardMeta::members_revision`). Without this
//! check, it could add back a replica that is being erased because the control group has recorded
//! its removal, and rely on that replica's acknowledgments.
//!
//! A change is stored in the entry's `context` field in Meridian's own encoding, so that the
//! protobuf parser of raft-rs never sees bytes from the network.
//!
//! Submodules: `barrier` determines when a change is irreversible, `snapshot_members` handles changes
//! that a Raft snapshot covers, and `two_voter_recovery` handles the loss of one of two voters.

pub(super) mod barrier;
pub(super) mod member_change;
mod snapshot_members;
mod two_voter_recovery;

use std::collections::BTreeSet;

use raft::eraftpb::ConfState;

use super::log::is_member;
use super::{Group, ignore_raft_error};
use crate::catalog::feature_level::FeatureLevel;
use crate::consensus::witness::is_parked;
use crate::ids::{NodeId, ReplicaId};

pub(crate) use member_change::MemberChange;
pub(super) use member_change::{decode, remove_member_change};

/// The members that a group should have, according to the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TargetMembers {
    pub(crate) voters: Vec<ReplicaId>,
    pub(crate) learners: Vec<ReplicaId>,
    /// The voters with which the group was created.
    pub(crate) initial_voters: Vec<ReplicaId>,
    /// The catalog revision that specifies these members.
    pub(crate) revision: u64,
}

impl TargetMembers {
    fn is_member(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica)
    }
}

impl Group {
    /// Proposes the next change from the current members toward `target`. Does nothing if this
    /// replica is not the leader or a change is pending. Called on each tick.
    pub(crate) fn reconcile_members(&mut self, target: &TargetMembers) {
        self.transfer.is_leaving = self.is_leaving_voter(target);
        // The log of a new group cannot record a change until its level has been raised.
        if !self.has_committed_in_term()
            || self.raft.raft.has_pending_conf()
            || self.is_below_level(FeatureLevel::FLOOR)
        {
            return;
        }
        let Some(change) = self.next_joint_change(target) else {
            return;
        };
        let Ok(context) = postcard::to_stdvec(&change) else {
            return;
        };
        // Raft rejects this while another change is pending. The next tick retries.
        ignore_raft_error(
            &self
                .raft
                .propose_conf_change(context, change.to_conf_change()),
        );
    }

    /// Whether this replica is being removed from the voters, and so must transfer leadership.
    ///
    /// During joint consensus the logged change decides, not `target`: the change must finish even
    /// if the catalog has since added the replica back.
    fn is_leaving_voter(&self, target: &TargetMembers) -> bool {
        let conf = self.log().conf();
        if conf.voters_outgoing.is_empty() {
            return !target.voters.contains(&self.replica);
        }
        !conf.voters.contains(&self.replica.0)
    }

    fn next_joint_change(&self, target: &TargetMembers) -> Option<MemberChange> {
        let conf = self.log().conf();
        let last_revision = self
            .shard()
            .map_or(0, |shard| shard.meta().members_revision);
        if target.revision < last_revision {
            return None;
        }
        if !conf.voters_outgoing.is_empty() {
            let stays = conf.voters.contains(&self.replica.0);
            let is_due = stays
                && self
                    .witness
                    .may_drop_outgoing_voters(self.view(), &target.voters);
            return is_due.then_some(MemberChange::LeaveJoint);
        }
        let mut all = target.voters.iter().chain(&target.learners);
        if let Some(new) = all.find(|id| !is_member(conf, id.0)) {
            return Some(MemberChange::AddLearner(*new));
        }
        let next = self.next_voters(target);
        let current: BTreeSet<ReplicaId> = self.voters().collect();
        if next != current {
            let (learners, removed) = (current.difference(&next).copied())
                .partition(|replica| target.learners.contains(replica));
            return Some(MemberChange::EnterJoint {
                voters: next.difference(&current).copied().collect(),
                learners,
                removed,
                revision: target.revision,
            });
        }
        let learners = conf.learners.iter().map(|id| ReplicaId(*id));
        let mut surplus = learners.filter(|replica| !target.is_member(*replica));
        let revision = target.revision;
        let remove = |replica| MemberChange::RemoveLearner { replica, revision };
        surplus
            .next()
            .map(remove)
            .or_else(|| self.completeness_marker(target))
    }

    /// Returns the voters after the next membership change: the target voters that have caught up,
    /// plus one outgoing voter for each that has not.
    ///
    /// Returns the current voters if that set would have the wrong size, two voters in one zone, or
    /// no responsive quorum.
    fn next_voters(&self, target: &TargetMembers) -> BTreeSet<ReplicaId> {
        let current: BTreeSet<ReplicaId> = self.voters().collect();
        let is_ready = |id: &&ReplicaId| current.contains(id) || self.is_caught_up(**id);
        let mut next: BTreeSet<ReplicaId> =
            target.voters.iter().filter(is_ready).copied().collect();
        for outgoing in current.iter().filter(|id| !target.voters.contains(id)) {
            let zone = self.zone_of(*outgoing);
            let is_zone_taken = zone.is_some() && next.iter().any(|id| self.zone_of(*id) == zone);
            if next.len() < target.voters.len() && !is_zone_taken {
                next.insert(*outgoing);
            }
        }
        if next.len() == target.voters.len() && self.has_live_quorum(&next) {
            next
        } else {
            current
        }
    }

    /// Whether a quorum of `voters` is responsive and has caught up.
    ///
    /// Without this check, if one of three voters is down and another one is leaving, the group
    /// could be left to depend on the voter that is down.
    fn has_live_quorum(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        let is_live = |id: &&ReplicaId| {
            **id == self.replica || (self.is_responsive(**id) && self.is_caught_up(**id))
        };
        let live = voters.iter().filter(is_live).count();
        2 * live > voters.len()
    }

    fn is_caught_up(&self, replica: ReplicaId) -> bool {
        is_parked(self.view(), replica)
            || self.matched_index(replica) >= self.caught_up_index().max(1)
    }

    /// Whether the leader knows `replica` to be a voter that is responsive and has caught up.
    /// Always false during joint consensus, because the outgoing voters are still needed.
    pub(crate) fn is_healthy_voter(&self, replica: ReplicaId) -> bool {
        let conf = self.log().conf();
        let is_voter = conf.voters.contains(&replica.0) && conf.voters_outgoing.is_empty();
        let is_up = || self.is_responsive(replica) && self.is_caught_up(replica);
        is_voter && (replica == self.replica || is_up())
    }

    /// Whether the applied configuration has exactly the `target` members.
    pub(super) fn has_members(&self, target: &TargetMembers) -> bool {
        let ConfState {
            voters,
            learners,
            voters_outgoing,
            learners_next,
            ..
        } = self.log().conf();
        let same = |members: &[u64], target: &[ReplicaId]| {
            members.len() == target.len()
                && target.iter().all(|replica| members.contains(&replica.0))
        };
        voters_outgoing.is_empty()
            && learners_next.is_empty()
            && same(voters, &target.voters)
            && same(learners, &target.learners)
    }

    /// Returns the newest replica on `node` among the members that this leader tracks.
    pub(crate) fn replica_on_node(&self, node: NodeId) -> Option<ReplicaId> {
        let members = self.raft.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        members.filter(|member| member.node() == node).max()
    }

    /// Injects a deliberate bug for tests, if enabled: commits an entry once a quorum-sized set of
    /// members has it, even if some of them are learners.
    pub(super) fn inject_learner_commit(&mut self) {
        if !self.bug_counts_learners.is_on() || !self.has_committed_in_term() {
            return;
        }
        let members = self.raft.raft.prs().iter();
        let mut matched: Vec<u64> = members.map(|(_, progress)| progress.matched).collect();
        matched.sort_unstable_by(|a, b| b.cmp(a));
        let majority = self.log().conf().voters.len() / 2;
        let log = &mut self.raft.raft.raft_log;
        if let Some(index) = matched.get(majority) {
            log.commit_to((*index).min(log.persisted).max(log.committed));
        }
    }
}
