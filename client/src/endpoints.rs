//! Parses endpoints, and overrides the advertised addresses of nodes that are behind NAT or
//! published ports.
//!
//! An endpoint is `HOST:PORT` or `NODE=HOST:PORT`. With the second form, the client always uses
//! that address for the named node.

use std::collections::BTreeMap;

use meridian_proto::admin::v1::TopologyResponse;

use crate::error::Error;
use crate::place::Place;

/// The endpoints that a client was configured with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Endpoints {
    places: Vec<Place>,
    by_node: BTreeMap<String, String>,
}

impl Endpoints {
    pub(crate) fn new(given: &[String]) -> Result<Self, Error> {
        let mut endpoints = Self::default();
        for endpoint in given {
            let (node, addr) = match endpoint.split_once('=') {
                Some((node, addr)) => (Some(node), addr),
                None => (None, endpoint.as_str()),
            };
            check(addr)?;
            if let Some(node) = node {
                endpoints.places.push(Place::of(node, addr));
                endpoints.by_node.insert(node.to_owned(), addr.to_owned());
            } else {
                endpoints.places.push(Place::anybody_at(addr));
            }
        }
        Ok(endpoints)
    }

    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    /// Replaces the advertised addresses in `topology` with the `NODE=HOST:PORT` overrides.
    pub(crate) fn seen_from_here(&self, mut topology: TopologyResponse) -> TopologyResponse {
        for node in &mut topology.nodes {
            if let Some(addr) = self.by_node.get(&node.name) {
                node.addr.clone_from(addr);
            }
        }
        topology
    }
}

/// Checks that `addr` has the form `HOST:PORT`. Without this check, a missing port would default to
/// 80, and a URL scheme would be parsed as a host name.
fn check(addr: &str) -> Result<(), Error> {
    let parts = addr.rsplit_once(':');
    let is_good = parts.is_some_and(|(host, port)| {
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        let is_name = !host.is_empty() && !host.contains([':', '/']);
        (is_bracketed || is_name) && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_good {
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
    fn a_node_that_is_named_is_asked_where_it_is_said_to_be_and_others_where_the_cluster_says() {
        let given = ["n1=127.0.0.1:7411", "[::1]:7400"].map(str::to_owned);
        let endpoints = Endpoints::new(&given).unwrap();
        let (named, other) = (Place::of("n1", "127.0.0.1:7411"), "[::1]:7400");
        assert_eq!(endpoints.places(), [named, Place::anybody_at(other)]);
        let nodes = ["n1", "n2"].map(|name| Node {
            name: name.to_owned(),
            addr: format!("{name}:7400"),
            ..Node::default()
        });
        let topology = endpoints.seen_from_here(TopologyResponse {
            nodes: nodes.to_vec(),
            ..TopologyResponse::default()
        });
        let addrs = topology.nodes.iter().map(|node| node.addr.as_str());
        assert_eq!(addrs.collect::<Vec<_>>(), ["127.0.0.1:7411", "n2:7400"]);
    }

    #[test]
    fn what_is_no_address_is_refused_with_the_form_of_one() {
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
