//! What everybody hears who waits in a group that ends: because another node leads it, because it is no longer placed here, or because the
//! store has failed.
//!
//! Invariant: nobody waits for what is gone. Who waits has a ticket that names the group (`What::group`), or is handed back by its `Lead`.

use crate::api::origin::Origin;
use crate::consensus::RoleChange;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::node::Node;
use crate::replica::Replica;

impl Core {
    /// The lead of a group came to this node or went. What waits for the replica here alone goes on waiting.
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

    /// A group is no longer placed here, or its keyspace is gone.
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

    /// The store has failed.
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

    /// Takes out everybody who waits without a ticket: for a lease, for other zones to be less far behind, for answers of several zones.
    pub(crate) fn without_ticket(&mut self) -> Vec<Origin> {
        let groups = self.groups.values_mut();
        let in_groups = groups.flat_map(|replica| replica.lead.give_up());
        self.zone_reads.give_up_all().chain(in_groups).collect()
    }
}

impl Node {
    /// Why a group does not answer any more.
    fn gone(&self, id: GroupId, origin: Origin, leader: Option<NodeId>) -> Error {
        if id == GroupId::CONTROL || self.catalog.keyspaces.contains_key(&id.keyspace) {
            Self::led_elsewhere(id, origin, leader)
        } else {
            Error::KeyspaceNotFound
        }
    }
}
