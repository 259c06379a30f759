//! Finds a /24 subnet of 127.77.0.0/16 in which all addresses of a demo cluster are free, by trying
//! to bind them.

use std::net::TcpListener;

use super::topology::DemoTopology;
use crate::exit::Failure;

/// Returns a topology whose addresses are all free.
pub(super) fn find_free_topology(nodes_per_zone: u8) -> Result<DemoTopology, Failure> {
    let first: u8 = rand::random();
    let topologies = (0..=u8::MAX).map(|step| DemoTopology {
        subnet: first.wrapping_add(step),
        nodes_per_zone,
    });
    let mut free = topologies.filter(|topology| is_free(*topology));
    free.next().ok_or_else(|| {
        Failure::other(
            "cannot start the demo cluster: its ports are in use or unavailable on every loopback \
            subnet that was tried (127.77.0.0/16)",
        )
    })
}

/// Returns whether all addresses of the topology can be bound. They are bound at the same time, so
/// that no address is counted twice.
fn is_free(topology: DemoTopology) -> bool {
    let mut listeners = Vec::new();
    for addr in topology
        .nodes()
        .iter()
        .flat_map(super::topology::DemoNode::addrs)
    {
        match TcpListener::bind(addr) {
            Ok(listener) => listeners.push(listener),
            Err(_taken) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnet_with_one_address_in_use_is_not_free() {
        let topology = find_free_topology(1).unwrap();
        let taken = topology.nodes()[1].addr();
        let _listener = TcpListener::bind(taken).unwrap();
        assert!(!is_free(topology));
    }
}
