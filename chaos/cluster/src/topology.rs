//! The zones, nodes and addresses of a cluster of real processes, and the cluster file that
//! describes them.
//!
//! Each cluster uses its own /24 subnet inside 127.78.0.0/16. A subnet is considered free if all of
//! the cluster's addresses in it can be bound at the same time.

use std::fmt;
use std::net::TcpListener;
use std::str::FromStr;

/// The name of every test cluster.
pub(super) const CLUSTER_NAME: &str = "experiment";

const CLIENT_PORT: u16 = 7400;
const PEER_PORT: u16 = 7401;
const REDIS_PORT: u16 = 7403;
const METRICS_PORT: u16 = 7402;
/// The maximum number of zones, and of nodes per zone. The last byte of a node's IP address is
/// `10 * zone + node`.
const DIMENSION_MAX: u8 = 9;

/// The size of a cluster, written as `ZONESxNODES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterShape {
    /// The number of zones.
    pub zones: u8,
    /// The number of nodes in each zone.
    pub nodes_per_zone: u8,
}

impl FromStr for ClusterShape {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('x');
        let parsed =
            parts.and_then(|(zones, nodes)| Some((zones.parse().ok()?, nodes.parse().ok()?)));
        match parsed {
            Some((zones @ 1..=DIMENSION_MAX, nodes_per_zone @ 1..=DIMENSION_MAX)) => Ok(Self {
                zones,
                nodes_per_zone,
            }),
            Some(_) | None => Err(format!(
                "invalid cluster size {text:?}, expected ZONESxNODES such as 3x1, with each number from 1 to {DIMENSION_MAX}"
            )),
        }
    }
}

impl fmt::Display for ClusterShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.zones, self.nodes_per_zone)
    }
}

/// One node of a cluster's topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopologyNode {
    /// The name of the node.
    pub name: String,
    /// The name of the node's zone.
    pub zone: String,
    id: u8,
    host: String,
}

impl TopologyNode {
    /// Returns the address to which clients connect.
    pub fn addr(&self) -> String {
        format!("{}:{CLIENT_PORT}", self.host)
    }

    /// Returns the address to which Redis clients connect, if the cluster was started with Redis
    /// support.
    pub fn redis_addr(&self) -> String {
        format!("{}:{REDIS_PORT}", self.host)
    }

    /// Returns the address of the node's Prometheus endpoint.
    pub fn metrics_addr(&self) -> String {
        format!("{}:{METRICS_PORT}", self.host)
    }

    fn addrs(&self) -> [String; 3] {
        [CLIENT_PORT, PEER_PORT, METRICS_PORT].map(|port| format!("{}:{port}", self.host))
    }
}

/// The zones, nodes and addresses of a cluster on 127.78.`subnet`.0/24.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    shape: ClusterShape,
    subnet: u8,
}

impl Topology {
    /// Finds a topology whose addresses are all unused. The search starts at subnet `first`.
    pub fn find_free(shape: ClusterShape, first: u8) -> Option<Self> {
        let candidates = (0..=u8::MAX).map(|step| Self {
            shape,
            subnet: first.wrapping_add(step),
        });
        candidates.into_iter().find(|topology| topology.is_free())
    }

    /// Returns whether all addresses can be bound. They are bound at the same time, so that no
    /// address is counted twice.
    fn is_free(self) -> bool {
        let addrs = self.nodes().into_iter().flat_map(|node| node.addrs());
        let listeners: Result<Vec<_>, _> = addrs.map(TcpListener::bind).collect();
        listeners.is_ok()
    }

    /// Returns the names of the zones.
    pub fn zones(self) -> Vec<String> {
        (1..=self.shape.zones)
            .map(|zone| format!("zone-{zone}"))
            .collect()
    }

    /// Returns the nodes, which are named n1, n2, … and ordered by zone.
    pub fn nodes(self) -> Vec<TopologyNode> {
        let positions = (1..=self.shape.zones)
            .flat_map(|zone| (1..=self.shape.nodes_per_zone).map(move |node| (zone, node)));
        let nodes = (1..).zip(positions).map(|(id, (zone, node))| TopologyNode {
            name: format!("n{id}"),
            zone: format!("zone-{zone}"),
            id,
            host: format!("127.78.{}.{}", self.subnet, zone * 10 + node),
        });
        nodes.collect()
    }

    /// Returns the contents of the TOML cluster file, which gives each `kv-node` the cluster's
    /// zones, nodes and addresses.
    pub fn cluster_file(self) -> String {
        let mut lines = vec![format!("cluster = \"{CLUSTER_NAME}\"")];
        lines.extend(
            self.zones()
                .iter()
                .map(|zone| format!("[[zone]]\nname = \"{zone}\"")),
        );
        for node in self.nodes() {
            let [addr, peer_addr, metrics_addr] = node.addrs();
            let TopologyNode {
                name,
                zone,
                id,
                host: _,
            } = node;
            lines.push(format!(
                "[[node]]\nname = \"{name}\"\nid = {id}\nzone = \"{zone}\"\naddr = \"{addr}\"\n\
                 peer_addr = \"{peer_addr}\"\nmetrics_addr = \"{metrics_addr}\""
            ));
        }
        lines.push(String::new());
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shape_round_trips_and_invalid_text_is_rejected() {
        let shape: ClusterShape = "3x1".parse().unwrap();
        assert_eq!((shape.zones, shape.nodes_per_zone), (3, 1));
        assert_eq!(shape.to_string(), "3x1");
        for text in ["", "3", "x3", "0x1", "3x0", "10x1", "3x1x1", "-1x2"] {
            assert!(text.parse::<ClusterShape>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn names_ids_and_addresses_are_unique_and_in_the_cluster_file() {
        let topology = Topology {
            shape: "3x3".parse().unwrap(),
            subnet: 9,
        };
        let nodes = topology.nodes();
        let mut addrs: Vec<_> = nodes.iter().flat_map(TopologyNode::addrs).collect();
        addrs.sort();
        addrs.dedup();
        assert_eq!((nodes.len(), addrs.len()), (9, 27));
        let file: toml::Table = topology.cluster_file().parse().unwrap();
        assert_eq!(file["zone"].as_array().unwrap().len(), 3);
        let last = &file["node"].as_array().unwrap()[8];
        assert_eq!(last["id"].as_integer(), Some(9));
        assert_eq!(last["zone"].as_str(), Some("zone-3"));
    }

    #[test]
    fn subnet_with_an_address_in_use_is_skipped() {
        let shape = "1x2".parse().unwrap();
        let topology = Topology::find_free(shape, 200).unwrap();
        let _taken = TcpListener::bind(topology.nodes()[1].addr()).unwrap();
        assert!(!topology.is_free());
        assert_ne!(Topology::find_free(shape, topology.subnet), Some(topology));
    }
}
