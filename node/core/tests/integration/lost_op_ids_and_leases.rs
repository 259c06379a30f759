//! Tests for a zone of one node that has lost its record of op ids and leases, because it lost its
//! disk or restarted from an old copy of its store.
//!
//! Clients may still retry those operations or hold those leases. The cores use in-memory engines
//! and simulated time.

use bytes::Bytes;
use meridian_causal::{Content, CounterState, OpId, ZoneId};
use meridian_core::Error;
use meridian_core::api::lease::{LeaseAcquire, LeaseRef};
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, KeyspaceCreate, ReadLevel, Request, Response, ShardRequest, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Mode, Policy, PolicyChange};
use meridian_core::ids::KeyspaceId;
use meridian_core::limits::LEASE_TTL_MS_MAX;
use meridian_storage::MemoryEngine;

use crate::three_zones::{SimulatedZones, TICK_MS};

/// The zone that loses its disk. `OTHER` is a zone that keeps its disk.
const LOST: usize = 0;
const OTHER: usize = 1;

type RequestResult = Result<Response, Error>;

fn connected_cluster(policy: Policy) -> SimulatedZones {
    let mut world = SimulatedZones::with_policy(1, policy);
    world.connect();
    world
}

fn build_write(world: &SimulatedZones, key: &'static str, content: Content, id: u128) -> Write {
    Write {
        keyspace: world.keyspace(LOST),
        key: Bytes::from_static(key.as_bytes()),
        content,
        intent: WriteIntent::Blind,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id,
        },
        expires_at_ms: None,
    }
}

fn build_increment(world: &SimulatedZones, id: u128) -> Write {
    build_write(world, "count", Content::Add(1), id)
}

fn send_write(world: &mut SimulatedZones, write: &Write) -> RequestResult {
    let response = world.request(LOST, Request::from(write.clone()));
    response.unwrap_or(Err(Error::NoQuorum))
}

/// Sends `write` until the zone returns a final result, retrying while the zone is unavailable.
fn send_with_retries(world: &mut SimulatedZones, write: &Write) -> RequestResult {
    for _ in 0..1_000 {
        match send_write(world, write) {
            Err(
                Error::DiskLost
                | Error::NotAdmitted
                | Error::NoQuorum
                | Error::Quarantined
                | Error::NotLeader { .. },
            ) => world.run(TICK_MS),
            result => return result,
        }
    }
    panic!("never judged");
}

fn is_repeated(outcome: &RequestResult) -> bool {
    matches!(outcome, Ok(Response::Written(receipt)) if receipt.repeated)
}

fn acquire_request(
    world: &SimulatedZones,
    keyspace: KeyspaceId,
    owner: u128,
    wait: bool,
) -> Request {
    Request::Shard(ShardRequest::LeaseAcquire(LeaseAcquire {
        keyspace,
        name: Bytes::from_static(b"job"),
        ttl_ms: 60_000,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: owner,
        },
        wait,
    }))
}

fn lock(world: &mut SimulatedZones, owner: u128) -> Result<LeaseRef, Error> {
    let request = acquire_request(world, world.keyspace(LOST), owner, false);
    let response = world.request_within(LOST, request, 2_000)?;
    let Response::LeaseHeld(holding) = response else {
        panic!("another answer: {response:?}")
    };
    Ok(holding.lease)
}

/// Asserts that an acquisition was rejected because leases were lost, and returns the time until
/// which a client may still hold the lease.
fn expect_grace_period(rejected: Result<LeaseRef, Error>) -> u64 {
    match rejected {
        Err(error @ Error::LeasesForgotten { until_ms, .. }) => {
            assert_eq!(error.reason(), "LEASE_HELD", "what older clients know");
            until_ms
        }
        other => panic!("not refused: {other:?}"),
    }
}

fn free_leases(world: &mut SimulatedZones, zone: Option<ZoneId>) -> RequestResult {
    let request = Request::from(KeyspaceAlter {
        name: "default".to_owned(),
        request: AlterAction::FreeLeases { zone },
        local_zone: ZoneId(2),
    });
    world.request_within(OTHER, request, 2_000)
}

/// Runs until the zone has rebuilt its data from the other zones.
fn run_until_rebuilt(world: &mut SimulatedZones) {
    for _ in 0..1_000 {
        world.run(TICK_MS);
        if world.get(LOST, "count", ReadLevel::Linearizable).is_ok() {
            return;
        }
    }
    panic!("it never has everything back");
}

fn counter_value(world: &SimulatedZones, node: usize) -> i64 {
    CounterState::from_siblings(&world.siblings(node, "count")).number()
}

#[test]
fn increment_from_before_a_disk_loss_is_not_applied_twice() {
    let mut world = connected_cluster(Policy::default());
    let before = build_increment(&world, 1_001);
    assert!(send_write(&mut world, &before).is_ok());
    world.run(2_000);
    world.replace_disk(LOST, MemoryEngine::new());
    let result = send_with_retries(&mut world, &before);
    assert!(
        is_repeated(&result)
            || result
                == Err(Error::OutcomeUnknown {
                    op_id: before.op_id
                }),
        "{result:?}"
    );
    let after = build_increment(&world, 1_002);
    assert!(
        send_with_retries(&mut world, &after).is_ok(),
        "new ones are taken"
    );
    run_until_rebuilt(&mut world);
    assert!(
        is_repeated(&send_write(&mut world, &before)),
        "others have told what became of it"
    );
    world.run(5_000);
    for node in 0..3 {
        assert_eq!(counter_value(&world, node), 2, "zone {node}");
    }
}

#[test]
fn retried_put_from_before_a_disk_loss_does_not_reappear_as_a_sibling() {
    let mut world = connected_cluster(Policy::default());
    let first = build_write(
        &world,
        "k",
        Content::Value(Bytes::from_static(b"first")),
        1_001,
    );
    assert!(send_write(&mut world, &first).is_ok());
    world.run(1_000);
    world.write(LOST, "k", "second").unwrap();
    world.run(2_000);
    // Replication from the other zones resumes later, so no data has been recovered when the retry
    // arrives.
    world.replace_disk(LOST, MemoryEngine::new());
    drop(send_with_retries(&mut world, &first));
    world.run(20_000);
    assert_eq!(world.converged_values("k"), ["second"]);
}

#[test]
fn increment_missing_from_an_old_store_copy_is_not_applied_twice() {
    let mut world = connected_cluster(Policy::default());
    world.write(LOST, "k", "old").unwrap();
    world.run(1_000);
    let copy = world.nodes[LOST].engine.durable_copy();
    let after_copy = build_increment(&world, 1_001);
    assert!(send_write(&mut world, &after_copy).is_ok());
    world.run(2_000);
    world.replace_disk(LOST, copy);
    let result = send_with_retries(&mut world, &after_copy);
    assert!(
        is_repeated(&result)
            || result
                == Err(Error::OutcomeUnknown {
                    op_id: after_copy.op_id
                }),
        "{result:?}"
    );
    world.run(20_000);
    for node in 0..3 {
        assert_eq!(counter_value(&world, node), 1, "zone {node}");
    }
    assert!(is_repeated(&send_write(&mut world, &after_copy)));
}

#[test]
fn lock_that_may_still_be_held_is_not_granted_during_the_grace_period() {
    let mut world = connected_cluster(Policy::default());
    lock(&mut world, 1).unwrap();
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_rebuilt(&mut world);
    let until_ms = expect_grace_period(lock(&mut world, 2));
    let remaining_ms = until_ms - world.now().wall_ms;
    assert!(
        (LEASE_TTL_MS_MAX - 30_000..=LEASE_TTL_MS_MAX).contains(&remaining_ms),
        "{remaining_ms}"
    );
    // A request that is willing to wait is not granted the lease either.
    let request = acquire_request(&world, world.keyspace(LOST), 3, true);
    let waited = world.request_within(LOST, request, 5_000);
    assert_eq!(waited.unwrap_err().reason(), "LEASE_HELD");
    world.now_ms += remaining_ms;
    world.run(5_000);
    lock(&mut world, 2).unwrap();
    assert_eq!(
        free_leases(&mut world, None),
        Ok(Response::LeasesFreed(vec![]))
    );
}

#[test]
fn restart_or_second_disk_loss_restarts_the_grace_period() {
    let mut world = connected_cluster(Policy::default());
    lock(&mut world, 1).unwrap();
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_rebuilt(&mut world);
    let first_ms = expect_grace_period(lock(&mut world, 2));
    for lose_disk in [false, true] {
        world.now_ms += LEASE_TTL_MS_MAX / 2;
        if lose_disk {
            world.replace_disk(LOST, MemoryEngine::new());
        } else {
            world.restart(LOST);
        }
        world.run(5_000);
        run_until_rebuilt(&mut world);
        let until_ms = expect_grace_period(lock(&mut world, 2));
        assert!(until_ms >= first_ms + LEASE_TTL_MS_MAX / 2);
    }
}

#[test]
fn operator_can_end_the_grace_period() {
    let mut world = connected_cluster(Policy::default());
    lock(&mut world, 1).unwrap();
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_rebuilt(&mut world);
    expect_grace_period(lock(&mut world, 2));
    let elsewhere = free_leases(&mut world, Some(ZoneId(2)));
    assert_eq!(elsewhere, Ok(Response::LeasesFreed(vec![])));
    expect_grace_period(lock(&mut world, 2));
    let freed = free_leases(&mut world, None);
    assert_eq!(freed, Ok(Response::LeasesFreed(vec![ZoneId(1)])));
    lock(&mut world, 2).unwrap();
}

#[test]
fn lock_missing_from_an_old_store_copy_is_not_granted_again() {
    let mut world = connected_cluster(Policy::default());
    let copy = world.nodes[LOST].engine.durable_copy();
    lock(&mut world, 1).unwrap();
    world.run(1_000);
    world.replace_disk(LOST, copy);
    for _ in 0..200 {
        match lock(&mut world, 2) {
            Err(error) if error.is_retryable() => world.run(TICK_MS),
            result => {
                expect_grace_period(result);
                return;
            }
        }
    }
    panic!("never judged");
}

#[test]
fn lock_in_a_keyspace_missing_from_an_old_store_copy_is_not_granted_again() {
    let mut world = connected_cluster(Policy::default());
    let copy = world.nodes[LOST].engine.durable_copy();
    let keyspace = create_keyspace(&mut world, "since");
    world.run(3_000);
    let request = acquire_request(&world, keyspace, 1, false);
    world.request_within(LOST, request, 2_000).unwrap();
    world.run(2_000);
    world.replace_disk(LOST, copy);
    world.run(10_000);
    let request = acquire_request(&world, keyspace, 2, false);
    let rejected = world.request_within(LOST, request, 2_000);
    assert!(
        matches!(rejected, Err(Error::LeasesForgotten { .. })),
        "{rejected:?}"
    );
}

/// The home zone restarts from an old copy of its store. If that copy were mirrored, the writes
/// acknowledged since it was taken would be lost from the mirrors too.
#[test]
fn home_zone_on_an_old_store_copy_rejects_reads_and_leaves_its_mirrors_unchanged() {
    for is_snapshot_in_copy in [true, false] {
        let mut world = connected_cluster(if is_snapshot_in_copy {
            snapshot_policy()
        } else {
            Policy::default()
        });
        let copy = world.nodes[LOST].engine.durable_copy();
        if !is_snapshot_in_copy {
            let alter = Request::from(KeyspaceAlter {
                name: "default".to_owned(),
                request: AlterAction::Change(PolicyChange {
                    mode: Some(Mode::Snapshot),
                    home: Some(ZoneId(1)),
                    interval_ms: Some(500),
                    ..PolicyChange::default()
                }),
                local_zone: ZoneId(1),
            });
            world.request_within(LOST, alter, 2_000).unwrap();
            world.run(20_000);
        }
        world.write(LOST, "k", "since").unwrap();
        world.run(3_000);
        world.replace_disk(LOST, copy);
        world.run(20_000);
        let home = world.get(LOST, "k", ReadLevel::Linearizable);
        assert_eq!(home, Err(Error::DiskLost), "{is_snapshot_in_copy}");
        let mirror = world.get(OTHER, "k", ReadLevel::Eventual);
        assert_eq!(mirror.unwrap(), ["since"], "{is_snapshot_in_copy}");
    }
}

fn create_keyspace(world: &mut SimulatedZones, name: &str) -> KeyspaceId {
    let create = KeyspaceCreate {
        name: name.to_owned(),
        shards: Some(1),
        policy: Policy::default(),
        local_zone: ZoneId(2),
    };
    match world.request_within(OTHER, Request::from(create), 2_000) {
        Ok(Response::KeyspaceCreated(id)) => id,
        other => panic!("not created: {other:?}"),
    }
}

#[test]
fn keyspace_that_never_had_a_lock_has_no_grace_period() {
    let mut world = connected_cluster(Policy::default());
    let before = create_keyspace(&mut world, "before");
    world.run(1_000);
    world.stop(LOST);
    world.run(10_000);
    let meanwhile = create_keyspace(&mut world, "meanwhile");
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_rebuilt(&mut world);
    world.run(5_000);
    for keyspace in [before, meanwhile] {
        let request = acquire_request(&world, keyspace, 1, false);
        let granted = world.request_within(LOST, request, 2_000);
        assert!(matches!(granted, Ok(Response::LeaseHeld(_))), "{granted:?}");
    }
    // The zone has now granted a lease, so a second disk loss has a lease to lose.
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_rebuilt(&mut world);
    world.run(5_000);
    let request = acquire_request(&world, before, 2, false);
    let rejected = world.request_within(LOST, request, 2_000);
    assert!(
        matches!(rejected, Err(Error::LeasesForgotten { .. })),
        "{rejected:?}"
    );
}

#[test]
fn isolated_zone_still_grants_the_first_lock_of_a_keyspace() {
    let mut world = connected_cluster(Policy::default());
    let keyspace = create_keyspace(&mut world, "cut");
    world.run(1_000);
    world.isolated[LOST] = true;
    world.run(5_000);
    let request = acquire_request(&world, keyspace, 1, false);
    let granted = world.request_within(LOST, request, 3_000);
    assert!(matches!(granted, Ok(Response::LeaseHeld(_))), "{granted:?}");
}

fn snapshot_policy() -> Policy {
    Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 500,
        ..Policy::default()
    }
}

/// Lets the mirrors catch up, isolates the home zone, and promotes another zone in its place.
fn promote(world: &mut SimulatedZones) {
    world.run(3_000);
    world.isolated[LOST] = true;
    world.run(10_000);
    let promote = Request::from(KeyspaceAlter {
        name: "default".to_owned(),
        request: AlterAction::Promote {
            zone: ZoneId(2),
            force: true,
        },
        local_zone: ZoneId(2),
    });
    world.request_within(OTHER, promote, 2_000).unwrap();
    world.run(20_000);
}

#[test]
fn retried_put_from_before_a_promotion_does_not_overwrite_a_later_put() {
    let mut world = connected_cluster(snapshot_policy());
    let put = |world: &SimulatedZones, text: &'static str, id| {
        build_write(
            world,
            "k",
            Content::Value(Bytes::from_static(text.as_bytes())),
            id,
        )
    };
    let first = put(&world, "first", 2_001);
    assert!(send_write(&mut world, &first).is_ok());
    world.run(1_000);
    let second = put(&world, "second", 2_002);
    assert!(send_write(&mut world, &second).is_ok());
    promote(&mut world);
    let retry = |world: &mut SimulatedZones, write: Write| {
        let keyspace = world.keyspace(OTHER);
        let write = Write { keyspace, ..write };
        world.request_within(OTHER, Request::from(write), 2_000)
    };
    let op_id = first.op_id;
    assert_eq!(
        retry(&mut world, first),
        Err(Error::OutcomeUnknown { op_id })
    );
    assert!(is_repeated(&retry(&mut world, second)));
    let read = world.get(OTHER, "k", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["second"]);
}

#[test]
fn promoted_zone_does_not_grant_locks_held_in_the_old_home_zone() {
    let mut world = connected_cluster(snapshot_policy());
    lock(&mut world, 1).unwrap();
    world.write(LOST, "k", "v").unwrap();
    promote(&mut world);
    let request = acquire_request(&world, world.keyspace(OTHER), 2, false);
    let rejected = world.request_within(OTHER, request, 2_000);
    assert!(
        matches!(rejected, Err(Error::LeasesForgotten { .. })),
        "{rejected:?}"
    );
}
