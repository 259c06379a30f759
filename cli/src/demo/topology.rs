//! The topology of a demo cluster: its zones, nodes, addresses and cluster file. This module
//! performs no I/O.

use serde::{Deserialize, Serialize};

/// The zones of a demo cluster.
pub(super) const ZONES: [&str; 3] = ["us-east", "eu-west", "ap-south"];

/// The simulated one-way latency between each pair of zones, in milliseconds.
pub(super) const DELAYS_MS: [(&str, &str, u64); 3] = [
    ("us-east", "eu-west", 30),
    ("eu-west", "ap-south", 50),
    ("us-east", "ap-south", 70),
];

const CLIENT_PORT: u16 = 7400;
const PEER_PORT: u16 = 7401;
const METRICS_PORT: u16 = 7402;
const REDIS_PORT: u16 = 7403;

/// The name, zone and addresses of one demo node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DemoNode {
    pub(crate) name: String,
    pub(crate) zone: &'static str,
    id: usize,
    host: String,
}

impl DemoNode {
    pub(crate) fn addr(&self) -> String {
        format!("{}:{CLIENT_PORT}", self.host)
    }

    /// Returns the address at which the node serves Redis clients.
    pub(crate) fn redis_addr(&self) -> String {
        format!("{}:{REDIS_PORT}", self.host)
    }

    /// Returns all addresses on which the node listens.
    pub(super) fn addrs(&self) -> [String; 4] {
        [CLIENT_PORT, PEER_PORT, METRICS_PORT, REDIS_PORT]
            .map(|port| format!("{}:{port}", self.host))
    }
}

/// The topology of a demo cluster whose nodes listen on 127.77.`subnet`.0/24.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DemoTopology {
    pub(crate) subnet: u8,
    pub(crate) nodes_per_zone: u8,
}

impl DemoTopology {
    /// Returns the nodes n1, n2, …, numbered zone by zone.
    pub(crate) fn nodes(self) -> Vec<DemoNode> {
        let mut nodes = Vec::new();
        for (zone_number, zone) in (1..).zip(ZONES) {
            for number in 1..=self.nodes_per_zone {
                let id = nodes.len() + 1;
                let host = zone_number * 10 + number;
                nodes.push(DemoNode {
                    name: format!("n{id}"),
                    zone,
                    id,
                    host: format!("127.77.{}.{host}", self.subnet),
                });
            }
        }
        nodes
    }

    /// Returns the contents of `cluster.toml`, the configuration file that lists the demo cluster's
    /// zones and nodes.
    pub(super) fn cluster_file(self) -> String {
        let zones = ZONES
            .iter()
            .map(|zone| format!("[[zone]]\nname = \"{zone}\"\n"));
        let nodes = self.nodes().into_iter().map(|node| {
            let [addr, peer_addr, metrics_addr, _] = node.addrs();
            let (name, id, zone) = (&node.name, node.id, node.zone);
            format!(
                "[[node]]\nname = \"{name}\"\nid = {id}\nzone = \"{zone}\"\naddr = \"{addr}\"\n\
                 peer_addr = \"{peer_addr}\"\nmetrics_addr = \"{metrics_addr}\"\n"
            )
        });
        let header = std::iter::once("cluster = \"demo\"\n".to_owned());
        header
            .chain(zones)
            .chain(nodes)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Returns the client addresses for `KV_ENDPOINTS`, ordered so that the list starts with one
    /// node from each zone.
    pub(crate) fn endpoints(self) -> Vec<String> {
        let mut nodes = self.nodes();
        let per_zone = usize::from(self.nodes_per_zone).max(1);
        nodes.sort_by_key(|node| (node.id - 1) % per_zone);
        nodes.iter().map(DemoNode::addr).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_ids_and_addresses_are_unique() {
        let nodes = DemoTopology {
            subnet: 9,
            nodes_per_zone: 3,
        }
        .nodes();
        assert_eq!(nodes.len(), 9);
        let mut addrs: Vec<_> = nodes.iter().flat_map(DemoNode::addrs).collect();
        addrs.sort();
        addrs.dedup();
        assert_eq!(addrs.len(), 36);
        assert_eq!(nodes[3].name, "n4");
        assert_eq!(nodes[3].zone, "eu-west");
        assert_eq!(nodes[3].addr(), "127.77.9.21:7400");
    }

    #[test]
    fn cluster_file_is_valid_toml_and_lists_every_node() {
        let topology = DemoTopology {
            subnet: 1,
            nodes_per_zone: 2,
        };
        let file: toml::Table = topology.cluster_file().parse().unwrap();
        assert_eq!(file["cluster"].as_str(), Some("demo"));
        assert_eq!(file["zone"].as_array().unwrap().len(), 3);
        let nodes = file["node"].as_array().unwrap();
        assert_eq!(nodes.len(), 6);
        assert_eq!(nodes[5]["id"].as_integer(), Some(6));
        assert_eq!(nodes[5]["zone"].as_str(), Some("ap-south"));
    }

    #[test]
    fn first_endpoints_are_in_different_zones() {
        let topology = DemoTopology {
            subnet: 1,
            nodes_per_zone: 2,
        };
        let endpoints = topology.endpoints();
        assert_eq!(
            endpoints[..3],
            ["127.77.1.11:7400", "127.77.1.21:7400", "127.77.1.31:7400"]
        );
    }
}
