//! A fault in which a zone is lost permanently and an operator retires it.
//!
//! The zone either loses power, stays reachable from only some nodes, or comes back during the
//! retirement. Its machines keep running for a while after they are removed from the catalog, and
//! nodes that know of the removal drop their messages.
//!
//! Acknowledged writes that only the lost zone had may be lost with it. Every write that reached
//! any other zone must eventually reach all of them.

use meridian_core::api::node_requests::NodeRequest;

use crate::cluster::event::{Event, FaultStep};
use crate::network::Network;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, SEC};
use crate::scenario::ZoneFailure;
use crate::violation::CheckerResult;
use crate::workloads::port::{Call, Port};
use crate::workloads::workload::Workload;

/// Maximum time from a zone's failure until the simulated operator decides that the zone is
/// permanently lost.
const DECISION_NS_MAX: u64 = 6 * SEC;

const LOSS_TIMER: usize = 0;
const REQUEST_TIMER: usize = 1;

pub(in crate::workloads) struct ZoneRetirement;

impl Workload for ZoneRetirement {
    fn start(&mut self, port: &mut Port<'_>) {
        if let Some(plan) = port.cluster.scenario.retirement {
            port.wake_after(plan.at_ns, LOSS_TIMER);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, timer: usize) -> CheckerResult {
        if timer == LOSS_TIMER {
            lose_zone(port);
        } else {
            request_retirement(port);
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        pending_retirement(port)
    }
}

fn lose_zone(port: &mut Port<'_>) {
    let Some(plan) = port.cluster.scenario.retirement else {
        return;
    };
    if port.cluster.latest_catalog.revision == 0 {
        port.wake_after(SEC, LOSS_TIMER);
        return;
    }
    port.cluster.observer.record_zone_wipe(plan.zone);
    let lost: Vec<usize> = port.cluster.scenario.topology.nodes_of(plan.zone).collect();
    let is_lost = |node: &usize| lost.contains(node);
    let connected_zone = match plan.failure {
        ZoneFailure::PowerLoss => {
            for node in &lost {
                port.cluster.power_off(*node);
            }
            None
        }
        ZoneFailure::ReachableFrom(zone) => Some(zone),
        ZoneFailure::TemporaryPartition(_) => None,
    };
    let others = (0..port.cluster.nodes.len()).filter(|node| !is_lost(node));
    let cut =
        others.filter(|node| Some(port.cluster.scenario.topology.zone_of(*node)) != connected_zone);
    let links = cut.flat_map(|node| {
        lost.iter()
            .flat_map(move |lost| [(node, *lost), (*lost, node)])
    });
    let links: Vec<(usize, usize)> = links.collect();
    port.cluster.for_links(&links, Network::block);
    if let ZoneFailure::TemporaryPartition(after_ns) = plan.failure {
        port.cluster
            .queue
            .after(after_ns, Event::Fault(FaultStep::Reconnect(links)));
    }
    let delay_ns = port.cluster.rng.between(500 * MS, DECISION_NS_MAX);
    port.wake_after(delay_ns, REQUEST_TIMER);
}

fn request_retirement(port: &mut Port<'_>) {
    let Some(plan) = port.cluster.scenario.retirement else {
        return;
    };
    if is_retired(port, plan.zone) {
        return;
    }
    let zones = usize::from(port.cluster.scenario.topology.zones);
    let other = (plan.zone + 1 + port.cluster.rng.index(zones - 1)) % zones;
    let choice = port.cluster.rng.index(16);
    let node = port.cluster.nodes.pick_in(other, choice);
    let name = port
        .cluster
        .latest_catalog
        .zones
        .get(&zone_id(plan.zone))
        .cloned();
    let request = NodeRequest::ZoneRetire {
        name: name.unwrap_or_default(),
        force: true,
    };
    port.send(Call::new(0, node, request, 2 * SEC));
    let pause = port.cluster.rng.between(SEC, 3 * SEC);
    port.wake_after(pause, REQUEST_TIMER);
}

fn is_retired(port: &Port<'_>, zone: usize) -> bool {
    port.cluster.latest_catalog.revision > 0
        && !port
            .cluster
            .latest_catalog
            .zones
            .contains_key(&zone_id(zone))
}

/// Describes why the permanently lost zone has not been fully removed from the cluster yet.
/// Returns `None` if it has been, or if the scenario loses no zone.
fn pending_retirement(port: &Port<'_>) -> Option<String> {
    let plan = port.cluster.scenario.retirement?;
    let states = &port.cluster.latest_catalog.zone_states.retiring;
    if !is_retired(port, plan.zone) {
        return Some(format!(
            "the permanent removal (retirement) of zone {} has not finished: {states:?}",
            plan.zone + 1
        ));
    }
    let remaining = port.cluster.nodes.in_zone(plan.zone);
    let remaining = remaining.first().copied();
    remaining.map(|node| {
        format!(
            "n{} has not detected that it was removed from the cluster",
            node + 1
        )
    })
}
