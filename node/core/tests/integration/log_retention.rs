//! Tests that the Raft log, which is kept in memory, stays within its byte limit when it consists of
//! few and large entries.

use meridian_core::api::request::{LocalRequest, Request, Response};
use meridian_core::catalog::Policy;
use meridian_core::config::ConfigurableLimits;

use crate::three_zones::SimulatedZones;

const VALUE_BYTES: usize = 1 << 20;

fn write_large_values(world: &mut SimulatedZones, count: usize) {
    let value = "v".repeat(VALUE_BYTES);
    for _ in 0..count {
        world.write(0, "large", &value).unwrap();
    }
    world.run(1_000);
}

fn largest_log_bytes(world: &mut SimulatedZones, node: usize) -> u64 {
    let Some(Ok(Response::Groups(groups))) =
        world.request(node, Request::Local(LocalRequest::Groups))
    else {
        panic!("node {node} did not report its groups");
    };
    groups.iter().map(|group| group.log_bytes).max().unwrap()
}

#[test]
fn log_of_large_values_is_bounded_and_a_lagging_follower_still_catches_up() {
    let limit = ConfigurableLimits::default().log_bytes_max;
    let mut world = SimulatedZones::with_zone_size(3, 1, Policy::default());
    world.isolated[3..].fill(true);
    write_large_values(&mut world, 12);
    for node in 0..3 {
        assert!(largest_log_bytes(&mut world, node) <= limit, "node {node}");
    }
    world.isolated[2] = true;
    world.run(5_000);
    write_large_values(&mut world, 70);
    let sizes = [0, 1].map(|node| largest_log_bytes(&mut world, node));
    assert!(sizes.iter().sum::<u64>() <= 9 * limit, "{sizes:?}");
    world.write(0, "last", "1").unwrap();
    world.isolated[2] = false;
    world.run(10_000);
    assert_eq!(world.siblings(2, "last").len(), 1);
}
