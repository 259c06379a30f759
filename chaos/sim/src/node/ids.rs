//! The ids of simulated nodes and zones, and the cluster file that lists them.

use std::collections::BTreeSet;

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::config::{ClusterSeed, NodeSeed, ZoneSeed};
use meridian_core::ids::NodeId;

use crate::scenario::Topology;

/// Returns the contents of the cluster file (the initial list of zones and nodes) for `topology`.
/// It omits the nodes in `absent`, which are not members yet.
pub fn cluster_seed(topology: Topology, absent: &BTreeSet<usize>) -> ClusterSeed {
    let zones = (1..=topology.zones).map(|zone| ZoneSeed {
        id: ZoneId(zone),
        name: format!("zone-{zone}"),
        is_witness: false,
    });
    let present = (0..topology.nodes()).filter(|node| !absent.contains(node));
    let nodes = present.map(|node| NodeSeed {
        id: node_id(node),
        name: format!("n{}", node + 1),
        zone: zone_id(topology.zone_of(node)),
        addr: format!("n{}:1", node + 1),
        peer_addr: format!("n{}:2", node + 1),
    });
    ClusterSeed {
        cluster: "simulated".to_string(),
        zones: zones.collect(),
        nodes: nodes.collect(),
    }
}

/// Returns the initial id of the node with the given index.
pub fn node_id(node: usize) -> NodeId {
    NodeId(node.saturating_as::<u64>().saturating_add(1))
}

/// The difference between successive ids of one machine. A machine gets a new id each time it
/// rejoins the cluster.
const NODE_ID_STRIDE: u64 = 1_000;

/// Returns the index of the machine that has the node id `id`.
pub fn node_index(id: NodeId) -> usize {
    (id.0.saturating_sub(1) % NODE_ID_STRIDE).saturating_as::<usize>()
}

/// Returns the next id for the machine with index `node`. `last` is the greatest id assigned so
/// far.
pub fn next_node_id(node: usize, last: NodeId) -> NodeId {
    let first = node_id(node).0;
    let ids = (first..).step_by(usize::try_from(NODE_ID_STRIDE).unwrap_or(1));
    let next = ids.into_iter().find(|id| *id > last.0);
    NodeId(next.unwrap_or(u64::MAX))
}

/// Returns the id of the zone with the given zero-based index.
pub fn zone_id(zone: usize) -> ZoneId {
    ZoneId((zone + 1).saturating_as::<u16>())
}
