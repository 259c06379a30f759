//! Tests for a zone of one node whose disk fills up, in a cluster of three zones.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{Query, ReadResult, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Sharding;
use meridian_core::ids::NodeId;
use meridian_core::{Error, Input};

use crate::three_zones::SimulatedZones;

/// The zone whose disk fills up. `OTHER` is a zone with free space.
const FULL: usize = 0;
const OTHER: usize = 1;

fn set_condition(world: &mut SimulatedZones, condition: NodeCondition) {
    let node = NodeId(u64::try_from(FULL).unwrap() + 1);
    world.input(FULL, Input::NodeCondition { node, condition });
}

/// Resolves a conflict in the zone whose disk fills up, by replacing all siblings of `key` with
/// `value`.
fn resolve(world: &mut SimulatedZones, key: &str, value: &str) -> Result<Response, Error> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let query = Query::Get { key: key.clone() };
    let engine = &*world.nodes[FULL].engine;
    let found =
        meridian_core::reads::serve(engine, world.keyspace(FULL), Sharding::by_key(1), &query);
    let ReadResult::Key(set) = found.unwrap() else {
        panic!("another answer")
    };
    let write = Write {
        keyspace: world.keyspace(FULL),
        key,
        content: Content::Value(Bytes::copy_from_slice(value.as_bytes())),
        intent: WriteIntent::Context(set.read_context()),
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: u128::MAX - u128::from(world.requests),
        },
        expires_at_ms: None,
    };
    world.request(FULL, Request::from(write)).unwrap()
}

#[test]
fn zone_low_on_space_accepts_only_deletes_and_conflict_resolutions_that_shrink_a_key() {
    let mut world = SimulatedZones::new(1);
    world.isolated[FULL] = true;
    world.write(FULL, "k", "here").unwrap();
    world.write(OTHER, "k", "there").unwrap();
    world.isolated[FULL] = false;
    world.run(5_000);
    assert_eq!(world.converged_values("k"), ["here", "there"]);
    set_condition(&mut world, NodeCondition::DiskLow);
    assert_eq!(world.write(FULL, "new", "v"), Err(Error::DiskFull));
    assert_eq!(
        resolve(&mut world, "k", "here and there"),
        Err(Error::DiskFull)
    );
    assert!(resolve(&mut world, "k", "here").is_ok());
    world.run(5_000);
    assert_eq!(world.converged_values("k"), ["here"]);
    assert_eq!(resolve(&mut world, "k", ""), Err(Error::DiskFull));
    assert!(world.delete(FULL, "k").is_ok());
}

#[test]
fn replication_pauses_only_when_the_disk_is_full_and_resumes_once_space_is_free() {
    let mut world = SimulatedZones::new(1);
    set_condition(&mut world, NodeCondition::DiskLow);
    world.write(OTHER, "k", "1").unwrap();
    world.run(5_000);
    assert_eq!(world.converged_values("k"), ["1"]);
    set_condition(&mut world, NodeCondition::DiskFull);
    world.write(OTHER, "k", "2").unwrap();
    world.run(5_000);
    assert_eq!(world.siblings(FULL, "k")[0].content.value().unwrap(), "1");
    set_condition(&mut world, NodeCondition::Healthy);
    world.run(5_000);
    assert_eq!(world.converged_values("k"), ["2"]);
    world.assert_equal_digests();
}
