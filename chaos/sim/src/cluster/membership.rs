//! The effect of membership changes on the simulated machines.
//!
//! Each machine has a zero-based index in the simulation, which can be derived from its node id
//! (`node_index`). A removed machine can rejoin at the same index, as a new node with an empty
//! disk.
//!
//! Machines follow the newest catalog on any node: a machine is started when its node appears in
//! that catalog, and shut down when its node is removed.

use std::sync::Arc;

use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;

use super::Cluster;
use super::event::{Event, FaultStep};
use super::mirror_move_check::MirrorMoveCheck;
use crate::checkers::{find_lowered_replica_count, find_mark_under_hold};
use crate::network::Network;
use crate::node::{SimNode, node_index};
use crate::rng::{MS, RandomDraws, SEC};
use crate::violation::{CheckerResult, Violation};

/// Maximum time for which a machine in a retired zone keeps running before it learns that it was
/// removed from the cluster.
const SHUTDOWN_NS_MAX: u64 = 10 * SEC;

impl Cluster {
    /// Records that `node` has adopted the cluster metadata in `catalog`. Updates the set of nodes
    /// that it compares clocks with, and the newest catalog that the simulator knows.
    pub(crate) fn track_catalog(&mut self, node: usize, catalog: &Arc<Catalog>) -> CheckerResult {
        if self.lost_zones.is_active() {
            self.lost_zones.observe_catalog(node, catalog);
        } else if !self.scenario.changes_members {
            return Ok(());
        }

        if let Some(machine) = self.nodes.get_mut(node) {
            machine.clock.set_members(catalog.nodes.keys().copied());
        }
        if self.scenario.changes_members && self.latest_catalog.revision < catalog.revision {
            let (nodes, before, now) = (&self.nodes, &*self.latest_catalog, self.now());
            MirrorMoveCheck { nodes, before, now }.check_moved_mirrors(catalog)?;
            self.check_replacements(catalog)?;
            self.latest_catalog = Arc::clone(catalog);
        }
        Ok(())
    }

    /// Checks the change from the newest known catalog to `catalog`.
    fn check_replacements(&mut self, catalog: &Catalog) -> CheckerResult {
        let Some(plan) = self.scenario.deaths else {
            return Ok(());
        };
        let before = &self.latest_catalog;
        let marked = catalog.failures.dead.difference(&before.failures.dead);
        self.stats.nodes_marked_dead += u64::try_from(marked.count()).unwrap_or(0);
        let may_shrink = plan.with_member_changes || self.losses.is_removing_dead_node;
        let lowered = find_lowered_replica_count(before, catalog).filter(|_| !may_shrink);
        match lowered.or_else(|| find_mark_under_hold(before, catalog)) {
            Some(message) => Err(Violation::new("replacement", self.queue.now(), message)),
            None => Ok(()),
        }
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
                // A machine of a lost zone is cut off, and learns of its removal late.
                None if self.nodes.is_member(node) && self.scenario.is_in_lost_zone(node) => {
                    if self.pending_removal.insert(node) {
                        let delay_ns = self.rng.between(0, SHUTDOWN_NS_MAX);
                        self.queue
                            .after(delay_ns, Event::Fault(FaultStep::ShutDown(node)));
                    }
                }
                None if self.nodes.is_member(node) => self.remove_machine(node),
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
        let links = self.lasting_cut.take_links_without_relay(&self.nodes);
        self.for_links(&links, Network::unblock);
    }
}
