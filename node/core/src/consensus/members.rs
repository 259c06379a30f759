//! Changes a group's members to match the catalog. The leader proposes one change at a time.
//!
//! A new replica joins as a learner. Once all future voters have caught up, they replace the
//! outgoing voters in a single *joint consensus* change, during which a commit needs a quorum of
//! the old voters and a quorum of the new ones. A group therefore never passes through a state with
//! two or four voters, and a group that spans zones never has two voters in one zone. A leader that
//! is leaving first transfers leadership, and the next leader ends the joint consensus.
//!
//! A leader with an outdated catalog changes nothing. It detects this because the log records the
//! last catalog revision that changed the members (`ShardMeta::members_at`). Without this check, it
//! could add back a replica that is being erased because the control group has recorded its
//! removal, and rely on that replica's acknowledgments.
//!
//! Below feature level `MEMBERS`, voters are added and removed one at a time, as earlier releases
//! expect. The new replica of a wiped node then becomes a voter before the old one is removed
//! (protocol rule 6).
//!
//! A change is stored in the entry's `context` field in Meridian's own encoding, so that the
//! protobuf parser of raft-rs never sees bytes from the network.
//!
//! Submodules: `barrier` determines when a change is irreversible, and `two_voter_recovery` handles
//! the loss of one of two voters.

use std::collections::BTreeSet;

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};

use super::log::is_member;
use super::{Group, Machine, ignore_refusal};
use crate::catalog::level::Level;
use crate::ids::{NodeId, ReplicaId};

/// Maximum number of entries by which a learner may trail when it is promoted to voter.
const CAUGHT_UP_ENTRIES: u64 = 64;

/// One membership change, as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Change {
    Learner(ReplicaId),
    Voter(ReplicaId),
    Remove(ReplicaId),
    /// Enters joint consensus. `voters` are added as voters, `learners` are demoted from voter to
    /// learner, and `removed` leave the group.
    EnterJoint {
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
        gone: Vec<ReplicaId>,
        revision: u64,
    },
    /// Leaves joint consensus.
    LeaveJoint,
    /// Removes a learner, and records the catalog revision.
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
                // Joint consensus is left by an explicit entry instead of automatically, because
                // the leader may have to transfer leadership first.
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

/// Whether the change encoded in an entry's `context` could allow other replicas to commit without
/// the current voters.
///
/// Entering joint consensus does not allow that. A change that cannot be decoded is assumed to
/// allow it.
pub(super) fn lets_voters_go(context: &[u8]) -> bool {
    let change = postcard::from_bytes(context);
    !matches!(
        change,
        Ok(Change::Learner(_) | Change::Leave { .. } | Change::EnterJoint { .. })
    )
}

/// Returns the Raft change that removes `replica`, whether it is a voter or a learner.
pub(super) fn leaving(replica: ReplicaId) -> ConfChangeV2 {
    Change::Remove(replica).raft()
}

/// Decodes the change in an entry's `context`. Also returns the catalog revision on which it is
/// based, or 0 if it records none.
pub(super) fn decode(context: &[u8]) -> Result<(ConfChangeV2, u64), postcard::Error> {
    let change: Change = postcard::from_bytes(context)?;
    Ok((change.raft(), change.revision()))
}

/// The members that a group should have, according to the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) voters: Vec<ReplicaId>,
    pub(crate) learners: Vec<ReplicaId>,
    /// The voters with which the group was created.
    pub(crate) founders: Vec<ReplicaId>,
    /// The catalog revision that specifies these members.
    pub(crate) revision: u64,
    /// Whether the members are changing for a reason other than the replacement of a wiped node.
    pub(crate) is_moving: bool,
}

impl Wanted {
    fn is_any(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica)
    }
}

impl Group {
    /// Proposes the next change from the current members toward `target`. Does nothing if this
    /// replica is not the leader or a change is pending. Called on each tick.
    pub(crate) fn reconcile_members(&mut self, wanted: &Wanted) {
        self.handover.leaves = self.is_to_leave(wanted);
        if !self.established() || self.raft.raft.has_pending_conf() {
            return;
        }
        let change = if self.members_level() >= Level::MEMBERS {
            self.next_joint_change(wanted)
        } else if wanted.is_moving {
            // Wait for the log's feature level, which will be raised soon.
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
        // Raft rejects this while another change is pending. The next tick retries.
        ignore_refusal(&self.raft.propose_conf_change(context, change.raft()));
    }

    /// Whether this replica is being removed from the voters, and so must transfer leadership.
    ///
    /// During joint consensus the logged change decides, not `target`: the change must finish even
    /// if the catalog has since added the replica back.
    fn is_to_leave(&self, wanted: &Wanted) -> bool {
        let conf = self.log().conf();
        if conf.voters_outgoing.is_empty() {
            return !wanted.voters.contains(&self.replica);
        }
        !conf.voters.contains(&self.replica.0)
    }

    /// Returns the feature level of this group's log.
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

    /// Returns the voters after the next change: the target voters that have caught up, plus one
    /// outgoing voter for each that has not.
    ///
    /// Returns the current voters if that set would have the wrong size, two voters in one zone, or
    /// no responsive quorum.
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

    /// Whether a quorum of `voters` is responsive and has caught up.
    ///
    /// Without this check, if one of three voters is down and another one is leaving, the group
    /// could be left to depend on the voter that is down.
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

    /// Whether the leader knows `replica` to be a voter that is responsive and has caught up.
    /// Always false during joint consensus, because the outgoing voters are still needed.
    pub(crate) fn knows_whole(&self, replica: ReplicaId) -> bool {
        let conf = self.log().conf();
        let votes = conf.voters.contains(&replica.0) && conf.voters_outgoing.is_empty();
        let is_up = || self.is_heard(replica) && self.caught_up(replica);
        votes && (replica == self.replica || is_up())
    }

    /// Whether the applied configuration has exactly the `target` members.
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

    /// Returns the newest replica on `node` among the members that this leader tracks.
    pub(crate) fn member_of(&self, node: NodeId) -> Option<ReplicaId> {
        let members = self.raft.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        members.filter(|member| member.node() == node).max()
    }

    /// Injected bug: commits an entry once a quorum-sized set of members has it, even if some of
    /// them are learners.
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
