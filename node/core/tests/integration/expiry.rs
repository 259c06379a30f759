//! Tests for key expiry across zones.
//!
//! If a majority of wall clocks is ahead, two zones may expire a key that is still live in the
//! third. The zones must converge again afterwards.

use meridian_causal::{Sibling, ZoneId};
use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::config::{BugSwitch, InjectedBugs};

use crate::three_zones::{SimulatedZones, ZONES};

const HOUR_MS: u64 = 3_600_000;

/// Returns a cluster in which a key with a TTL of one hour expired in two zones after three
/// seconds, and is still live in the third.
fn cluster_with_early_expiry() -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world.write(0, "forever", "1").unwrap();
    world.write_with_ttl(0, "k", "1", HOUR_MS);
    world.run(1_000);
    world.nodes[0].wall_ahead_ms = 24 * HOUR_MS;
    world.nodes[1].wall_ahead_ms = 24 * HOUR_MS;
    world.run(3_000);
    let is_live = |node| world.siblings(node, "k")[0].is_live();
    assert_eq!([0, 1, 2].map(is_live), [false, false, true]);
    world.nodes[0].wall_ahead_ms = 0;
    world.nodes[1].wall_ahead_ms = 0;
    world
}

#[test]
fn key_expired_early_in_two_zones_is_repaired_from_the_third_and_expires_on_time() {
    let mut world = cluster_with_early_expiry();
    world.run(10_000);
    assert_eq!(world.converged_values("k"), ["1"]);
    world.assert_equal_digests();
    world.now_ms += HOUR_MS;
    world.run(10_000);
    assert!(world.converged_values("k").is_empty());
    assert_eq!(world.converged_values("forever"), ["1"]);
}

#[test]
fn early_expiry_is_repaired_after_a_partition_and_a_restart() {
    let mut world = cluster_with_early_expiry();
    world.isolated[2] = true;
    world.run(5_000);
    world.restart(0);
    world.run(5_000);
    world.isolated[2] = false;
    world.run(15_000);
    assert_eq!(world.converged_values("k"), ["1"]);
}

#[test]
fn key_expired_early_is_not_revived_after_its_expiry_time() {
    let mut world = cluster_with_early_expiry();
    world.isolated[2] = true;
    world.now_ms += HOUR_MS;
    world.isolated[2] = false;
    for _ in 0..10 {
        world.run(1_000);
        let siblings = world.siblings(0, "k");
        assert!(!siblings.iter().any(Sibling::is_live));
    }
    assert!(world.converged_values("k").is_empty());
}

const SESSIONS: usize = 1_500;

/// Returns how many of the test's `session-N` keys a node has a record for, whether live or not.
fn record_count(world: &SimulatedZones, node: usize) -> usize {
    let all = (0..SESSIONS).map(|number| world.siblings(node, &format!("session-{number}")));
    all.filter(|siblings| !siblings.is_empty()).count()
}

/// Returns a cluster in which all `session-N` keys have expired, while the third zone is isolated
/// and so may still consider them live.
fn cluster_with_expired_keys(injected_bugs: InjectedBugs) -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.script.injected_bugs = injected_bugs;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(5_000);
    for number in 0..SESSIONS {
        world.write_with_ttl(number % ZONES, &format!("session-{number}"), "1", 5_000);
    }
    world.run(2_000);
    assert_eq!(
        [0, 1, 2].map(|node| record_count(&world, node)),
        [SESSIONS; 3]
    );
    world.isolated[2] = true;
    world.run(20_000);
    world
}

#[test]
fn expired_records_are_removed_once_every_zone_has_expired_them() {
    let mut world = cluster_with_expired_keys(InjectedBugs::default());
    assert_eq!(record_count(&world, 0), SESSIONS, "one may have them live");
    world.isolated[2] = false;
    world.run(15_000);
    assert_eq!([0, 1, 2].map(|node| record_count(&world, node)), [0; 3]);
}

#[test]
fn injected_bug_removes_expired_records_that_may_be_live_in_another_zone() {
    let world = cluster_with_expired_keys(InjectedBugs {
        forget_expired_early: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    assert!(record_count(&world, 0) < SESSIONS);
}

/// Returns a cluster in which two zones incremented a rate-limit counter. One zone set a TTL on the
/// counter while the other was isolated.
fn cluster_with_rate_limit(injected_bugs: InjectedBugs) -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world.script.injected_bugs = injected_bugs;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(5_000);
    world.increment(0, "requests").unwrap();
    world.run(1_000);
    world.isolated[1] = true;
    world.increment(1, "requests").unwrap();
    world.set_ttl(0, "requests", 3_000).unwrap();
    world.run(10_000);
    world.increment(1, "requests").unwrap();
    world.isolated[1] = false;
    world.run(20_000);
    world
}

#[test]
fn counter_ttl_set_in_one_zone_applies_to_increments_from_other_zones() {
    let world = cluster_with_rate_limit(InjectedBugs::default());
    let is_live = |node| {
        world
            .siblings(node, "requests")
            .iter()
            .any(Sibling::is_live)
    };
    assert_eq!([0, 1, 2].map(is_live), [false; 3]);
}

#[test]
fn injected_bug_leaves_a_rate_limit_counter_without_expiry() {
    let world = cluster_with_rate_limit(InjectedBugs {
        counter_ttl_stays_local: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    assert!(world.siblings(0, "requests").iter().any(Sibling::is_live));
}

#[test]
fn mirror_hides_a_value_that_has_expired_since_its_snapshot() {
    let policy = Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 1_000,
        ..Policy::default()
    };
    let mut world = SimulatedZones::with_policy(1, policy);
    world.write_with_ttl(0, "k", "1", 10_000);
    world.run(5_000);
    world.isolated[0] = true;
    assert_eq!(world.get(1, "k", ReadLevel::Eventual).unwrap(), ["1"]);

    world.run(5_100);

    assert!(world.get(1, "k", ReadLevel::Eventual).unwrap().is_empty());
}
