//! Identifies the data that planned operations are copying: alters, splits, restores and replica
//! moves. Such a copy pauses while a receiving node is short of disk space, so that it never causes
//! client writes to fail. Repairs and failovers do not pause.

use std::collections::BTreeSet;

use super::{Catalog, Keyspace};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId};

impl Catalog {
    /// Returns whether a restore, or an alter that has not reached its switchover, is filling the
    /// keyspace.
    pub(crate) fn is_being_filled(&self, id: KeyspaceId) -> bool {
        let is_planned_alter = |old: &Keyspace| {
            // A sealing round blocks client writes until the remainder has been copied.
            let is_filling = old.alter.as_ref().is_some_and(|alter| alter.sealing == 0);
            is_filling && !old.moved && old.promotion().is_none() && !self.is_recovered(old.id)
        };

        self.keyspaces.get(&id).is_some_and(|keyspace| {
            let old = keyspace
                .predecessor
                .and_then(|old| self.keyspaces.get(&old));
            keyspace.restore_target().is_some() || old.is_some_and(is_planned_alter)
        })
    }

    /// Returns whether the filling of a group must pause, because it has a replica on one of the
    /// nodes `short_of_space`.
    pub(crate) fn is_filling_paused(&self, id: GroupId, short_of_space: &BTreeSet<NodeId>) -> bool {
        if short_of_space.is_empty() || !self.is_being_filled(id.keyspace) {
            return false;
        }
        let group = self.group_of(id.keyspace, id.shard, id.zone).into_iter();
        let mut nodes = group.flat_map(|group| self.data_nodes(group));
        nodes.any(|node| short_of_space.contains(&node))
    }

    /// Returns whether a group's replicas are moving although none of them is lost or `down`.
    pub(crate) fn is_planned_move(&self, id: GroupId, down: &BTreeSet<NodeId>) -> bool {
        let is_intact = |replica: ReplicaId| {
            let node = replica.node();
            let is_up = self.nodes.contains_key(&node) && !down.contains(&node);
            is_up && !self.is_dead(node) && !self.is_on_lost_disk(replica)
        };
        id != GroupId::CONTROL
            && self.members.reconfigurations.contains_key(&id)
            && self.leaving_replicas(id).all(is_intact)
    }
}
