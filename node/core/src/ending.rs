//! Fails the requests that wait on a group when this node loses the group's leadership, the group
//! is removed from this node, or the store fails.
//!
//! Invariant: no request keeps waiting for something that no longer exists. Every waiting request
//! either has a ticket that names its group (`WaitReason::group`), or is returned by the group's
//! `LeaderState`.

use crate::api::origin::Origin;
use crate::consensus::RoleChange;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::node::Node;
use crate::replica::Replica;

impl Core {
    /// Handles this node gaining or losing the leadership of a group. Requests that depend only on
    /// the local replica keep waiting.
    pub(crate) fn lead_changed(&mut self, id: GroupId, change: RoleChange) {
        let Some(replica) = self.groups.get_mut(&id) else {
            return;
        };
        let leader = replica.group.leader();
        for origin in replica.reset_leader_state() {
            let elsewhere = Err(Error::NotLeader { leader });
            self.desk.answer(origin, elsewhere);
        }
        if change == RoleChange::Gained {
            return;
        }
        replica.group.drop_undecided();
        let reads = replica.group.reads.fail_reads();
        self.drop_coordinations(id, leader);
        for waiter in self.desk.waiting.writes_in(id) {
            let unseen = self.unseen(&waiter);
            self.conclude(waiter, Err(unseen));
        }
        for ticket in reads {
            if let Some(waiter) = self.desk.waiting.take(ticket) {
                let gone = self.node.gone(id, waiter.origin, leader);
                self.desk.answer(waiter.origin, Err(gone));
            }
        }
    }

    /// Fails all requests that wait on a group that is no longer placed on this node, or whose
    /// keyspace was deleted.
    pub(crate) fn group_ended(&mut self, mut replica: Replica) {
        let id = replica.group.id;
        self.drop_coordinations(id, None);
        self.views.drop_of(id);
        for waiter in self.desk.waiting.in_group(id) {
            let error = if waiter.what.is_write() {
                self.unseen(&waiter)
            } else {
                self.node.gone(id, waiter.origin, None)
            };
            self.conclude(waiter, Err(error));
        }
        let others = self.zone_reads.give_up(id);
        for origin in replica.lead.give_up().into_iter().chain(others) {
            let gone = self.node.gone(id, origin, None);
            self.desk.answer(origin, Err(gone));
        }
    }

    /// Fails all waiting requests with `Error::Poisoned`, after the store has failed.
    pub(crate) fn store_ended(&mut self) {
        let waiting = self.desk.waiting.all().into_iter();
        let mut origins: Vec<Origin> = waiting.map(|waiter| waiter.origin).collect();
        origins.extend(self.coordinations.take_origins());
        origins.extend(self.views.take_origins());
        origins.extend(self.without_ticket());
        for origin in origins {
            self.desk.answer(origin, Err(Error::Poisoned));
        }
        self.desk.take_inner();
    }

    /// Removes and returns the requests that wait without a ticket: for a lease, for replication
    /// lag to decrease, or for responses from several zones.
    pub(crate) fn without_ticket(&mut self) -> Vec<Origin> {
        let groups = self.groups.values_mut();
        let in_groups = groups.flat_map(|replica| replica.lead.give_up());
        self.zone_reads.give_up_all().chain(in_groups).collect()
    }
}

impl Node {
    /// Returns the error for a request that group `id` can no longer serve on this node.
    fn gone(&self, id: GroupId, origin: Origin, leader: Option<NodeId>) -> Error {
        if id == GroupId::CONTROL || self.catalog.keyspaces.contains_key(&id.keyspace) {
            Self::led_elsewhere(id, origin, leader)
        } else {
            Error::KeyspaceNotFound
        }
    }
}
