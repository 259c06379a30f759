//! Tests for a zone of one node whose disk fills up, in a cluster of three zones.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::fitness::Fitness;
use meridian_core::api::request::{Answer, Query, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::NodeId;
use meridian_core::{Error, Input};

use crate::three_zones::World;

/// The zone whose disk fills up. `OTHER` is a zone with free space.
const FULL: usize = 0;
const OTHER: usize = 1;

fn is(world: &mut World, fitness: Fitness) {
    let node = NodeId(u64::try_from(FULL).unwrap() + 1);
    world.input(FULL, Input::Fitness { node, fitness });
}

/// Resolves a conflict in the full zone by replacing all siblings of `key` with `value`.
fn resolve(world: &mut World, key: &str, value: &str) -> Result<Response, Error> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let query = Query::Get { key: key.clone() };
    let engine = &*world.nodes[FULL].engine;
    let found = meridian_core::reads::serve(engine, world.keyspace(FULL), 1, &query);
    let Answer::Key(set) = found.unwrap() else {
        panic!("another answer")
    };
    let write = Write {
        keyspace: world.keyspace(FULL),
        key,
        content: Content::Value(Bytes::copy_from_slice(value.as_bytes())),
        intent: WriteIntent::Context(set.read_context()),
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: u128::MAX,
        },
        expires_at_ms: None,
    };
    world.ask(FULL, Request::Write(write)).unwrap()
}

#[test]
fn a_zone_without_room_takes_deletes_and_what_resolves_a_conflict_with_less() {
    let mut world = World::new(1);
    world.cut[FULL] = true;
    world.write(FULL, "k", "here").unwrap();
    world.write(OTHER, "k", "there").unwrap();
    world.cut[FULL] = false;
    world.run(5_000);
    assert_eq!(world.everywhere("k"), ["here", "there"]);
    is(&mut world, Fitness::Low);
    assert_eq!(world.write(FULL, "new", "v"), Err(Error::DiskFull));
    assert_eq!(
        resolve(&mut world, "k", "here and there"),
        Err(Error::DiskFull)
    );
    assert!(resolve(&mut world, "k", "here").is_ok());
    world.run(5_000);
    assert_eq!(world.everywhere("k"), ["here"]);
    assert_eq!(resolve(&mut world, "k", ""), Err(Error::DiskFull));
    assert!(world.delete(FULL, "k").is_ok());
}

#[test]
fn writes_of_other_zones_arrive_until_the_last_reserve_and_the_rest_once_there_is_room() {
    let mut world = World::new(1);
    is(&mut world, Fitness::Low);
    world.write(OTHER, "k", "1").unwrap();
    world.run(5_000);
    assert_eq!(world.everywhere("k"), ["1"]);
    is(&mut world, Fitness::Full);
    world.write(OTHER, "k", "2").unwrap();
    world.run(5_000);
    assert_eq!(world.siblings(FULL, "k")[0].content.value().unwrap(), "1");
    is(&mut world, Fitness::Fit);
    world.run(5_000);
    assert_eq!(world.everywhere("k"), ["2"]);
    world.same_digests();
}
