//! Tests for the retention of LWW losers, the siblings that a last-writer-wins keyspace hides from
//! reads.
//!
//! A loser is kept for the configured period, counted from the time at which it lost the conflict.

use meridian_core::api::request::{KeyspaceConflicts, Request};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::config::{BugSwitch, PlantedBugs};

use crate::three_zones::{World, ZONES};

const KEEP_MS: u64 = 20_000;

/// Enough time for every zone to receive the winning version and to scan its conflicts.
const SOON_MS: u64 = 8_000;

fn shows_newest(world: &mut World) {
    let ask = KeyspaceConflicts {
        name: "default".to_owned(),
        conflicts: Conflicts::Newest { keep_ms: KEEP_MS },
        with: None,
    };
    let asked = world.ask(0, Request::Conflicts(Box::new(ask)));
    assert!(matches!(asked, Some(Ok(_))), "{asked:?}");
}

/// Creates a conflict: two zones write the same key during a partition, which heals `partition_ms`
/// after the second write.
fn conflict(world: &mut World, apart_ms: u64) {
    world.cut[0] = true;
    world.write(0, "k", "older").unwrap();
    world.run(1_000);
    world.write(1, "k", "newer").unwrap();
    world.run(apart_ms);
    world.cut[0] = false;
}

fn risen(planted: PlantedBugs) -> World {
    let mut world = World::new(1);
    world.rise();
    world.planted = planted;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(SOON_MS);
    world
}

fn expect_kept(world: &mut World) {
    world.run(SOON_MS);
    assert_eq!(world.everywhere("k"), ["newer", "older"]);
    world.run(KEEP_MS + SOON_MS);
    assert_eq!(world.everywhere("k"), ["newer"]);
}

fn switched(planted: PlantedBugs) -> World {
    let mut world = risen(planted);
    conflict(&mut world, 1_000);
    world.run(3 * KEEP_MS);
    shows_newest(&mut world);
    world
}

fn healed(planted: PlantedBugs) -> World {
    let mut world = risen(planted);
    shows_newest(&mut world);
    conflict(&mut world, 3 * KEEP_MS);
    world
}

#[test]
fn a_conflict_older_than_that_is_kept_from_the_switch_on() {
    expect_kept(&mut switched(PlantedBugs::default()));
}

#[test]
fn what_a_zone_wrote_that_was_cut_off_for_longer_is_kept_from_when_it_is_back() {
    expect_kept(&mut healed(PlantedBugs::default()));
}

#[test]
fn where_it_counted_from_the_write_it_would_be_gone_at_once() {
    let planted = PlantedBugs {
        losers_by_age: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    for mut world in [switched(planted), healed(planted)] {
        world.run(SOON_MS);
        assert_eq!(world.everywhere("k"), ["newer"]);
    }
}
