//! Membership changes: the operator's requests to add, drain, move and remove nodes, and their
//! effect on the simulated machines.
//!
//! Each machine has a zero-based index in the simulation, which can be derived from its node id
//! (`node_index`). A removed machine can rejoin at the same index, as a new node with an empty
//! disk.
//!
//! Machines follow the newest catalog on any node: a machine is started when its node appears in
//! that catalog, and shut down when its node is removed.

use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_core::api::node::{NodeAdd, NodeAsk};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{NodeId, ReplicaId};

use super::World;
use super::faults::Undo;
use super::queued::Event;
use crate::checkers::misplaced;
use crate::sim::node::{SimNode, next_id_at, node_id, node_index, zone_id};
use crate::sim::rng::{Draw, MS};
use crate::sim::roster::{Standing, Wish, wish};
use crate::sim::violation::Checked;

impl World {
    /// Returns whether a machine is a member of the cluster.
    pub(super) fn is_there(&self, node: usize) -> bool {
        !self.absent.contains(&node)
    }

    /// Returns the machines of `zone` that are members of the cluster.
    pub(super) fn nodes_in(&self, zone: usize) -> Vec<usize> {
        let nodes = self.scenario.topology.nodes_of(zone);
        nodes.filter(|node| self.is_there(*node)).collect()
    }

    /// Returns the first member of `zone`.
    pub(super) fn first_in(&self, zone: usize) -> usize {
        self.some_in(zone, 0)
    }

    /// Returns the member of `zone` that the random number `choice` selects.
    pub(super) fn some_in(&self, zone: usize, drawn: usize) -> usize {
        let nodes = self.nodes_in(zone);
        let place = drawn.checked_rem(nodes.len()).unwrap_or(0);
        let first = self.scenario.topology.nodes_of(zone).start;
        nodes.get(place).copied().unwrap_or(first)
    }

    /// Returns the current node id of a machine, or its last id if it was removed.
    pub(super) fn id_of(&self, node: usize) -> NodeId {
        let machine = self.nodes.get(node);
        machine.map_or_else(|| node_id(node), |machine| machine.id)
    }

    /// Records that `node` has adopted `catalog`: updates the peers of its clock, and the newest
    /// known catalog.
    pub(super) fn hear_of_members(&mut self, node: usize, catalog: &Arc<Catalog>) -> Checked {
        if !self.scenario.changes_members {
            return Ok(());
        }
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.clock.follow(catalog.nodes.keys().copied());
        }
        if self.newest.revision < catalog.revision {
            self.check_moved_mirrors(catalog)?;
            self.newest = Arc::clone(catalog);
        }
        Ok(())
    }

    /// Returns whether the membership can survive the loss of `zone`: no group is being
    /// reconfigured, and a majority of the control group is in other zones.
    pub(super) fn members_survive_the_loss_of(&self, zone: ZoneId) -> bool {
        let voters = &self.newest.control_voters;
        let is_elsewhere = |voter: &&ReplicaId| {
            let record = self.newest.nodes.get(&voter.node());
            record.is_some_and(|record| record.zone != zone)
        };
        let elsewhere = voters.iter().filter(is_elsewhere).count();
        !self.scenario.changes_members
            || self.newest.members.moving.is_empty() && 2 * elsewhere > voters.len()
    }

    /// Returns whether the membership can survive the loss of the disk of `node`: other nodes have
    /// all of its data and are not about to give it up.
    pub(super) fn members_survive_the_loss_of_disk(&self, node: usize) -> bool {
        let (newest, id) = (&self.newest, self.id_of(node));
        let is_here = |voter: &&ReplicaId| voter.node() == id;
        let voting = newest.control_voters.iter().filter(is_here).count();
        let keyspaces = newest.keyspaces.values();
        let mut groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
        let alone = groups.any(|group| {
            group.voters.len() == 1 && group.voters.iter().any(|voter| is_here(&voter))
        });
        !self.scenario.changes_members
            || !alone && newest.on_the_move() == 0 && 2 * voting < newest.control_voters.len()
    }

    /// Starts and shuts down machines so that they match the newest catalog.
    pub(super) fn follow_members(&mut self) {
        if self.followed == self.newest.revision {
            return;
        }
        self.followed = self.newest.revision;
        for node in 0..self.nodes.len() {
            let ids = self.newest.nodes.keys().copied();
            let id = ids.filter(|id| node_index(*id) == node).max();
            match id {
                Some(id) if !self.is_there(node) => self.come(node, id),
                None if self.is_there(node) && !self.hears_later(node) => self.go(node),
                Some(_) | None => {}
            }
        }
    }

    fn come(&mut self, node: usize, id: NodeId) {
        self.absent.remove(&node);
        let boot = self.nodes.get(node).map_or(0, |machine| machine.boot + 1);
        if let Some(machine) = self.nodes.get_mut(node) {
            *machine = SimNode::joining(node, id, boot, &self.scenario, &self.newest);
            machine.clock.skip(self.passed_ms);
        }
        let after = self.rng.between(1, 2_000) * MS;
        self.queue
            .after(after, Event::Undo(Undo::Start { node, boot }));
    }

    /// Shuts down a machine permanently and wipes its disk, after its node was removed from the
    /// catalog.
    pub(super) fn go(&mut self, node: usize) {
        self.absent.insert(node);
        self.crash(node, 0);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.wipe();
        }
        self.observer.wiped(node);
    }

    /// Randomly chooses the operator's next membership request, if one is possible.
    pub(super) fn ask_of_nodes(&mut self) -> Option<NodeAsk> {
        let catalog = Arc::clone(&self.newest);
        let mut nodes = Standing::default();
        for node in 0..self.nodes.len() {
            let drains = catalog.members.draining.contains(&self.id_of(node));
            let standing = match (self.is_there(node), drains) {
                (false, _) => &mut nodes.absent,
                (true, true) => &mut nodes.draining,
                (true, false) => &mut nodes.staying,
            };
            standing.push(node);
        }
        let wish = wish(&nodes, &mut self.rng)?;
        let name = |node: usize| {
            let record = catalog.nodes.get(&self.id_of(node));
            record.map(|record| record.name.clone())
        };
        Some(match wish {
            Wish::Add(node) => NodeAsk::Add(self.addition(node)),
            Wish::Drain(node) => NodeAsk::Drain { name: name(node)? },
            Wish::Resume(node) => NodeAsk::Resume { name: name(node)? },
            Wish::Remove(node) => NodeAsk::Remove { name: name(node)? },
            Wish::Move(node) => NodeAsk::Address {
                name: name(node)?,
                addr: None,
                peer_addr: Some(format!("moved-{}:{}", node + 1, catalog.revision)),
            },
        })
    }

    fn addition(&self, node: usize) -> NodeAdd {
        let greatest = self.newest.nodes.keys().next_back().copied();
        let last = greatest.unwrap_or_default();
        let id = next_id_at(node, last.max(self.newest.members.last_node));
        NodeAdd {
            id: Some(id),
            name: format!("n{id}"),
            zone: zone_id(self.scenario.topology.zone_of(node)),
            addr: format!("n{id}:1"),
            peer_addr: format!("n{id}:2"),
        }
    }

    /// Describes a group or mirror that has not reached its target members, or a node that has too
    /// many or too few replicas. Returns `None` if rebalancing is complete.
    pub(super) fn still_moving(&self) -> Option<String> {
        if !self.scenario.changes_members {
            return None;
        }
        let moving = self.newest.members.moving.iter().next();
        let moving = moving.map(|(group, gone)| {
            format!("the membership change of group {group} has not finished: {gone:?}")
        });
        let mut mirrors = self.newest.members.mirrors.iter();
        let mirror = mirrors.find_map(|((keyspace, zone), mirror)| {
            let next = mirror.next.as_ref()?;
            let from = &mirror.nodes;
            Some(format!(
                "the read-only mirror of keyspace {keyspace} in zone {zone} is still moving from nodes {from:?} to nodes {next:?}"
            ))
        });
        let moving = moving.or(mirror);
        moving.or_else(|| misplaced(&self.newest))
    }
}
