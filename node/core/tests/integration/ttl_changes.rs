//! Tests that changing the TTL of a plain value is not a write of that value.

use meridian_core::api::request::ReadLevel;
use meridian_core::config::{BugSwitch, InjectedBugs};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::three_zones::{SimulatedZones, ZONES};

const MINUTE_MS: u64 = 60_000;

/// Returns a cluster whose zones all have the key `session`, and whose first zone is isolated.
fn partitioned(value: &str, ttl_ms: u64, injected_bugs: InjectedBugs) -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world.script.injected_bugs = injected_bugs;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(5_000);

    world.write_with_ttl(1, "session", value, ttl_ms);
    world.run(1_000);
    world.isolated[0] = true;
    world
}

/// Ends the partition, and returns the values that every zone then reads.
fn heal(world: &mut SimulatedZones) -> Vec<bytes::Bytes> {
    world.isolated.fill(false);
    world.run(20_000);
    world.assert_equal_digests();
    world.converged_values("session");
    world.get(2, "session", ReadLevel::Linearizable).unwrap()
}

#[test]
fn extension_does_not_undo_a_concurrent_delete() {
    for (switch, values) in [(BugSwitch::default(), 0), (BugSwitch::ON, 1)] {
        let bugs = InjectedBugs {
            ttl_change_rewrites: switch,
            ..InjectedBugs::default()
        };
        let mut world = partitioned("admin", MINUTE_MS, bugs);
        world.delete(1, "session").unwrap();
        world.run(100);
        world.set_ttl(0, "session", 10 * MINUTE_MS).unwrap();

        assert_eq!(heal(&mut world).len(), values);
    }
}

#[test]
fn extension_does_not_undo_a_concurrent_overwrite() {
    let mut world = partitioned("admin", MINUTE_MS, InjectedBugs::default());
    world.write(1, "session", "guest").unwrap();
    world.run(100);
    world.set_ttl(0, "session", 10 * MINUTE_MS).unwrap();

    assert_eq!(heal(&mut world), ["guest"]);
    assert_eq!(world.siblings(0, "session")[0].expires_at_ms, None);
}

#[test]
fn extension_applies_to_a_version_that_has_expired_in_the_other_zones() {
    let mut world = partitioned("admin", 5_000, InjectedBugs::default());
    world.set_ttl(0, "session", MINUTE_MS).unwrap();
    world.run(10_000);
    assert!(!world.siblings(1, "session")[0].is_live());

    assert_eq!(heal(&mut world), ["admin"]);

    world.run(MINUTE_MS);
    assert!(heal(&mut world).is_empty());
}

#[test]
fn later_of_two_concurrent_changes_wins_without_a_sibling() {
    let mut world = partitioned("admin", MINUTE_MS, InjectedBugs::default());
    world.set_ttl(1, "session", 20 * MINUTE_MS).unwrap();
    world.run(100);
    let expires_at_ms = world.now().wall_ms + 10 * MINUTE_MS;
    world.set_ttl(0, "session", 10 * MINUTE_MS).unwrap();

    assert_eq!(heal(&mut world), ["admin"]);
    assert_eq!(
        world.siblings(0, "session")[0].expires_at_ms,
        Some(expires_at_ms)
    );
}

#[test]
fn ttl_of_an_absent_key_cannot_be_changed() {
    let mut world = partitioned("admin", 2_000, InjectedBugs::default());
    world.run(5_000);

    assert!(world.set_ttl(0, "session", MINUTE_MS).is_err());
    assert!(heal(&mut world).is_empty());
}

#[test]
fn zones_converge_after_random_writes_and_ttl_changes_in_partitions() {
    for seed in 0..40 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = partitioned("7", 4_000, InjectedBugs::default());
        for _ in 0..30 {
            let (zone, ttl_ms) = (rng.random_range(0..ZONES), rng.random_range(100..40_000));
            // A write that does not fit the key's state is rejected.
            match rng.random_range(0..10) {
                0 => drop(world.delete(zone, "session")),
                1 => world.write_with_ttl(zone, "session", "7", ttl_ms),
                2 => drop(world.increment(zone, "session")),
                3 | 4 => world.isolated[zone] ^= true,
                _ => drop(world.set_ttl(zone, "session", ttl_ms)),
            }
            world.run(rng.random_range(0..20) * 50);
        }

        println!("seed {seed}");
        heal(&mut world);
    }
}
