//! Recovers a group of two voters after one of them lost its disk. The survivor continues alone,
//! and adds the other node back under its new replica id.
//!
//! Every committed entry is on both disks, and the lost replica id never votes again. The survivor
//! therefore has all committed entries, and no other replica can become leader. This does not hold
//! with three voters, where two may have committed an entry that the third is missing.
//!
//! The recovery also depends on how the group came to have two voters. A voter that is added by a
//! single change counts toward the quorum only once the leader has applied that change, so earlier
//! commits may exist only on the older voter's disk. Initial voters have counted from the start,
//! and joint consensus ends with an entry that both sides have (`conf_change`). In all other cases,
//! the leader logs a no-op membership change after it has applied all earlier ones. A replica that
//! has this entry has all committed entries.
//!
//! Until this entry is logged, the group
//! is *fragile*, and none of its disks may be replaced (`api::replica_health`).

use std::collections::BTreeSet;

use raft::eraftpb::ConfChangeV2;
use rand::rngs::StdRng;

use super::{MemberChange, TargetMembers, remove_member_change};
use crate::catalog::Catalog;
use crate::consensus::Group;
use crate::consensus::log::is_member;
use crate::consensus::recovery::rollback_detection::RollbackDetector;
use crate::ids::{GroupId, ReplicaId};
use crate::marks::Mark;

impl Group {
    /// Returns the other voter, if the group has exactly two and no pending membership change could
    /// alter that.
    fn other_voter(&self) -> Option<ReplicaId> {
        let conf = self.log().conf();
        let voters: Vec<ReplicaId> = self.voters().collect();
        let others = voters.iter().filter(|voter| **voter != self.replica);
        let others: Vec<&ReplicaId> = others.collect();
        let is_stable = conf.voters_outgoing.is_empty()
            && !self.log().can_bypass_voters_after(self.machine.applied());
        match others[..] {
            [other] if is_stable && voters.len() == 2 => Some(*other),
            _ => None,
        }
    }

    /// Whether each voter is known to have every entry that was ever committed.
    fn has_complete_voters(&self, initial_voters: &[ReplicaId]) -> bool {
        let voters: BTreeSet<ReplicaId> = self.voters().collect();
        let are_initial_voters = initial_voters.iter().copied().collect::<BTreeSet<_>>() == voters;
        are_initial_voters
            || self
                .shard()
                .is_some_and(|shard| shard.meta().members_revision > 0)
    }

    /// Whether this is a zone-local group of two voters in which one could not continue alone if
    /// the other lost its disk. Groups that span zones never continue alone, and do not count as
    /// fragile.
    pub(crate) fn is_fragile(&self, initial_voters: &[ReplicaId]) -> bool {
        let is_zone_local = self.shard().is_some() && !self.id.spans_zones();
        is_zone_local && self.voters().count() == 2 && !self.has_complete_voters(initial_voters)
    }

    /// Returns a no-op membership change if this two-voter group could not yet survive the loss of
    /// one disk (`is_fragile`). A voter that stores the change is known to have every committed
    /// entry. The change removes an initial voter that has already left.
    pub(super) fn completeness_marker(&self, target: &TargetMembers) -> Option<MemberChange> {
        let mut initial_voters = target.initial_voters.iter().copied();
        let former_voter = initial_voters.find(|voter| !is_member(self.log().conf(), voter.0))?;
        self.is_fragile(&target.initial_voters)
            .then_some(MemberChange::RemoveLearner {
                replica: former_voter,
                revision: target.revision,
            })
    }

    /// Removes the other voter without a log entry and starts an election, if `is_lost` reports its
    /// disk as lost and that is safe. Returns whether the voter was removed.
    fn force_remove_lost_voter(
        &mut self,
        initial_voters: &[ReplicaId],
        is_lost: impl Fn(ReplicaId) -> bool,
        rng: &mut StdRng,
    ) -> bool {
        let Some(other) = self.other_voter().filter(|other| is_lost(*other)) else {
            return false;
        };
        if self.shard().is_none() || !self.has_complete_voters(initial_voters) {
            return false;
        }
        let change: ConfChangeV2 = remove_member_change(other);
        let Ok(conf) = self.raft.apply_conf_change(&change) else {
            return false;
        };
        self.raft.mut_store().set_conf(conf);
        self.assign_commit_groups();
        self.rollback_detector =
            RollbackDetector::new(self.log().last_entry_index(), &self.machine);
        Mark::LostVoterRemoved.reach();
        self.campaign(rng);
        true
    }

    /// Lets a leaderless group of two voters continue alone if the catalog records that the other
    /// voter lost its disk. Returns whether it did.
    ///
    /// A group that spans zones is excluded, because it would acknowledge writes that only one zone
    /// has.
    pub(crate) fn recover_from_lost_voter(&mut self, catalog: &Catalog, rng: &mut StdRng) -> bool {
        let id = self.id;
        if id == GroupId::CONTROL || id.spans_zones() || self.leader().is_some() {
            return false;
        }
        let record = catalog.group_of(id.keyspace, id.shard, id.zone);
        let initial_voters = record.filter(|record| record.id == id);
        let initial_voters = initial_voters.map_or(&[][..], |record| &record.initial_voters);
        let is_lost = |replica| catalog.is_on_lost_disk(replica);
        self.force_remove_lost_voter(initial_voters, is_lost, rng)
    }
}
