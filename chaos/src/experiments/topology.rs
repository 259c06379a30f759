//! The zones and nodes of an experiment.

use az::SaturatingAs;

/// The zones and nodes of an experiment, and the network delays between the zones.
#[derive(Clone, Debug)]
pub struct ClusterTopology {
    /// The names of the zones.
    pub zones: Vec<String>,
    /// The number of nodes in each zone. Nodes are named after their zone: `a1`, `a2`.
    pub nodes_per_zone: u16,
    /// The one-way delay from each zone to each other zone, in milliseconds.
    pub delays_ms: Vec<Vec<u64>>,
}

impl ClusterTopology {
    /// Returns the name of a node. Nodes are indexed from 0 across all zones.
    pub fn node_name(&self, node: usize) -> String {
        let per_zone = usize::from(self.nodes_per_zone.max(1));
        let zone = self.zones.get(node / per_zone).map_or("", String::as_str);
        format!("{zone}{}", node % per_zone + 1)
    }

    /// Returns the number of zones.
    pub fn zone_count(&self) -> u16 {
        self.zones.len().saturating_as::<u16>()
    }

    /// Returns the total number of nodes.
    pub fn node_count(&self) -> usize {
        self.zones.len() * usize::from(self.nodes_per_zone)
    }

    /// Returns the indexes of the nodes in `zone`. Zones and nodes are indexed from 0.
    pub fn zone_nodes(&self, zone: usize) -> std::ops::Range<usize> {
        let per_zone = usize::from(self.nodes_per_zone);
        zone * per_zone..(zone + 1) * per_zone
    }
}
