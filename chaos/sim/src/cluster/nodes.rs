//! The machines of a cluster, and the queries that need nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use meridian_core::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::replica_health::{ReplicaHealth, is_fully_replicated};
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;

use crate::node::{SimNode, node_id};
use crate::rng::RngStreams;
use crate::scenario::{Scenario, Topology};

/// All machines by their index, whether or not they are members.
#[derive(Debug)]
pub(crate) struct Nodes {
    machines: Vec<SimNode>,
    pub(super) topology: Topology,
    /// The machines that are not currently members of the cluster.
    pub(crate) absent: BTreeSet<usize>,
    /// The machines whose storage engine currently reports damaged records.
    pub(crate) reporting_damage: BTreeSet<usize>,
}

impl Nodes {
    pub(crate) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        let machine = |node| SimNode::new(node, scenario, streams);
        Self {
            machines: (0..scenario.topology.nodes()).map(machine).collect(),
            topology: scenario.topology,
            absent: scenario.absent.clone(),
            reporting_damage: BTreeSet::new(),
        }
    }

    pub(crate) fn is_member(&self, node: usize) -> bool {
        !self.absent.contains(&node)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|node| self.is_member(*node))
    }

    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.get(node).is_some_and(SimNode::is_up)
    }

    /// Returns how often `node` has started, if it is running.
    pub(crate) fn boot_of(&self, node: usize) -> Option<u64> {
        Some(self.get(node).filter(|machine| machine.is_up())?.boot)
    }

    /// Returns the members of `zone`.
    pub(crate) fn in_zone(&self, zone: usize) -> Vec<usize> {
        let nodes = self.topology.nodes_of(zone);
        nodes.filter(|node| self.is_member(*node)).collect()
    }

    /// Returns the first member of `zone`.
    pub(crate) fn first_in(&self, zone: usize) -> usize {
        self.pick_in(zone, 0)
    }

    /// Returns the member of `zone` that the random number `choice` selects.
    pub(crate) fn pick_in(&self, zone: usize, choice: usize) -> usize {
        let nodes = self.in_zone(zone);
        let index = choice.checked_rem(nodes.len()).unwrap_or(0);
        let first = self.topology.nodes_of(zone).start;
        nodes.get(index).copied().unwrap_or(first)
    }

    /// Returns the current node id of a machine, or its last id if it was removed.
    pub(crate) fn id_of(&self, node: usize) -> NodeId {
        self.get(node)
            .map_or_else(|| node_id(node), |machine| machine.id)
    }

    /// Returns the catalog that `node` has, or `None` if the node is down.
    pub(crate) fn catalog_of(&self, node: usize) -> Option<Arc<Catalog>> {
        self.get(node)?.catalog()
    }

    /// Returns the newest catalog on a running node.
    pub(crate) fn newest_catalog(&self) -> Arc<Catalog> {
        let catalogs = self.iter().filter_map(SimNode::catalog);
        catalogs
            .max_by_key(|catalog| catalog.revision)
            .unwrap_or_default()
    }

    /// Returns the number of cores of `node`, unless it has stopped since its start number `boot`.
    pub(crate) fn live_cores(&self, node: usize, boot: u64) -> Option<usize> {
        self.get(node)
            .filter(|machine| machine.boot == boot && machine.is_up())
            .map(SimNode::core_count)
    }

    /// Returns the condition that `node` reports to its peers. A shortage of disk space takes precedence over damage.
    pub(crate) fn advertised_condition(&self, node: usize) -> NodeCondition {
        match self.get(node) {
            Some(machine) if machine.condition != NodeCondition::Healthy => machine.condition,
            _ if self.reporting_damage.contains(&node) => NodeCondition::Damaged,
            Some(machine) if machine.disk_speed.is_slow() => NodeCondition::Slow,
            _ => NodeCondition::Healthy,
        }
    }

    pub(crate) fn has_full_disk_in_zone(&self, node: usize) -> bool {
        let neighbors = self.topology.nodes_of(self.topology.zone_of(node));
        let mut machines = neighbors.filter_map(|node| self.get(node));
        machines.any(|machine| machine.condition != NodeCondition::Healthy)
    }

    /// Returns whether the health reports of all members together show that every replica is complete.
    pub(crate) fn is_fully_replicated(&self) -> bool {
        let machines = self.members().filter_map(|node| self.get(node));
        let reports = machines.filter_map(|machine| Some((machine.id, machine.replica_health()?)));
        let reports: BTreeMap<NodeId, ReplicaHealth> = reports.collect();

        let newest = self.newest_catalog();
        newest.revision > 0 && is_fully_replicated(&newest, &reports)
    }

    /// Notifies all running nodes that their links to the crashed `node` are closed.
    pub(crate) fn disconnect(&mut self, node: usize) {
        let closed = Input::VersionAnnounced {
            node: self.id_of(node),
            announcement: None,
        };
        for machine in self.iter_mut().filter(|machine| machine.is_up()) {
            // The core processes this together with its next input.
            machine.push(0, closed.clone());
        }
    }
}

impl Deref for Nodes {
    type Target = [SimNode];

    fn deref(&self) -> &[SimNode] {
        &self.machines
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut [SimNode] {
        &mut self.machines
    }
}
