//! A group of two voters of which one has lost its disk: the other goes on alone, and takes it in again under its new id.
//!
//! Nothing was committed that is not on both disks, and the id that is lost never votes again. So whoever is left has everything, and
//! nobody else can lead. Of three voters that does not hold: two may have committed what the third lacks.
//!
//! *Why it looks at how the group came to have two:* a voter that is added by itself counts only once the leader has applied that. What
//! was committed until then may be on the old disk alone. Founders have counted from the start, and a joint step ends with an entry that
//! both sides have (`members`). Where neither is so, the leader writes one more change that changes nobody, once it has applied all before:
//! whoever has that has everything. Releases before [`Level::MEMBERS`](crate::catalog::level::Level::MEMBERS) do not know it. Until it is
//! there the group is *fragile*, and no disk of it is to be replaced (`api::copies`).

use std::collections::BTreeSet;

use raft::eraftpb::ConfChangeV2;
use rand::rngs::StdRng;

use super::Group;
use super::history::History;
use super::log::is_member;
use super::members::{Change, Wanted, leaving};
use crate::catalog::Catalog;
use crate::ids::{GroupId, ReplicaId};

impl Group {
    /// The other voter, where there are two and nothing is to change that.
    fn other_voter(&self) -> Option<ReplicaId> {
        let conf = self.log().conf();
        let voters: Vec<ReplicaId> = self.voters().collect();
        let others = voters.iter().filter(|voter| **voter != self.replica);
        let others: Vec<&ReplicaId> = others.collect();
        let stands = conf.voters_outgoing.is_empty()
            && !self.log().lets_voters_go_after(self.machine.applied());
        match others[..] {
            [other] if stands && voters.len() == 2 => Some(*other),
            _ => None,
        }
    }

    /// Whether each voter is known to have all that was ever committed.
    fn are_proven(&self, founders: &[ReplicaId]) -> bool {
        let voters: BTreeSet<ReplicaId> = self.voters().collect();
        let have_founded = founders.iter().copied().collect::<BTreeSet<_>>() == voters;
        have_founded
            || self
                .shard()
                .is_some_and(|shard| shard.meta().members_at > 0)
    }

    /// Whether one of two voters could not go on alone, if the other's disk were lost. Groups that span zones never do.
    pub(crate) fn is_fragile(&self, founders: &[ReplicaId]) -> bool {
        let is_of_zone = self.shard().is_some() && !self.id.spans_zones();
        is_of_zone && self.voters().count() == 2 && !self.are_proven(founders)
    }

    /// A change after which it is fragile no longer: somebody leaves who has left already.
    pub(super) fn proof(&self, wanted: &Wanted) -> Option<Change> {
        let mut founders = wanted.founders.iter().copied();
        let gone = founders.find(|founder| !is_member(self.log().conf(), founder.0))?;
        self.is_fragile(&wanted.founders).then_some(Change::Leave {
            replica: gone,
            revision: wanted.revision,
        })
    }

    /// Goes on without the other voter, if its disk `is_lost`. `founders`: the group's first voters.
    fn outlive(
        &mut self,
        founders: &[ReplicaId],
        is_lost: impl Fn(ReplicaId) -> bool,
        rng: &mut StdRng,
    ) -> bool {
        let Some(other) = self.other_voter().filter(|other| is_lost(*other)) else {
            return false;
        };
        if self.shard().is_none() || !self.are_proven(founders) {
            return false;
        }
        let change: ConfChangeV2 = leaving(other);
        let Ok(conf) = self.raft.apply_conf_change(&change) else {
            return false;
        };
        self.raft.mut_store().set_conf(conf);
        self.assign_commit_groups();
        self.history = History::begin(self.log().last(), &self.machine);
        self.campaign(rng);
        true
    }

    /// Lets a group of two go on that has lost the disk of one. Not one that spans zones: it would acknowledge what a single zone has.
    pub(crate) fn outlive_other(&mut self, catalog: &Catalog, rng: &mut StdRng) -> bool {
        let id = self.id;
        if id == GroupId::CONTROL || id.spans_zones() || self.leader().is_some() {
            return false;
        }
        let record = catalog.group_of(id.keyspace, id.shard, id.zone);
        let founders = record.filter(|record| record.id == id);
        let founders = founders.map_or(&[][..], |record| &record.founders);
        let is_lost = |replica| catalog.is_of_former_disk(replica);
        self.outlive(founders, is_lost, rng)
    }
}
