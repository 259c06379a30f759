//! The disk-full fault, and the propagation of a node's condition (healthy, short of disk space, slow or
//! damaged) within the node and to its peers.

use meridian_core::Input;
use meridian_core::api::node_condition::NodeCondition;

use super::Cluster;
use crate::rng::SEC;
use crate::violation::CheckerResult;

impl Cluster {
    /// Sets the free-space condition of the disk of `node`, and notifies the node's cores if it
    /// changed.
    pub(crate) fn set_disk_condition(
        &mut self,
        node: usize,
        condition: NodeCondition,
    ) -> CheckerResult {
        let Some(machine) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        if std::mem::replace(&mut machine.condition, condition) == condition {
            return Ok(());
        }
        self.notify_condition(node, node, self.nodes.advertised_condition(node))
    }

    /// Lets `node` compare its disk with those of its peers once per second, as a server does.
    pub(crate) fn probe_disk(&mut self, node: usize) -> CheckerResult {
        let (now, topology) = (self.queue.now(), self.scenario.topology);
        if self
            .nodes
            .get(node)
            .is_none_or(|machine| now < machine.disk_probe_due)
        {
            return Ok(());
        }

        let is_peer = |other: &usize| {
            *other != node
                && (topology.nodes_per_zone == 1
                    || topology.zone_of(*other) == topology.zone_of(node))
        };
        let peers = (0..self.nodes.len()).filter(is_peer);
        let peers_us = peers
            .filter_map(|other| self.nodes.get(other)?.disk_speed.sync_us())
            .collect();

        let before = self.nodes.advertised_condition(node);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.disk_probe_due = now + SEC;
            machine
                .disk_speed
                .record(machine.mean_sync_ns() / 1_000, peers_us);
        }
        match self.nodes.advertised_condition(node) {
            condition if condition == before => Ok(()),
            condition => self.notify_condition(node, node, condition),
        }
    }

    /// Updates what node `to` knows about the condition of node `from`. Every message carries the
    /// condition of its sender.
    pub(crate) fn receive_condition(&mut self, from: usize, to: usize) -> CheckerResult {
        let condition = self.nodes.advertised_condition(from);
        let Some(machine) = self.nodes.get_mut(to).filter(|_| from != to) else {
            return Ok(());
        };
        if machine
            .peer_conditions
            .insert(from, condition)
            .unwrap_or_default()
            == condition
        {
            return Ok(());
        }
        self.notify_condition(to, from, condition)
    }

    /// Notifies all cores of machine `to` of the condition of `node`, which may be the same
    /// machine.
    pub(crate) fn notify_condition(
        &mut self,
        to: usize,
        node: usize,
        condition: NodeCondition,
    ) -> CheckerResult {
        let cores = self
            .nodes
            .get(to)
            .map_or(0, crate::node::SimNode::core_count);
        let node = self.nodes.id_of(node);
        (0..cores).try_for_each(|core| {
            self.push_input(to, core, Input::NodeCondition { node, condition })
        })
    }
}
