//! The replicas on one core, and the set of groups that have work for the next turn.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use super::Replica;
use super::tick_schedule::TickSchedule;
use crate::consensus::Group;
use crate::ids::{GroupId, KeyspaceId, NodeId};
use crate::limits::MERGE_TURN_BYTES;
use crate::node_context::NodeContext;
use crate::replication::work_share::WorkShare;

/// All replicas on this core, by group id.
#[derive(Default)]
pub(crate) struct Groups {
    pub(crate) all: BTreeMap<GroupId, Replica>,
    /// The groups that may have work for the next turn.
    pub(crate) active: BTreeSet<GroupId>,
    pub(crate) schedule: TickSchedule,
}

impl Groups {
    /// Adds a replica, which starts awake.
    pub(crate) fn insert(&mut self, id: GroupId, replica: Replica) {
        self.remove(id);
        self.all.insert(id, replica);
        self.schedule.insert(id);
    }

    pub(crate) fn remove(&mut self, id: GroupId) -> Option<Replica> {
        let replica = self.all.remove(&id)?;
        self.active.remove(&id);
        self.schedule.remove(&replica);
        Some(replica)
    }

    /// Returns a replica for a change. Unlike access through `all`, this ends its rest if it gets work.
    pub(crate) fn get_mut(&mut self, id: &GroupId) -> Option<&mut Replica> {
        let replica = self.all.get_mut(id)?;
        self.schedule.touch(replica);
        Some(replica)
    }

    /// Returns the groups that this tick must visit. `changed` are the nodes whose pulses have stopped or begun.
    pub(crate) fn begin_tick(
        &mut self,
        node: &NodeContext,
        changed: &BTreeSet<NodeId>,
    ) -> Vec<GroupId> {
        self.schedule.begin_tick(&mut self.all, node, changed)
    }

    /// Lets the idle ones among the `visited` replicas rest.
    pub(crate) fn end_tick(&mut self, node: &NodeContext, visited: &[GroupId]) {
        self.schedule.end_tick(&mut self.all, node, visited);
    }

    /// Returns the replicas of `ids`.
    pub(crate) fn select<'a>(&'a self, ids: &'a [GroupId]) -> impl Iterator<Item = &'a Replica> {
        ids.iter().filter_map(|id| self.all.get(id))
    }

    /// Returns the ids of the groups of a keyspace.
    pub(crate) fn ids_in(&self, keyspace: KeyspaceId) -> Vec<GroupId> {
        let first = GroupId {
            keyspace,
            ..GroupId::default()
        };
        let ids = self.all.range(first..).map(|(id, _)| *id);
        ids.take_while(|id| id.keyspace == keyspace).collect()
    }

    /// Runs `action` on the replica of group `id`, and schedules the group for the next event-loop
    /// iteration if the action queued anything. Returns the default value if the replica is not on
    /// this core.
    pub(crate) fn with_replica<T: Default>(
        &mut self,
        id: GroupId,
        action: impl FnOnce(&mut Replica) -> T,
    ) -> T {
        let Some(replica) = self.get_mut(&id) else {
            return T::default();
        };
        let before = replica.group.pending_work();
        let result = action(replica);
        if replica.group.pending_work() != before {
            self.active.insert(id);
        }
        result
    }

    /// Returns the Raft group of a replica on this core.
    pub(crate) fn group(&self, id: GroupId) -> Option<&Group> {
        self.all.get(&id).map(|replica| &replica.group)
    }

    /// Returns the Raft group of a replica on this core, for the code that drives Raft.
    pub(crate) fn group_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.get_mut(&id).map(|replica| &mut replica.group)
    }

    /// Returns the Raft groups of all replicas, ordered by id.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.all.values().map(|replica| &replica.group)
    }

    /// Returns the Raft groups of all replicas, ordered by id, for a change. The next tick visits them all.
    pub(crate) fn groups_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.schedule.wake_all();
        self.all.values_mut().map(|replica| &mut replica.group)
    }

    /// Whether this core has the leader of group `id`.
    pub(crate) fn is_leader(&self, id: GroupId) -> bool {
        self.group(id).is_some_and(Group::is_leader)
    }

    /// Removes and returns the active groups that should run in this turn. The flag is true if the
    /// turn only sends responses.
    ///
    /// If some groups have committed operations that clients are waiting for, only those groups
    /// run, and they propose nothing. A response therefore never waits for the fsync of later
    /// requests.
    pub(crate) fn groups_for_turn(&mut self) -> (BTreeSet<GroupId>, bool) {
        let groups = &self.all;
        let can_respond = |id: &GroupId| {
            groups
                .get(id)
                .is_some_and(|replica| replica.group.can_respond_without_sync())
        };
        let responding: BTreeSet<GroupId> = self.active.extract_if(.., can_respond).collect();
        if responding.is_empty() {
            (std::mem::take(&mut self.active), false)
        } else {
            (responding, true)
        }
    }

    /// Returns how many bytes of writes from other zones each group may propose in this turn. The
    /// groups that have such writes queued share the core's budget.
    pub(crate) fn merge_budget(&self) -> usize {
        let merging = self
            .active_groups()
            .filter(|group| !group.merges.is_empty());
        MERGE_TURN_BYTES / merging.count().max(1)
    }

    /// Returns the share of each anti-entropy round that this core applies or serves.
    pub(crate) fn anti_entropy_share(&self, awake: &[GroupId]) -> WorkShare {
        let shards = self
            .select(awake)
            .filter_map(|replica| replica.group.shard());
        let applied = shards.filter(|shard| shard.meta().anti_entropy.is_some());
        let served = self
            .select(awake)
            .map(|replica| replica.replication.open_view_count());
        WorkShare::among(applied.count().max(served.sum()))
    }

    /// Returns the groups that may have work for the next turn.
    pub(crate) fn active_groups(&self) -> impl Iterator<Item = &Group> {
        self.active.iter().filter_map(|id| self.group(*id))
    }
}

impl Deref for Groups {
    type Target = BTreeMap<GroupId, Replica>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}
