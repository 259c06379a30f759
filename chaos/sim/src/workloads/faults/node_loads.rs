//! Reports made-up loads of the nodes, so that leaders gather and spread while faults occur.

use meridian_core::api::request::ControlRequest;
use meridian_core::catalog::leader_layout::LeaderChange;

use crate::cluster::client_events::Signal;
use crate::node::node_id;
use crate::rng::{RandomDraws, RngStreams, SEC};
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

/// The time for which a node's load stays the same. Leaders need most of it to follow.
const PERIOD_NS: u64 = 30 * SEC;

/// With three nodes in a zone, the leaders are then spread half of the time.
const BUSY_SHARE: f64 = 0.2;

pub(in crate::workloads) struct NodeLoads;

impl Workload for NodeLoads {
    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if let Signal::Tick(node) = signal {
            tick_load(port, node);
        }
        Ok(())
    }
}

/// May report the load of `node`, if its catalog has another. Called on each tick.
fn tick_load(port: &mut Port<'_>, node: usize) {
    let catalog = port
        .cluster
        .nodes
        .catalog_of(node)
        .filter(|_| !port.cluster.scenario.is_steady && !port.cluster.is_healing);
    let Some(catalog) = catalog.filter(|catalog| catalog.revision > 0) else {
        return;
    };

    let (streams, now) = (RngStreams::new(port.cluster.scenario.seed), port.now());
    let is_busy = streams
        .stream("load", (now / PERIOD_NS) << 8 | node as u64)
        .chance(BUSY_SHARE);
    let node = node_id(node);
    let is_outdated =
        catalog.nodes.contains_key(&node) && is_busy != catalog.busy_nodes.contains(&node);
    if is_outdated && streams.stream("load-report", now).chance(0.05) {
        port.request_setting(ControlRequest::Leaders(LeaderChange::Load { node, is_busy }).into());
    }
}
