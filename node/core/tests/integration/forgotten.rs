//! Tests for a zone of one node that has lost its record of op ids and leases, because it lost its
//! disk or restarted from an old copy of its store.
//!
//! Clients may still retry those operations or hold those leases. The cores use in-memory engines
//! and simulated time.

use bytes::Bytes;
use meridian_causal::{Content, OpId, Tally, ZoneId};
use meridian_core::Error;
use meridian_core::api::lease::{LeaseAcquire, LeaseRef};
use meridian_core::api::request::{
    AlterAsk, KeyspaceAlter, KeyspaceCreate, ReadLevel, Request, Response, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Mode, Policy, PolicyChange};
use meridian_core::ids::KeyspaceId;
use meridian_core::limits::LEASE_TTL_MS_MAX;
use meridian_storage::MemoryEngine;

use crate::three_zones::{TICK_MS, World};

/// The zone that loses its disk. `OTHER` is a zone that keeps its disk.
const LOST: usize = 0;
const OTHER: usize = 1;

type Outcome = Result<Response, Error>;

fn risen(policy: Policy) -> World {
    let mut world = World::with_policy(1, policy);
    world.rise();
    world
}

fn write(world: &World, key: &'static str, content: Content, id: u128) -> Write {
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

fn add(world: &World, id: u128) -> Write {
    write(world, "count", Content::Add(1), id)
}

fn sent(world: &mut World, write: &Write) -> Outcome {
    let answer = world.ask(LOST, Request::Write(write.clone()));
    answer.unwrap_or(Err(Error::NoQuorum))
}

/// Sends `write` until the zone returns a final result, retrying while the zone is unavailable.
fn sent_until_judged(world: &mut World, write: &Write) -> Outcome {
    for _ in 0..1_000 {
        match sent(world, write) {
            Err(
                Error::DiskLost
                | Error::NotAdmitted
                | Error::NoQuorum
                | Error::Quarantined
                | Error::NotLeader { .. },
            ) => world.run(TICK_MS),
            judged => return judged,
        }
    }
    panic!("never judged");
}

fn is_repeated(outcome: &Outcome) -> bool {
    matches!(outcome, Ok(Response::Written(receipt)) if receipt.repeated)
}

fn acquire(world: &World, keyspace: KeyspaceId, owner: u128, wait: bool) -> Request {
    Request::LeaseAcquire(LeaseAcquire {
        keyspace,
        name: Bytes::from_static(b"job"),
        ttl_ms: 60_000,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: owner,
        },
        wait,
    })
}

fn lock(world: &mut World, owner: u128) -> Result<LeaseRef, Error> {
    let request = acquire(world, world.keyspace(LOST), owner, false);
    let answer = world.ask_for(LOST, request, 2_000)?;
    let Response::LeaseHeld(holding) = answer else {
        panic!("another answer: {answer:?}")
    };
    Ok(holding.lease)
}

/// Asserts that an acquisition was rejected because leases were lost, and returns the time until
/// which a client may still hold the lease.
fn held_until(refused: Result<LeaseRef, Error>) -> u64 {
    match refused {
        Err(error @ Error::LeasesForgotten { until_ms, .. }) => {
            assert_eq!(error.reason(), "LEASE_HELD", "what older clients know");
            until_ms
        }
        other => panic!("not refused: {other:?}"),
    }
}

fn unlock(world: &mut World, zone: Option<ZoneId>) -> Outcome {
    let request = Request::KeyspaceAlter(Box::new(KeyspaceAlter {
        name: "default".to_owned(),
        ask: AlterAsk::FreeLeases { zone },
        near: ZoneId(2),
    }));
    world.ask_for(OTHER, request, 2_000)
}

/// Runs until the zone has rebuilt its data from the other zones.
fn refilled(world: &mut World) {
    for _ in 0..1_000 {
        world.run(TICK_MS);
        if world.get(LOST, "count", ReadLevel::Linearizable).is_ok() {
            return;
        }
    }
    panic!("it never has everything back");
}

fn number(world: &World, node: usize) -> i64 {
    Tally::of(&world.siblings(node, "count")).number()
}

#[test]
fn an_add_from_before_the_disk_was_lost_is_not_done_again() {
    let mut world = risen(Policy::default());
    let before = add(&world, 1_001);
    assert!(sent(&mut world, &before).is_ok());
    world.run(2_000);
    world.restore(LOST, MemoryEngine::new());
    let judged = sent_until_judged(&mut world, &before);
    assert!(
        is_repeated(&judged)
            || judged
                == Err(Error::OutcomeUnknown {
                    op_id: before.op_id
                }),
        "{judged:?}"
    );
    let since = add(&world, 1_002);
    assert!(
        sent_until_judged(&mut world, &since).is_ok(),
        "new ones are taken"
    );
    refilled(&mut world);
    assert!(
        is_repeated(&sent(&mut world, &before)),
        "others have told what became of it"
    );
    world.run(5_000);
    for node in 0..3 {
        assert_eq!(number(&world, node), 2, "zone {node}");
    }
}

#[test]
fn a_put_from_before_does_not_come_back_beside_what_replaced_it() {
    let mut world = risen(Policy::default());
    let first = write(
        &world,
        "k",
        Content::Value(Bytes::from_static(b"first")),
        1_001,
    );
    assert!(sent(&mut world, &first).is_ok());
    world.run(1_000);
    world.write(LOST, "k", "second").unwrap();
    world.run(2_000);
    // Replication from the other zones resumes later, so no data has been recovered when the retry
    // arrives.
    world.restore(LOST, MemoryEngine::new());
    drop(sent_until_judged(&mut world, &first));
    world.run(20_000);
    assert_eq!(world.everywhere("k"), ["second"]);
}

#[test]
fn what_came_after_the_copy_of_a_store_is_not_done_again() {
    let mut world = risen(Policy::default());
    world.write(LOST, "k", "old").unwrap();
    world.run(1_000);
    let copy = world.nodes[LOST].engine.durable_copy();
    let since = add(&world, 1_001);
    assert!(sent(&mut world, &since).is_ok());
    world.run(2_000);
    world.restore(LOST, copy);
    let judged = sent_until_judged(&mut world, &since);
    assert!(
        is_repeated(&judged) || judged == Err(Error::OutcomeUnknown { op_id: since.op_id }),
        "{judged:?}"
    );
    world.run(20_000);
    for node in 0..3 {
        assert_eq!(number(&world, node), 1, "zone {node}");
    }
    assert!(is_repeated(&sent(&mut world, &since)));
}

#[test]
fn a_lock_that_somebody_may_hold_is_given_to_nobody_until_it_is_over() {
    let mut world = risen(Policy::default());
    lock(&mut world, 1).unwrap();
    world.restore(LOST, MemoryEngine::new());
    refilled(&mut world);
    let until_ms = held_until(lock(&mut world, 2));
    let left_ms = until_ms - world.now().wall_ms;
    assert!(
        (LEASE_TTL_MS_MAX - 30_000..=LEASE_TTL_MS_MAX).contains(&left_ms),
        "{left_ms}"
    );
    // A request that is willing to wait is not granted the lease either.
    let request = acquire(&world, world.keyspace(LOST), 3, true);
    let waited = world.ask_for(LOST, request, 5_000);
    assert_eq!(waited.unwrap_err().reason(), "LEASE_HELD");
    world.ms += left_ms;
    world.run(5_000);
    lock(&mut world, 2).unwrap();
    assert_eq!(unlock(&mut world, None), Ok(Response::LeasesFreed(vec![])));
}

#[test]
fn a_restart_and_a_second_loss_begin_the_wait_anew() {
    let mut world = risen(Policy::default());
    lock(&mut world, 1).unwrap();
    world.restore(LOST, MemoryEngine::new());
    refilled(&mut world);
    let first_ms = held_until(lock(&mut world, 2));
    for lose in [false, true] {
        world.ms += LEASE_TTL_MS_MAX / 2;
        if lose {
            world.restore(LOST, MemoryEngine::new());
        } else {
            world.restart(LOST);
        }
        world.run(5_000);
        refilled(&mut world);
        let until_ms = held_until(lock(&mut world, 2));
        assert!(until_ms >= first_ms + LEASE_TTL_MS_MAX / 2);
    }
}

#[test]
fn an_operator_who_knows_that_nobody_holds_a_lock_ends_the_wait() {
    let mut world = risen(Policy::default());
    lock(&mut world, 1).unwrap();
    world.restore(LOST, MemoryEngine::new());
    refilled(&mut world);
    held_until(lock(&mut world, 2));
    let elsewhere = unlock(&mut world, Some(ZoneId(2)));
    assert_eq!(elsewhere, Ok(Response::LeasesFreed(vec![])));
    held_until(lock(&mut world, 2));
    let freed = unlock(&mut world, None);
    assert_eq!(freed, Ok(Response::LeasesFreed(vec![ZoneId(1)])));
    lock(&mut world, 2).unwrap();
}

#[test]
fn a_lock_taken_since_the_store_was_copied_is_given_to_nobody_else() {
    let mut world = risen(Policy::default());
    let copy = world.nodes[LOST].engine.durable_copy();
    lock(&mut world, 1).unwrap();
    world.run(1_000);
    world.restore(LOST, copy);
    for _ in 0..200 {
        match lock(&mut world, 2) {
            Err(error) if error.is_retryable() => world.run(TICK_MS),
            judged => {
                held_until(judged);
                return;
            }
        }
    }
    panic!("never judged");
}

#[test]
fn a_lock_of_a_keyspace_that_the_copy_does_not_know_is_given_to_nobody_else() {
    let mut world = risen(Policy::default());
    let copy = world.nodes[LOST].engine.durable_copy();
    let keyspace = create(&mut world, "since");
    world.run(3_000);
    let request = acquire(&world, keyspace, 1, false);
    world.ask_for(LOST, request, 2_000).unwrap();
    world.run(2_000);
    world.restore(LOST, copy);
    world.run(10_000);
    let request = acquire(&world, keyspace, 2, false);
    let refused = world.ask_for(LOST, request, 2_000);
    assert!(
        matches!(refused, Err(Error::LeasesForgotten { .. })),
        "{refused:?}"
    );
}

/// If the old copy were mirrored, the writes acknowledged since the copy was taken would be lost
/// from the mirrors too.
#[test]
fn a_home_on_an_old_copy_serves_nobody_and_leaves_its_mirrors_as_they_are() {
    for is_known in [true, false] {
        let mut world = risen(if is_known {
            mirrored()
        } else {
            Policy::default()
        });
        let copy = world.nodes[LOST].engine.durable_copy();
        if !is_known {
            let alter = Request::KeyspaceAlter(Box::new(KeyspaceAlter {
                name: "default".to_owned(),
                ask: AlterAsk::Change(PolicyChange {
                    mode: Some(Mode::Snapshot),
                    home: Some(ZoneId(1)),
                    interval_ms: Some(500),
                    ..PolicyChange::default()
                }),
                near: ZoneId(1),
            }));
            world.ask_for(LOST, alter, 2_000).unwrap();
            world.run(20_000);
        }
        world.write(LOST, "k", "since").unwrap();
        world.run(3_000);
        world.restore(LOST, copy);
        world.run(20_000);
        let own = world.get(LOST, "k", ReadLevel::Linearizable);
        assert_eq!(own, Err(Error::DiskLost), "{is_known}");
        let mirror = world.get(OTHER, "k", ReadLevel::Eventual);
        assert_eq!(mirror.unwrap(), ["since"], "{is_known}");
    }
}

fn create(world: &mut World, name: &str) -> KeyspaceId {
    let create = KeyspaceCreate {
        name: name.to_owned(),
        shards: Some(1),
        policy: Policy::default(),
        near: ZoneId(2),
    };
    match world.ask_for(OTHER, Request::KeyspaceCreate(Box::new(create)), 2_000) {
        Ok(Response::KeyspaceCreated(id)) => id,
        other => panic!("not created: {other:?}"),
    }
}

#[test]
fn a_keyspace_in_which_nobody_has_taken_a_lock_does_not_wait() {
    let mut world = risen(Policy::default());
    let before = create(&mut world, "before");
    world.run(1_000);
    world.nodes[LOST].core = None;
    world.run(10_000);
    let meanwhile = create(&mut world, "meanwhile");
    world.restore(LOST, MemoryEngine::new());
    refilled(&mut world);
    world.run(5_000);
    for keyspace in [before, meanwhile] {
        let request = acquire(&world, keyspace, 1, false);
        let taken = world.ask_for(LOST, request, 2_000);
        assert!(matches!(taken, Ok(Response::LeaseHeld(_))), "{taken:?}");
    }
    // The zone has now granted a lease, so a second disk loss has a lease to lose.
    world.restore(LOST, MemoryEngine::new());
    refilled(&mut world);
    world.run(5_000);
    let request = acquire(&world, before, 2, false);
    let refused = world.ask_for(LOST, request, 2_000);
    assert!(
        matches!(refused, Err(Error::LeasesForgotten { .. })),
        "{refused:?}"
    );
}

#[test]
fn a_zone_that_is_cut_off_gives_the_first_lock_of_a_keyspace_all_the_same() {
    let mut world = risen(Policy::default());
    let keyspace = create(&mut world, "cut");
    world.run(1_000);
    world.cut[LOST] = true;
    world.run(5_000);
    let request = acquire(&world, keyspace, 1, false);
    let taken = world.ask_for(LOST, request, 3_000);
    assert!(matches!(taken, Ok(Response::LeaseHeld(_))), "{taken:?}");
}

fn mirrored() -> Policy {
    Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 500,
        ..Policy::default()
    }
}

/// Lets the mirrors catch up, isolates the home zone, and promotes another zone in its place.
fn promote(world: &mut World) {
    world.run(3_000);
    world.cut[LOST] = true;
    world.run(10_000);
    let promote = Request::KeyspaceAlter(Box::new(KeyspaceAlter {
        name: "default".to_owned(),
        ask: AlterAsk::Promote {
            zone: ZoneId(2),
            force: true,
        },
        near: ZoneId(2),
    }));
    world.ask_for(OTHER, promote, 2_000).unwrap();
    world.run(20_000);
}

#[test]
fn a_put_from_before_a_promotion_does_not_undo_what_had_replaced_it() {
    let mut world = risen(mirrored());
    let put = |world: &World, text: &'static str, id| {
        write(
            world,
            "k",
            Content::Value(Bytes::from_static(text.as_bytes())),
            id,
        )
    };
    let first = put(&world, "first", 2_001);
    assert!(sent(&mut world, &first).is_ok());
    world.run(1_000);
    let second = put(&world, "second", 2_002);
    assert!(sent(&mut world, &second).is_ok());
    promote(&mut world);
    let again = |world: &mut World, write: Write| {
        let keyspace = world.keyspace(OTHER);
        let write = Write { keyspace, ..write };
        world.ask_for(OTHER, Request::Write(write), 2_000)
    };
    let op_id = first.op_id;
    assert_eq!(
        again(&mut world, first),
        Err(Error::OutcomeUnknown { op_id })
    );
    assert!(is_repeated(&again(&mut world, second)));
    let read = world.get(OTHER, "k", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["second"]);
}

#[test]
fn a_home_that_was_promoted_does_not_give_the_locks_of_the_one_that_is_gone() {
    let mut world = risen(mirrored());
    lock(&mut world, 1).unwrap();
    world.write(LOST, "k", "v").unwrap();
    promote(&mut world);
    let request = acquire(&world, world.keyspace(OTHER), 2, false);
    let refused = world.ask_for(OTHER, request, 2_000);
    assert!(
        matches!(refused, Err(Error::LeasesForgotten { .. })),
        "{refused:?}"
    );
}
