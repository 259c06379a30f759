//! Narrows the links to one zone during alters, and passes the disks to the checker of the zones' copies.

use std::sync::Arc;

use meridian_core::catalog::Catalog;
use meridian_core::ids::KeyspaceId;
use meridian_core::store::keys::MirrorPointerKey;
use meridian_storage::Read as _;
use rand::rngs::SmallRng;

use super::Cluster;
use super::nodes::Nodes;
use crate::checkers::{NodeDisk, ZoneCopyChecker};
use crate::node::SimNode;
use crate::rng::{RandomDraws, RngStreams, SEC};
use crate::violation::CheckerResult;

/// The checker of the zones' copies, and the random source of the slow links.
#[derive(Debug)]
pub(crate) struct ZoneCopyState {
    checker: ZoneCopyChecker,
    rng: SmallRng,
}

impl ZoneCopyState {
    pub(crate) fn new(streams: RngStreams) -> Self {
        Self {
            checker: ZoneCopyChecker::default(),
            rng: streams.stream("slow-zone", 0),
        }
    }
}

impl Cluster {
    /// Makes one zone slow for some of the alters that the operator starts.
    pub(crate) fn slow_down_a_zone(&mut self) {
        let rng = &mut self.zone_copies.rng;
        if !self.scenario.script.is_empty() || !rng.chance(0.5) {
            return;
        }
        let zones = usize::from(self.scenario.topology.zones);
        let slow = rng.index(zones);
        let bits_per_s = rng.between(200_000, 1_000_000);
        let until = (self.queue.now() + rng.between(2, 8) * SEC).min(self.scenario.duration_ns);

        for other in (0..zones).filter(|other| *other != slow) {
            self.wan.bandwidth.limit(other, slow, bits_per_s, until);
        }
    }

    /// Checks the zones' copies against a node's new catalog.
    pub(crate) fn observe_zone_copies(&mut self, catalog: &Arc<Catalog>) -> CheckerResult {
        let disks = disks(&self.nodes);
        self.zone_copies
            .checker
            .observe_catalog(self.queue.now(), catalog, &disks)
    }

    /// Checks the zones' copies after a node has written to its disk.
    pub(crate) fn check_zone_copies(&mut self) -> CheckerResult {
        if !self.zone_copies.checker.is_active() {
            return Ok(());
        }
        let disks = disks(&self.nodes);
        self.zone_copies.checker.check(self.queue.now(), &disks)
    }
}

fn disks(nodes: &Nodes) -> Vec<NodeDisk<'_>> {
    let members = nodes.members().filter_map(|node| nodes.get(node));
    let disks = members.map(|machine| NodeDisk {
        zone: machine.zone,
        boot: is_running(machine).then_some(machine.boot),
        store: &**machine.disk.engine(),
    });
    disks.collect()
}

/// Returns whether a node is up and its store is readable. After a failed write, the store fails every
/// read until the node has restarted, which must not be taken for an erased copy.
fn is_running(machine: &SimNode) -> bool {
    let any_key = MirrorPointerKey::encode(KeyspaceId::DEFAULT);
    machine.is_up() && machine.disk.engine().get(&any_key).is_ok()
}
