//! The replicas of a core, and the set of groups that need a turn.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use super::Replica;
use crate::consensus::Group;
use crate::ids::GroupId;
use crate::limits::MERGE_TURN_BYTES;

/// All replicas on this core, by group id.
#[derive(Default)]
pub(crate) struct Groups {
    pub(crate) all: BTreeMap<GroupId, Replica>,
    /// The groups that may have work for the next turn.
    pub(crate) active: BTreeSet<GroupId>,
}

impl Groups {
    /// Runs `action` on the replica of group `id`, and schedules the group for the next turn if the
    /// action queued anything. Returns the default value if the replica is not on this core.
    pub(crate) fn at<T: Default>(&mut self, id: GroupId, act: impl FnOnce(&mut Replica) -> T) -> T {
        let Some(replica) = self.all.get_mut(&id) else {
            return T::default();
        };
        let before = replica.group.awaits_turn();
        let done = act(replica);
        if replica.group.awaits_turn() != before {
            self.active.insert(id);
        }
        done
    }

    /// Returns the Raft group of a replica on this core.
    pub(crate) fn group(&self, id: GroupId) -> Option<&Group> {
        self.all.get(&id).map(|replica| &replica.group)
    }

    /// Returns the Raft group of a replica on this core, for the code that drives Raft.
    pub(crate) fn group_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.all.get_mut(&id).map(|replica| &mut replica.group)
    }

    /// Returns the Raft groups of all replicas, ordered by id.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.all.values().map(|replica| &replica.group)
    }

    /// Returns the Raft groups of all replicas, ordered by id, for the code that drives Raft.
    pub(crate) fn groups_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.all.values_mut().map(|replica| &mut replica.group)
    }

    /// Whether this core has the leader of group `id`.
    pub(crate) fn leads(&self, id: GroupId) -> bool {
        self.group(id).is_some_and(Group::leads)
    }

    /// Takes the groups for this turn from the active set, and returns them with whether the turn
    /// is response-only.
    ///
    /// If some groups have committed operations that clients are waiting for, only those groups
    /// run, and they propose nothing. A response therefore never waits for the fsync of later
    /// requests.
    pub(crate) fn taking_part(&mut self) -> (BTreeSet<GroupId>, bool) {
        let groups = &self.all;
        let answers = |id: &GroupId| {
            groups
                .get(id)
                .is_some_and(|replica| replica.group.may_answer())
        };
        let answering: BTreeSet<GroupId> = self.active.extract_if(.., answers).collect();
        if answering.is_empty() {
            (std::mem::take(&mut self.active), false)
        } else {
            (answering, true)
        }
    }

    /// Returns the bytes of merges that each group may propose in this turn. The groups with queued
    /// merges share the core's budget.
    pub(crate) fn merge_bytes(&self) -> usize {
        let merging = self.busy().filter(|group| !group.merges.is_empty());
        MERGE_TURN_BYTES / merging.count().max(1)
    }

    /// Returns the groups that may have work for the next turn.
    pub(crate) fn busy(&self) -> impl Iterator<Item = &Group> {
        self.active.iter().filter_map(|id| self.group(*id))
    }
}

impl Deref for Groups {
    type Target = BTreeMap<GroupId, Replica>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl DerefMut for Groups {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.all
    }
}
