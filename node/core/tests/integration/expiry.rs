//! Tests for key expiry across zones.
//!
//! If most clocks are ahead and two zones follow them, the zones disagree on whether a key has
//! expired. They must converge again afterwards.

use meridian_causal::Sibling;
use meridian_core::config::{BugSwitch, PlantedBugs};

use crate::three_zones::{World, ZONES};

const HOUR_MS: u64 = 3_600_000;

/// Returns a cluster in which a key with a TTL of one hour expired in two zones after three
/// seconds, and is still live in the third.
fn disagreeing(risen: bool) -> World {
    let mut world = World::new(1);
    if risen {
        world.rise();
    }
    world.write(0, "forever", "1").unwrap();
    world.write_for(0, "k", "1", HOUR_MS);
    world.run(1_000);
    (world.ahead_ms[0], world.ahead_ms[1]) = (24 * HOUR_MS, 24 * HOUR_MS);
    world.run(3_000);
    let is_live = |node| world.siblings(node, "k")[0].is_live();
    assert_eq!([0, 1, 2].map(is_live), [false, false, true]);
    world.ahead_ms = vec![0; 3];
    world
}

#[test]
fn a_key_that_two_zones_have_expired_too_early_comes_back_from_the_third_and_ends_at_its_time() {
    let mut world = disagreeing(true);
    world.run(10_000);
    assert_eq!(world.everywhere("k"), ["1"]);
    world.same_digests();
    world.ms += HOUR_MS;
    world.run(10_000);
    assert!(world.everywhere("k").is_empty());
    assert_eq!(world.everywhere("forever"), ["1"]);
}

#[test]
fn it_comes_back_from_a_zone_that_was_cut_off_and_to_a_node_that_has_started_again() {
    let mut world = disagreeing(true);
    world.cut[2] = true;
    world.run(5_000);
    world.restart(0);
    world.run(5_000);
    world.cut[2] = false;
    world.run(15_000);
    assert_eq!(world.everywhere("k"), ["1"]);
}

#[test]
fn whose_time_has_come_meanwhile_does_not_come_back() {
    let mut world = disagreeing(true);
    world.cut[2] = true;
    world.ms += HOUR_MS;
    world.cut[2] = false;
    for _ in 0..10 {
        world.run(1_000);
        let here = world.siblings(0, "k");
        assert!(!here.iter().any(Sibling::is_live));
    }
    assert!(world.everywhere("k").is_empty());
}

const SESSIONS: usize = 1_500;

/// Returns the number of session keys for which a node has a record, whether live or not.
fn records(world: &World, node: usize) -> usize {
    let all = (0..SESSIONS).map(|number| world.siblings(node, &format!("session-{number}")));
    all.filter(|siblings| !siblings.is_empty()).count()
}

/// Returns a cluster in which all session keys have expired while a zone that may still have them
/// live is isolated.
fn expired(planted: PlantedBugs) -> World {
    let mut world = World::new(1);
    world.planted = planted;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(5_000);
    for number in 0..SESSIONS {
        world.write_for(number % ZONES, &format!("session-{number}"), "1", 5_000);
    }
    world.run(2_000);
    assert_eq!([0, 1, 2].map(|node| records(&world, node)), [SESSIONS; 3]);
    world.cut[2] = true;
    world.run(20_000);
    world
}

#[test]
fn keys_that_have_expired_leave_nothing_behind_once_every_zone_has_ended_them() {
    let mut world = expired(PlantedBugs::default());
    assert_eq!(records(&world, 0), SESSIONS, "one may have them live");
    world.cut[2] = false;
    world.run(15_000);
    assert_eq!([0, 1, 2].map(|node| records(&world, node)), [0; 3]);
}

#[test]
fn a_zone_that_forgets_them_while_another_may_have_them_live_is_found() {
    let world = expired(PlantedBugs {
        forget_expired_early: BugSwitch::ON,
        ..PlantedBugs::default()
    });
    assert!(records(&world, 0) < SESSIONS);
}

#[test]
fn nodes_of_two_releases_go_on_as_before() {
    let mut world = disagreeing(false);
    world.run(10_000);
    assert!(!world.siblings(0, "k")[0].is_live());
    assert!(world.siblings(2, "k")[0].is_live());
    world.rise();
    world.run(10_000);
    assert_eq!(world.everywhere("k"), ["1"]);
}

/// Returns a cluster in which two zones incremented a rate-limit counter. One zone set a TTL on the
/// counter while the other was isolated.
fn limited(planted: PlantedBugs) -> World {
    let mut world = World::new(1);
    world.rise();
    world.planted = planted;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(5_000);
    world.add(0, "requests").unwrap();
    world.run(1_000);
    world.cut[1] = true;
    world.add(1, "requests").unwrap();
    world.end_after(0, "requests", 3_000).unwrap();
    world.run(10_000);
    world.add(1, "requests").unwrap();
    world.cut[1] = false;
    world.run(20_000);
    world
}

#[test]
fn an_end_that_a_zone_gives_to_a_count_holds_for_what_others_have_added() {
    let world = limited(PlantedBugs::default());
    let is_live = |node| {
        world
            .siblings(node, "requests")
            .iter()
            .any(Sibling::is_live)
    };
    assert_eq!([0, 1, 2].map(is_live), [false; 3]);
}

#[test]
fn a_limit_that_nobody_ends_is_found() {
    let world = limited(PlantedBugs {
        ends_stay_here: BugSwitch::ON,
        ..PlantedBugs::default()
    });
    assert!(world.siblings(0, "requests").iter().any(Sibling::is_live));
}
