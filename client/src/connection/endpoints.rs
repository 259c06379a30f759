//! Parses endpoints, and overrides the advertised addresses of nodes that are behind NAT or
//! published ports.
//!
//! An endpoint is `HOST:PORT` or `NODE=HOST:PORT`. With the second form, the client always uses
//! that address for the named node.

use std::collections::BTreeMap;

use meridian_proto::admin::v1::TopologyResponse;

use crate::connection::node_address::NodeAddress;
use crate::values::error::Error;

/// The endpoints that a client was configured with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Endpoints {
    addresses: Vec<NodeAddress>,
    overrides: BTreeMap<String, String>,
}

impl Endpoints {
    pub(crate) fn new(given: &[String]) -> Result<Self, Error> {
        let mut endpoints = Self::default();
        for endpoint in given {
            let (node, addr) = match endpoint.split_once('=') {
                Some((node, addr)) => (Some(node), addr),
                None => (None, endpoint.as_str()),
            };
            check_addr(addr)?;
            if let Some(node) = node {
                endpoints.addresses.push(NodeAddress::named(node, addr));
                endpoints.overrides.insert(node.to_owned(), addr.to_owned());
            } else {
                endpoints.addresses.push(NodeAddress::unnamed(addr));
            }
        }
        Ok(endpoints)
    }

    pub(crate) fn addresses(&self) -> &[NodeAddress] {
        &self.addresses
    }

    /// Replaces the advertised addresses in `topology` with the `NODE=HOST:PORT` overrides.
    pub(crate) fn apply_overrides(&self, mut topology: TopologyResponse) -> TopologyResponse {
        for node in &mut topology.nodes {
            if let Some(addr) = self.overrides.get(&node.name) {
                node.addr.clone_from(addr);
            }
        }
        topology
    }
}

/// Checks that `addr` has the form `HOST:PORT`. Without this check, a missing port would default to
/// 80, and a URL scheme would be parsed as a host name.
fn check_addr(addr: &str) -> Result<(), Error> {
    let parts = addr.rsplit_once(':');
    let is_valid = parts.is_some_and(|(host, port)| {
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        let is_name = !host.is_empty() && !host.contains([':', '/']);
        (is_bracketed || is_name) && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_valid {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "invalid endpoint {addr:?}: expected HOST:PORT, for example localhost:7400 or [::1]:7400"
    )))
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::v1::Node;

    use super::*;

    #[test]
    fn named_endpoint_overrides_only_that_nodes_advertised_address() {
        let given = ["n1=127.0.0.1:7411", "[::1]:7400"].map(str::to_owned);
        let endpoints = Endpoints::new(&given).unwrap();
        let (named, other) = (NodeAddress::named("n1", "127.0.0.1:7411"), "[::1]:7400");
        assert_eq!(endpoints.addresses(), [named, NodeAddress::unnamed(other)]);
        let nodes = ["n1", "n2"].map(|name| Node {
            name: name.to_owned(),
            addr: format!("{name}:7400"),
            ..Node::default()
        });
        let topology = endpoints.apply_overrides(TopologyResponse {
            nodes: nodes.to_vec(),
            ..TopologyResponse::default()
        });
        let addrs = topology.nodes.iter().map(|node| node.addr.as_str());
        assert_eq!(addrs.collect::<Vec<_>>(), ["127.0.0.1:7411", "n2:7400"]);
    }

    #[test]
    fn malformed_endpoint_is_rejected_with_the_expected_format() {
        for addr in [
            "localhost",
            "http://a:7400",
            "::1:7400",
            "a:",
            "a:0",
            ":7400",
            "n1=a",
        ] {
            let error = Endpoints::new(&[addr.to_owned()]).unwrap_err();
            assert!(error.message().contains("HOST:PORT"), "{addr}");
        }
    }
}
