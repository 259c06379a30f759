//! Tests for a zone that catches up after a network partition.
//!
//! The zone must receive the complete backlog. Each turn may merge only a small part of it, so that
//! concurrent client requests are not delayed for long.

use meridian_core::limits::MERGE_TURN_BYTES;

use crate::three_zones::World;

/// The number of writes that the isolated zone misses. They fill several chunks and exceed the
/// sender's in-memory effect cache.
const WRITES: usize = 4_000;

/// An upper bound on the bytes that a turn writes per byte of an effect. It covers the log, the
/// key's record, the outbox, the op id and the indexes.
const WRITTEN_PER_BYTE: usize = 8;

/// Returns a cluster in which zone 3 was isolated while the other zones wrote, and has just been
/// reconnected.
fn healed() -> World {
    let mut world = World::new(1);
    world.cut[2] = true;
    let value = "v".repeat(600);
    for n in 0..WRITES {
        world.write(n % 2, &format!("key{n}"), &value).unwrap();
    }
    world.run(2_000);
    world.cut[2] = false;
    world.turn_bytes = 0;
    world
}

#[test]
fn everything_arrives_in_turns_that_take_in_little() {
    let mut world = healed();
    world.run(60_000);
    world.same_digests();
    assert_eq!(world.siblings(2, &format!("key{}", WRITES - 1)).len(), 1);
    let most = world.turn_bytes;
    assert!(
        most <= MERGE_TURN_BYTES * WRITTEN_PER_BYTE,
        "{most} bytes in a turn"
    );
}

#[test]
fn writes_of_the_zone_that_catches_up_are_done_and_reach_the_others() {
    let mut world = healed();
    for n in 0..20 {
        world.run(50);
        world.write(2, &format!("own{n}"), "meanwhile").unwrap();
    }
    world.run(60_000);
    world.same_digests();
    for n in 0..20 {
        assert_eq!(world.everywhere(&format!("own{n}")), ["meanwhile"]);
    }
}

/// A zone of one node applies a proposal in the turn that proposes it (see the `single_replica`
/// tests), so there is no work to defer to a later turn.
#[test]
fn a_write_and_what_came_with_it_from_another_zone_are_one_turn() {
    let mut world = World::new(1);
    let turns = world.meet((0, "theirs"), (2, "own"));
    assert_eq!(turns.first(), Some(&(true, true)), "{turns:?}");
    world.run(10_000);
    world.same_digests();
}
