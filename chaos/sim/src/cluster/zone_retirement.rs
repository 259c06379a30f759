//! A fault in which a zone is lost permanently and an operator retires it.
//!
//! The zone either loses power, stays reachable from only some nodes, or comes back during the
//! retirement. Its machines keep running for a while after they are removed from the catalog, and
//! nodes that know of the removal drop their messages.
//!
//! Acknowledged writes that only the lost zone had may be lost with it. Every write that reached
//! any other zone must eventually reach all of them.

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::Request;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use crate::network::Network;
use crate::node::zone_id;
use crate::operator_plan::OperatorAction;
use crate::rng::{MS, RandomDraws, SEC};
use crate::scenario::ZoneFailure;

/// A step in the loss and retirement of a zone.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RetirementStep {
    /// The zone loses power or is partitioned.
    LoseZone,
    /// The operator requests that the lost zone be retired. This repeats until the zone has been
    /// removed.
    Request,
    /// The machine with this index, which is in the lost zone, learns that it was removed from the
    /// cluster, and shuts down.
    ShutDown(usize),
}

/// Maximum time from a zone's failure until the simulated operator decides that the zone is
/// permanently lost.
const DECISION_NS_MAX: u64 = 6 * SEC;

/// Maximum time for which a machine in a retired zone keeps running before it learns that it was
/// removed from the cluster.
const SHUTDOWN_NS_MAX: u64 = 10 * SEC;

impl Cluster {
    pub(crate) fn schedule_zone_loss(&mut self) {
        if let Some(plan) = self.scenario.retirement {
            self.queue
                .at(plan.at_ns, Event::Retire(RetirementStep::LoseZone));
        }
    }

    pub(crate) fn run_retire_step(&mut self, step: RetirementStep) {
        match step {
            RetirementStep::LoseZone => self.lose_zone(),
            RetirementStep::Request => self.request_retirement(),
            RetirementStep::ShutDown(node) => self.remove_machine(node),
        }
    }

    fn lose_zone(&mut self) {
        let Some(plan) = self.scenario.retirement else {
            return;
        };
        if self.latest_catalog.revision == 0 {
            self.queue
                .after(SEC, Event::Retire(RetirementStep::LoseZone));
            return;
        }
        self.observer.record_zone_wipe(plan.zone);
        let lost: Vec<usize> = self.scenario.topology.nodes_of(plan.zone).collect();
        let is_lost = |node: &usize| lost.contains(node);
        let connected_zone = match plan.failure {
            ZoneFailure::PowerLoss => {
                for node in &lost {
                    self.powered_off.insert(*node);
                    self.crash(*node, 0);
                }
                None
            }
            ZoneFailure::ReachableFrom(zone) => Some(zone),
            ZoneFailure::TemporaryPartition(_) => None,
        };
        let others = (0..self.nodes.len()).filter(|node| !is_lost(node));
        let cut =
            others.filter(|node| Some(self.scenario.topology.zone_of(*node)) != connected_zone);
        let links = cut.flat_map(|node| {
            lost.iter()
                .flat_map(move |lost| [(node, *lost), (*lost, node)])
        });
        let links: Vec<(usize, usize)> = links.collect();
        self.for_links(&links, Network::block);
        if let ZoneFailure::TemporaryPartition(after_ns) = plan.failure {
            self.queue
                .after(after_ns, Event::Fault(FaultStep::Reconnect(links)));
        }
        let delay_ns = self.rng.between(500 * MS, DECISION_NS_MAX);
        self.queue
            .after(delay_ns, Event::Retire(RetirementStep::Request));
    }

    fn request_retirement(&mut self) {
        let Some(plan) = self.scenario.retirement else {
            return;
        };
        if self.is_retired(plan.zone) {
            return;
        }
        let zones = usize::from(self.scenario.topology.zones);
        let other = (plan.zone + 1 + self.rng.index(zones - 1)) % zones;
        let choice = self.rng.index(16);
        let node = self.nodes.pick_in(other, choice);
        let name = self.latest_catalog.zones.get(&zone_id(plan.zone)).cloned();
        let request = NodeRequest::ZoneRetire {
            name: name.unwrap_or_default(),
            force: true,
        };
        self.send_operator_request(node, OperatorAction::Retire, Request::from(request));
        let pause = self.rng.between(SEC, 3 * SEC);
        self.queue
            .after(pause, Event::Retire(RetirementStep::Request));
    }

    fn is_retired(&self, zone: usize) -> bool {
        self.latest_catalog.revision > 0 && !self.latest_catalog.zones.contains_key(&zone_id(zone))
    }

    /// Delays the shutdown of `node`, which was removed from the cluster, if it is in the zone that
    /// fails permanently in this scenario. Returns whether the shutdown is delayed.
    ///
    /// This simulates a machine that is cut off and learns of its removal late. Only the first call
    /// for a node schedules its shutdown.
    pub(crate) fn defer_removal(&mut self, node: usize) -> bool {
        let is_lost = self.scenario.is_in_lost_zone(node);
        if is_lost && self.pending_removal.insert(node) {
            let delay_ns = self.rng.between(0, SHUTDOWN_NS_MAX);
            let event = Event::Retire(RetirementStep::ShutDown(node));
            self.queue.after(delay_ns, event);
        }
        is_lost
    }

    /// Returns whether node `to` rejects connections from node `from`, because its catalog lists
    /// that node as removed.
    pub(crate) fn is_peer_rejected(&self, from: usize, to: usize) -> bool {
        self.scenario.retirement.is_some()
            && !self.scenario.injected_bugs.accept_retired_zone.is_on()
            && {
                let catalog = self.nodes.catalog_of(to);
                catalog.is_some_and(|catalog| catalog.has_removed(self.nodes.id_of(from)))
            }
    }

    /// Describes why the permanently lost zone has not been fully removed from the cluster yet.
    /// Returns `None` if it has been, or if the scenario loses no zone.
    pub(crate) fn pending_retirement(&self) -> Option<String> {
        let plan = self.scenario.retirement?;
        let states = &self.latest_catalog.zone_states.retiring;
        if !self.is_retired(plan.zone) {
            return Some(format!(
                "the permanent removal (retirement) of zone {} has not finished: {states:?}",
                plan.zone + 1
            ));
        }
        let remaining = self.nodes.in_zone(plan.zone);
        let remaining = remaining.first().copied();
        remaining.map(|node| {
            format!(
                "n{} has not detected that it was removed from the cluster",
                node + 1
            )
        })
    }
}
