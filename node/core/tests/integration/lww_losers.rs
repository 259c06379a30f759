//! Tests for the retention of LWW losers.
//!
//! A loser is kept for the configured period, counted from the time at which it lost the conflict.

use meridian_core::api::request::KeyspaceChange;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::config::{BugSwitch, InjectedBugs};

use crate::three_zones::{SimulatedZones, ZONES};

const KEEP_MS: u64 = 20_000;

/// Enough time for every zone to receive the winning version and to scan its conflicts.
const CONVERGE_MS: u64 = 8_000;

fn enable_lww(world: &mut SimulatedZones) {
    let settings = KeyspaceSettings {
        conflicts: Some(ConflictPolicy::Newest { keep_ms: KEEP_MS }),
        ..KeyspaceSettings::default()
    };
    let response = world.request(0, KeyspaceChange::of_settings("default", settings).into());
    assert!(matches!(response, Some(Ok(_))), "{response:?}");
}

/// Creates a conflict: two zones write the same key during a partition, which heals `partition_ms`
/// after the second write.
fn create_conflict(world: &mut SimulatedZones, partition_ms: u64) {
    world.isolated[0] = true;
    world.write(0, "k", "older").unwrap();
    world.run(1_000);
    world.write(1, "k", "newer").unwrap();
    world.run(partition_ms);
    world.isolated[0] = false;
}

fn connected_cluster(injected_bugs: InjectedBugs) -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world.script.injected_bugs = injected_bugs;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(CONVERGE_MS);
    world
}

fn assert_loser_kept_then_removed(world: &mut SimulatedZones) {
    world.run(CONVERGE_MS);
    assert_eq!(world.converged_values("k"), ["newer", "older"]);
    world.run(KEEP_MS + CONVERGE_MS);
    assert_eq!(world.converged_values("k"), ["newer"]);
}

fn conflict_before_lww(injected_bugs: InjectedBugs) -> SimulatedZones {
    let mut world = connected_cluster(injected_bugs);
    create_conflict(&mut world, 1_000);
    world.run(3 * KEEP_MS);
    enable_lww(&mut world);
    world
}

fn conflict_after_long_partition(injected_bugs: InjectedBugs) -> SimulatedZones {
    let mut world = connected_cluster(injected_bugs);
    enable_lww(&mut world);
    create_conflict(&mut world, 3 * KEEP_MS);
    world
}

#[test]
fn retention_of_an_existing_loser_starts_when_lww_is_enabled() {
    assert_loser_kept_then_removed(&mut conflict_before_lww(InjectedBugs::default()));
}

#[test]
fn retention_of_a_loser_from_a_long_partition_starts_when_the_partition_heals() {
    assert_loser_kept_then_removed(&mut conflict_after_long_partition(InjectedBugs::default()));
}

#[test]
fn injected_bug_that_counts_retention_from_the_write_drops_losers_immediately() {
    let injected_bugs = InjectedBugs {
        retain_losers_by_write_time: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    for mut world in [
        conflict_before_lww(injected_bugs),
        conflict_after_long_partition(injected_bugs),
    ] {
        world.run(CONVERGE_MS);
        assert_eq!(world.converged_values("k"), ["newer"]);
    }
}
