//! Detects network paths that carry only small packets.

use std::collections::BTreeSet;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;

pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let mut paths = BTreeSet::new();
    for node in &view.nodes {
        let peers = node.status.iter().flat_map(|status| &status.peers);
        for peer in peers.filter(|peer| peer.drops_large_packets) {
            paths.insert((node.zone.min(&peer.zone), node.zone.max(&peer.zone)));
        }
    }

    let finding = |(zone, other): (&str, &str)| {
        let place = if zone == other {
            format!("within zone {zone}")
        } else {
            format!("between zones {zone} and {other}")
        };
        Finding::bad(
            format!("The network {place} carries small packets, but drops large ones"),
            "The likely cause is a wrong MTU on a VPN or tunnel. Lower the MTU of the nodes' interfaces, or clamp the TCP MSS on the tunnel.",
        )
    };
    paths.into_iter().map(finding).collect()
}
