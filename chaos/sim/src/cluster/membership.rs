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

use meridian_core::api::node_requests::{NodeAdd, NodeRequest};
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use crate::checkers::find_misplacement;
use crate::membership_plan::{MachinesByMembership, MembershipChange, draw_membership_change};
use crate::node::{SimNode, next_node_id, node_index, zone_id};
use crate::rng::{MS, RandomDraws};
use crate::violation::CheckerResult;

impl Cluster {
    /// Records that `node` has adopted the cluster metadata in `catalog`. Updates the set of nodes
    /// that it compares clocks with, and the newest catalog that the simulator knows.
    pub(crate) fn track_catalog(&mut self, node: usize, catalog: &Arc<Catalog>) -> CheckerResult {
        if !self.scenario.changes_members {
            return Ok(());
        }
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.clock.set_members(catalog.nodes.keys().copied());
        }
        if self.latest_catalog.revision < catalog.revision {
            self.check_moved_mirrors(catalog)?;
            self.check_replacements(catalog)?;
            self.latest_catalog = Arc::clone(catalog);
        }
        Ok(())
    }

    /// Starts and shuts down machines so that they match the list of nodes in the newest cluster
    /// metadata.
    pub(crate) fn sync_machines(&mut self) {
        if self.synced_revision == self.latest_catalog.revision {
            return;
        }
        self.synced_revision = self.latest_catalog.revision;
        for node in 0..self.nodes.len() {
            let ids = self.latest_catalog.nodes.keys().copied();
            let id = ids.filter(|id| node_index(*id) == node).max();
            match id {
                Some(id) if !self.nodes.is_member(node) => self.add_machine(node, id),
                None if self.nodes.is_member(node) && !self.defer_removal(node) => {
                    self.remove_machine(node);
                }
                Some(_) | None => {}
            }
        }
    }

    fn add_machine(&mut self, node: usize, id: NodeId) {
        self.nodes.absent.remove(&node);
        let boot = self.nodes.get(node).map_or(0, |machine| machine.boot + 1);
        if let Some(machine) = self.nodes.get_mut(node) {
            *machine = SimNode::new_joiner(node, id, boot, &self.scenario, &self.latest_catalog);
            machine.clock.skip(self.skipped_ms);
        }
        let delay_ns = self.rng.between(1, 2_000) * MS;
        self.queue
            .after(delay_ns, Event::Fault(FaultStep::Restart { node, boot }));
    }

    /// Shuts down a machine permanently and wipes its disk, after its node was removed from the
    /// cluster.
    pub(crate) fn remove_machine(&mut self, node: usize) {
        self.nodes.absent.insert(node);
        self.crash(node, 0);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.wipe();
        }
        self.observer.record_disk_loss(node);
        self.reconnect_nodes_without_relay();
    }

    /// Randomly chooses the operator's next membership request, if one is possible.
    pub(crate) fn next_membership_request(&mut self) -> Option<NodeRequest> {
        let catalog = Arc::clone(&self.latest_catalog);
        let mut nodes = MachinesByMembership::default();
        for node in 0..self.nodes.len() {
            let is_draining = catalog.members.draining.contains(&self.nodes.id_of(node));
            let list = match (self.nodes.is_member(node), is_draining) {
                (false, _) => &mut nodes.absent,
                (true, true) => &mut nodes.draining,
                (true, false) => &mut nodes.active,
            };
            list.push(node);
        }
        let change = draw_membership_change(&nodes, &mut self.rng)?;
        let name = |node: usize| {
            let record = catalog.nodes.get(&self.nodes.id_of(node));
            record.map(|record| record.name.clone())
        };
        Some(match change {
            MembershipChange::Add(node) => NodeRequest::Add(self.add_node_request(node)),
            MembershipChange::Drain(node) => NodeRequest::Drain { name: name(node)? },
            MembershipChange::Resume(node) => NodeRequest::Resume { name: name(node)? },
            MembershipChange::Remove(node) => NodeRequest::Remove { name: name(node)? },
            MembershipChange::Move(node) => NodeRequest::Address {
                name: name(node)?,
                addr: None,
                peer_addr: Some(format!("moved-{}:{}", node + 1, catalog.revision)),
            },
        })
    }

    fn add_node_request(&self, node: usize) -> NodeAdd {
        let greatest = self.latest_catalog.nodes.keys().next_back().copied();
        let last = greatest.unwrap_or_default();
        let id = next_node_id(node, last.max(self.latest_catalog.members.last_node));
        NodeAdd {
            id: Some(id),
            name: format!("n{id}"),
            zone: zone_id(self.scenario.topology.zone_of(node)),
            addr: format!("n{id}:1"),
            peer_addr: format!("n{id}:2"),
        }
    }

    /// Describes a Raft group or mirror that is still moving to other nodes, or a node that has too
    /// many or too few replicas. Returns `None` if rebalancing is complete.
    pub(crate) fn pending_rebalance(&self) -> Option<String> {
        if !self.scenario.changes_members {
            return None;
        }
        let moving = self.latest_catalog.members.reconfigurations.iter().next();
        let moving = moving.map(|(group, reconfiguration)| {
            format!("the membership change of group {group} has not finished: {reconfiguration:?}")
        });
        let mut mirrors = self.latest_catalog.members.mirrors.iter();
        let mirror = mirrors.find_map(|((keyspace, zone), mirror)| {
            let next = mirror.next.as_ref()?;
            let from = &mirror.nodes;
            Some(format!(
                "the read-only mirror of keyspace {keyspace} in zone {zone} is still moving from nodes {from:?} to nodes {next:?}"
            ))
        });
        let moving = moving.or(mirror);
        moving.or_else(|| find_misplacement(&self.latest_catalog))
    }
}
