//! Finds a /24 subnet of 127.77.0.0/16 in which all addresses of a demo cluster are free, by trying
//! to bind them.

use std::net::TcpListener;

use super::plan::Plan;
use crate::exit::Failure;

/// Returns a topology whose addresses are all free.
pub(super) fn free_plan(nodes_per_zone: u8) -> Result<Plan, Failure> {
    let first: u8 = rand::random();
    let plans = (0..=u8::MAX).map(|step| Plan {
        subnet: first.wrapping_add(step),
        nodes_per_zone,
    });
    let mut free = plans.filter(|plan| is_free(*plan));
    free.next().ok_or_else(|| {
        Failure::other(
            "cannot start the demo cluster: its ports are in use or unavailable on every loopback \
            subnet that was tried (127.77.0.0/16)",
        )
    })
}

/// Returns whether all addresses of the topology can be bound. They are bound at the same time, so
/// that no address is counted twice.
fn is_free(plan: Plan) -> bool {
    let mut held = Vec::new();
    for addr in plan.nodes().iter().flat_map(super::plan::Node::addrs) {
        match TcpListener::bind(addr) {
            Ok(listener) => held.push(listener),
            Err(_taken) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_with_one_address_taken_is_not_free() {
        let plan = free_plan(1).unwrap();
        let taken = plan.nodes()[1].addr();
        let _listener = TcpListener::bind(taken).unwrap();
        assert!(!is_free(plan));
    }
}
