//! The members of a group follow the catalog: one change at a time, proposed by the leader.
//!
//! A replica joins as a learner. Once all that are to vote have caught up, they and those that leave change places in one *joint*
//! step: while it lasts a commit needs a majority of the old voters and one of the new. So a group never has two voters or four, and
//! one that spans zones never two in a zone. A leader that is to leave hands the lead over first, and the next one ends the step.
//!
//! A leader may have an old catalog. It changes nothing then: the last revision that changed the members stands in the log
//! (`ShardMeta::members_at`). *Else:* it takes back in a replica whose removal the control group has recorded, which is being
//! erased, and counts on what that has said.
//!
//! Below [`Level::MEMBERS`] voters come and go one at a time, as releases before know it: a wiped node's new replica votes before the
//! old one leaves (protocol rule 6).
//!
//! The change stands in an entry's context in our own encoding: raft-rs's protobuf parser is never shown bytes that came over
//! the network.

use std::collections::BTreeSet;

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};

use super::log::is_member;
use super::{Group, Machine, ignore_refusal};
use crate::catalog::level::Level;
use crate::ids::{NodeId, ReplicaId};

/// Entries a learner may be behind when it is made a voter.
const CAUGHT_UP_ENTRIES: u64 = 64;

/// One change of the members.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Change {
    Learner(ReplicaId),
    Voter(ReplicaId),
    Remove(ReplicaId),
    /// Begins a joint step. These are the voters after it, and these of those before are learners then.
    EnterJoint {
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
        gone: Vec<ReplicaId>,
        revision: u64,
    },
    /// Ends it.
    LeaveJoint,
    /// A learner leaves.
    Leave {
        replica: ReplicaId,
        revision: u64,
    },
}

fn single(kind: ConfChangeType, replica: ReplicaId) -> ConfChangeSingle {
    let mut single = ConfChangeSingle {
        node_id: replica.0,
        ..ConfChangeSingle::default()
    };
    single.set_change_type(kind);
    single
}

impl Change {
    fn raft(&self) -> ConfChangeV2 {
        let one = |kind, replica: &ReplicaId| vec![single(kind, *replica)];
        let mut change = ConfChangeV2::default();
        change.changes = match self {
            Self::Learner(replica) => one(ConfChangeType::AddLearnerNode, replica),
            Self::Voter(replica) => one(ConfChangeType::AddNode, replica),
            Self::Remove(replica) | Self::Leave { replica, .. } => {
                one(ConfChangeType::RemoveNode, replica)
            }
            Self::EnterJoint {
                voters,
                learners,
                gone,
                ..
            } => {
                // Ended by an entry of ours, not by raft-rs itself: the leader may have to leave.
                change.set_transition(ConfChangeTransition::Explicit);
                let kinds = [
                    (ConfChangeType::AddNode, voters),
                    (ConfChangeType::AddLearnerNode, learners),
                    (ConfChangeType::RemoveNode, gone),
                ];
                let all = kinds.into_iter().flat_map(|(kind, replicas)| {
                    replicas.iter().map(move |replica| single(kind, *replica))
                });
                all.collect()
            }
            Self::LeaveJoint => Vec::new(),
        };
        change
    }

    const fn revision(&self) -> u64 {
        match self {
            Self::EnterJoint { revision, .. } | Self::Leave { revision, .. } => *revision,
            Self::Learner(_) | Self::Voter(_) | Self::Remove(_) | Self::LeaveJoint => 0,
        }
    }
}

/// Whether others may commit without the present voters once the change is done that an entry's context holds. Amid a joint step they may
/// not, and of one that does not read nothing is known.
pub(super) fn lets_voters_go(context: &[u8]) -> bool {
    let change = postcard::from_bytes(context);
    !matches!(
        change,
        Ok(Change::Learner(_) | Change::Leave { .. } | Change::EnterJoint { .. })
    )
}

/// That a replica leaves, whatever it was.
pub(super) fn leaving(replica: ReplicaId) -> ConfChangeV2 {
    Change::Remove(replica).raft()
}

/// The change that an entry's context holds, and the revision of the catalog that it follows, where it says so.
pub(super) fn decode(context: &[u8]) -> Result<(ConfChangeV2, u64), postcard::Error> {
    let change: Change = postcard::from_bytes(context)?;
    Ok((change.raft(), change.revision()))
}

/// The members that a group should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) voters: Vec<ReplicaId>,
    pub(crate) learners: Vec<ReplicaId>,
    /// The voters with which the group began.
    pub(crate) founders: Vec<ReplicaId>,
    /// The revision of the catalog that says so.
    pub(crate) revision: u64,
    /// They change, and not only since a node was wiped.
    pub(crate) is_moving: bool,
}

impl Wanted {
    fn is_any(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica)
    }
}

impl Group {
    /// Proposes the next step from the members the group has to those it should have. Called by ticks; does nothing
    /// where this replica does not lead or a change is under way.
    pub(crate) fn reconcile_members(&mut self, wanted: &Wanted) {
        self.handover.leaves = self.is_to_leave(wanted);
        if !self.established() || self.raft.raft.has_pending_conf() {
            return;
        }
        let change = if self.members_level() >= Level::MEMBERS {
            self.next_joint_change(wanted)
        } else if wanted.is_moving {
            // The log rises soon.
            None
        } else {
            self.next_change(wanted)
        };
        let Some(change) = change else {
            return;
        };
        let Ok(context) = postcard::to_stdvec(&change) else {
            return;
        };
        // A refusal means that another change is under way: the next tick tries again.
        ignore_refusal(&self.raft.propose_conf_change(context, change.raft()));
    }

    /// Whether this replica has to hand the lead over. Amid a joint step that goes by the step: it has to end, though the replica may
    /// be wanted again since.
    fn is_to_leave(&self, wanted: &Wanted) -> bool {
        let conf = self.log().conf();
        if conf.voters_outgoing.is_empty() {
            return !wanted.voters.contains(&self.replica);
        }
        !conf.voters.contains(&self.replica.0)
    }

    /// The feature level of this log.
    fn members_level(&self) -> Level {
        match &self.machine {
            Machine::Data(shard) => shard.meta().level,
            Machine::Control(control) => control.catalog().level,
        }
    }

    fn next_joint_change(&self, wanted: &Wanted) -> Option<Change> {
        let conf = self.log().conf();
        let known = self.shard().map_or(0, |shard| shard.meta().members_at);
        if wanted.revision < known {
            return None;
        }
        if !conf.voters_outgoing.is_empty() {
            let stays = conf.voters.contains(&self.replica.0);
            return stays.then_some(Change::LeaveJoint);
        }
        let mut all = wanted.voters.iter().chain(&wanted.learners);
        if let Some(new) = all.find(|id| !is_member(conf, id.0)) {
            return Some(Change::Learner(*new));
        }
        let next = self.next_voters(wanted);
        let before: BTreeSet<ReplicaId> = self.voters().collect();
        if next != before {
            let (learners, gone) = (before.difference(&next).copied())
                .partition(|replica| wanted.learners.contains(replica));
            return Some(Change::EnterJoint {
                voters: next.difference(&before).copied().collect(),
                learners,
                gone,
                revision: wanted.revision,
            });
        }
        let learners = conf.learners.iter().map(|id| ReplicaId(*id));
        let mut strays = learners.filter(|replica| !wanted.is_any(*replica));
        let revision = wanted.revision;
        let leaves = |replica| Change::Leave { replica, revision };
        strays.next().map(leaves).or_else(|| self.proof(wanted))
    }

    /// The voters after the next step: those wanted that have caught up; for each of the others one that is to leave stays. The
    /// present ones, where that would be another number than is wanted, or two of one zone, or no majority of them would answer.
    fn next_voters(&self, wanted: &Wanted) -> BTreeSet<ReplicaId> {
        let before: BTreeSet<ReplicaId> = self.voters().collect();
        let is_ready = |id: &&ReplicaId| before.contains(id) || self.caught_up(**id);
        let mut next: BTreeSet<ReplicaId> =
            wanted.voters.iter().filter(is_ready).copied().collect();
        for stray in before.iter().filter(|id| !wanted.voters.contains(id)) {
            let zone = self.zone_of(*stray);
            let is_double = zone.is_some() && next.iter().any(|id| self.zone_of(*id) == zone);
            if next.len() < wanted.voters.len() && !is_double {
                next.insert(*stray);
            }
        }
        if next.len() == wanted.voters.len() && self.can_commit(&next) {
            next
        } else {
            before
        }
    }

    /// Whether a majority of these voters is there and has caught up. *Else:* of three voters one is down; another one is to leave, and
    /// the group is left to the one that is down.
    fn can_commit(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        let is_there =
            |id: &&ReplicaId| **id == self.replica || (self.is_heard(**id) && self.caught_up(**id));
        let there = voters.iter().filter(is_there).count();
        2 * there > voters.len()
    }

    fn next_change(&self, wanted: &Wanted) -> Option<Change> {
        let conf = self.log().conf();
        let voters = &wanted.voters;
        let mut all = voters.iter().chain(&wanted.learners);
        if let Some(new) = all.find(|id| !is_member(conf, id.0)) {
            return Some(Change::Learner(*new));
        }
        if let Some(ready) = voters
            .iter()
            .find(|id| !conf.voters.contains(&id.0) && self.caught_up(**id))
        {
            return Some(Change::Voter(*ready));
        }
        if voters.iter().any(|id| !conf.voters.contains(&id.0)) {
            return None;
        }
        let present = conf.voters.iter().chain(&conf.learners);
        let mut strays = present
            .map(|id| ReplicaId(*id))
            .filter(|id| !wanted.is_any(*id) && *id != self.replica);
        strays.next().map(Change::Remove)
    }

    fn caught_up(&self, replica: ReplicaId) -> bool {
        let progress = self.raft.raft.prs().get(replica.0);
        progress.is_some_and(|progress| {
            progress.matched > 0
                && progress.matched.saturating_add(CAUGHT_UP_ENTRIES) >= self.log().last()
        })
    }

    /// Whether a replica is a voter that has all there is, as its leader sees it: it has been heard, and has caught up. Amid a joint
    /// step none is: those who leave are needed still.
    pub(crate) fn knows_whole(&self, replica: ReplicaId) -> bool {
        let conf = self.log().conf();
        let votes = conf.voters.contains(&replica.0) && conf.voters_outgoing.is_empty();
        let is_up = || self.is_heard(replica) && self.caught_up(replica);
        votes && (replica == self.replica || is_up())
    }

    /// Whether the log says that the members are those wanted, and no others.
    pub(super) fn has_members(&self, wanted: &Wanted) -> bool {
        let ConfState {
            voters,
            learners,
            voters_outgoing,
            learners_next,
            ..
        } = self.log().conf();
        let same = |members: &[u64], wanted: &[ReplicaId]| {
            members.len() == wanted.len()
                && wanted.iter().all(|replica| members.contains(&replica.0))
        };
        voters_outgoing.is_empty()
            && learners_next.is_empty()
            && same(voters, &wanted.voters)
            && same(learners, &wanted.learners)
    }

    /// The member that a node is here, as this leader knows them.
    pub(crate) fn member_of(&self, node: NodeId) -> Option<ReplicaId> {
        let members = self.raft.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        members.filter(|member| member.node() == node).max()
    }

    /// The planted bug: what as many members hold as a majority of the voters has counts as committed, whoever they are.
    pub(super) fn commit_by_learners(&mut self) {
        if !self.counts_learners.is_on() || !self.established() {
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
