//! Tests that the replication lag stays the age of the oldest unreplicated write after that write
//! has been dropped from the outbox or the Raft log.

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{Request, Response, ShardRequest, ZoneLag};
use meridian_core::catalog::replication_policy::OnLagExceeded;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::ShardId;
use meridian_storage::MemoryEngine;

use crate::three_zones::{SimulatedZones, ZONES};

const MAX_LAG_MS: u64 = 15_000;

/// The interval between two writes.
const STEP_MS: u64 = 250;

/// Returns a cluster whose outboxes and Raft logs hold only a few writes.
fn small_cluster(per_zone: usize, policy: Policy) -> SimulatedZones {
    let mut world = SimulatedZones::with_zone_size(per_zone, 1, policy);
    (
        world.script.bounds.outbox_bytes_max,
        world.script.bounds.watch_bytes,
    ) = (4_000, 2_000);
    world.script.bounds.log_entries_max = 8;
    (0..ZONES * per_zone).for_each(|node| world.restart(node));
    world.run(10_000);
    world
}

fn bounded() -> Policy {
    Policy {
        max_lag_ms: Some(MAX_LAG_MS),
        on_breach: OnLagExceeded::Reject,
        ..Policy::default()
    }
}

fn write(world: &mut SimulatedZones, node: usize) -> Result<(), Error> {
    let key = format!("k{}", world.now_ms);
    world.write(node, &key, &"v".repeat(500)).map(drop)
}

fn write_for(world: &mut SimulatedZones, node: usize, ms: u64) {
    for _ in 0..ms / STEP_MS {
        write(world, node).unwrap();
        world.run(STEP_MS);
    }
}

fn lags(world: &mut SimulatedZones, node: usize) -> Vec<ZoneLag> {
    let (keyspace, shard) = (world.keyspace(node), ShardId(0));
    match world.request(node, Request::Shard(ShardRequest::Lag { keyspace, shard })) {
        Some(Ok(Response::Lag(lags))) => lags,
        other => panic!("no lag: {other:?}"),
    }
}

fn lag(world: &mut SimulatedZones, node: usize, zone: u16) -> ZoneLag {
    let mut lags = lags(world, node).into_iter();
    lags.find(|lag| lag.to == ZoneId(zone)).unwrap()
}

#[track_caller]
fn assert_behind_since(world: &mut SimulatedZones, node: usize, zone: u16, since_ms: u64) {
    let found = lag(world, node, zone);
    assert_eq!(
        (found.lag_ms, found.is_reported()),
        (world.now_ms - since_ms, true)
    );
}

#[test]
fn lag_of_each_zone_keeps_growing_after_an_overflow_and_a_restart() {
    let mut world = small_cluster(1, Policy::default());
    world.connect();
    write_for(&mut world, 0, 1_000);
    world.run(20_000);

    let since = [2, 1].map(|node| {
        world.isolated[node] = true;
        let since_ms = world.now_ms;
        write_for(&mut world, 0, 25_000);
        since_ms
    });
    assert!(
        lag(&mut world, 0, 3).bytes < 10_000,
        "the outbox has overflowed"
    );

    for _ in 0..2 {
        assert_behind_since(&mut world, 0, 3, since[0]);
        assert_behind_since(&mut world, 0, 2, since[1]);
        world.restart(0);
        world.run(10_000);
        write_for(&mut world, 0, 5_000);
    }
}

#[test]
fn lag_returns_to_normal_after_anti_entropy_while_writes_continue() {
    let mut world = small_cluster(1, Policy::default());
    world.connect();
    world.isolated[2] = true;
    write_for(&mut world, 0, 10_000);

    world.isolated[2] = false;
    write_for(&mut world, 0, 10_000);
    assert_eq!(lag(&mut world, 0, 3).lag_ms, 0);

    world.isolated[2] = true;
    let since_ms = world.now_ms;
    write_for(&mut world, 0, 10_000);
    assert_behind_since(&mut world, 0, 3, since_ms);
}

#[test]
fn max_lag_is_enforced_after_an_overflow_and_a_leader_change() {
    let mut world = small_cluster(3, bounded());
    world.connect();
    write_for(&mut world, 0, 1_000);
    world.isolated[6..].fill(true);
    let since_ms = world.now_ms;
    write_for(&mut world, 0, MAX_LAG_MS);

    // Each node of the zone is absent once, so the leader changes at least once.
    for absent in 0..3 {
        world.isolated[absent] = true;
        world.run(5_000);
        let node = (absent + 1) % 3;
        assert_behind_since(&mut world, node, 3, since_ms);
        assert!(matches!(
            write(&mut world, node),
            Err(Error::RateLimited { .. })
        ));
        world.isolated[absent] = false;
        world.run(3_000);
    }

    world.isolated[6..].fill(false);
    world.run(15_000);
    write(&mut world, 0).unwrap();
}

#[test]
fn zone_that_lost_its_disk_is_behind_by_the_age_of_the_first_write() {
    let policy = Policy {
        zones: vec![ZoneId(1), ZoneId(3)],
        ..Policy::default()
    };
    let mut world = small_cluster(1, policy);
    world.connect();
    let since_ms = world.now_ms;
    write_for(&mut world, 0, 10_000);

    world.script.stalled_sender = Some(0);
    world.replace_disk(2, MemoryEngine::new());
    world.run(15_000);

    assert_eq!(lag(&mut world, 0, 3).lag_ms, world.now_ms - since_ms);
}

#[test]
fn lag_of_a_sync_zone_keeps_growing_after_the_log_is_compacted() {
    let policy = Policy {
        mode: Mode::Sync,
        home: Some(ZoneId(1)),
        ..Policy::default()
    };
    let mut world = small_cluster(1, policy);
    world.run(20_000);
    write_for(&mut world, 0, 1_000);

    world.isolated[2] = true;
    let since_ms = world.now_ms;
    write_for(&mut world, 0, 20_000);

    assert_behind_since(&mut world, 0, 3, since_ms);
}
