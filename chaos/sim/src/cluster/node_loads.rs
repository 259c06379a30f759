//! Reports made-up loads of the nodes, so that leaders gather and spread while faults occur.

use meridian_core::api::request::ControlRequest;
use meridian_core::catalog::leader_layout::LeaderChange;

use super::Cluster;
use crate::node::node_id;
use crate::rng::{RandomDraws, RngStreams, SEC};

/// The time for which a node's load stays the same. Leaders need most of it to follow.
const PERIOD_NS: u64 = 30 * SEC;

/// With three nodes in a zone, the leaders are then spread half of the time.
const BUSY_SHARE: f64 = 0.2;

impl Cluster {
    /// May report the load of `node`, if its catalog has another. Called on each tick.
    pub(crate) fn tick_load(&mut self, node: usize) {
        let catalog = self
            .nodes
            .catalog_of(node)
            .filter(|_| !self.scenario.is_steady && !self.is_healing);
        let Some(catalog) = catalog.filter(|catalog| catalog.revision > 0) else {
            return;
        };

        let (streams, now) = (RngStreams::new(self.scenario.seed), self.queue.now());
        let is_busy = streams
            .stream("load", (now / PERIOD_NS) << 8 | node as u64)
            .chance(BUSY_SHARE);
        let node = node_id(node);
        let is_outdated =
            catalog.nodes.contains_key(&node) && is_busy != catalog.busy_nodes.contains(&node);
        if is_outdated && streams.stream("load-report", now).chance(0.05) {
            self.request_setting(
                ControlRequest::Leaders(LeaderChange::Load { node, is_busy }).into(),
            );
        }
    }
}
