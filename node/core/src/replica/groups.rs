//! The groups of a core, and which of them have something to do.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use super::Replica;
use crate::consensus::Group;
use crate::ids::GroupId;
use crate::limits::MERGE_TURN_BYTES;

/// See the module.
#[derive(Default)]
pub(crate) struct Groups {
    pub(crate) all: BTreeMap<GroupId, Replica>,
    /// Those that may have something to do.
    pub(crate) active: BTreeSet<GroupId>,
}

impl Groups {
    /// Has a group do something, if it is here. Where that queues anything, the group takes part in the next turn.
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

    /// The Raft group of a replica of this core.
    pub(crate) fn group(&self, id: GroupId) -> Option<&Group> {
        self.all.get(&id).map(|replica| &replica.group)
    }

    /// The Raft group of a replica of this core, for the code that drives Raft.
    pub(crate) fn group_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.all.get_mut(&id).map(|replica| &mut replica.group)
    }

    /// The Raft groups of all replicas, by id.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.all.values().map(|replica| &replica.group)
    }

    /// The Raft groups of all replicas, by id, for the code that drives Raft.
    pub(crate) fn groups_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.all.values_mut().map(|replica| &mut replica.group)
    }

    /// Whether this core leads a group.
    pub(crate) fn leads(&self, id: GroupId) -> bool {
        self.group(id).is_some_and(Group::leads)
    }

    /// The groups that take part in this turn. If some have committed what clients wait for, it is these alone, and they propose nothing:
    /// so no answer waits until the disk has synced what others have asked for since.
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

    /// Bytes of merges that each group may propose in this turn: they share the core's time.
    pub(crate) fn merge_bytes(&self) -> usize {
        let merging = self.busy().filter(|group| !group.merges.is_empty());
        MERGE_TURN_BYTES / merging.count().max(1)
    }

    /// The groups that may have something to do.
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
