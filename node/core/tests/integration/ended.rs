//! Tests that requests waiting on a keyspace fail immediately when the keyspace is deleted, and
//! that a read with no reason to wait does not wait.

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::levels::Session;
use meridian_core::api::request::{KeyspaceCreate, Query, Read, ReadLevel, Request};
use meridian_core::catalog::Policy;
use meridian_core::catalog::policy::OnBreach;

use crate::three_zones::World;

/// A period that is much shorter than any request deadline.
const SOON_MS: u64 = 500;

fn throttled() -> Policy {
    Policy {
        max_lag_ms: Some(1_000),
        on_breach: OnBreach::Throttle,
        ..Policy::default()
    }
}

fn read(world: &World, level: ReadLevel, session: Option<Session>) -> Request {
    Request::Read(Read {
        keyspace: world.keyspace(0),
        level,
        query: Query::Get {
            key: Bytes::from_static(b"k"),
        },
        session: session.map(Box::new),
    })
}

/// Returns a session that has seen writes that no node of this cluster has.
fn ahead() -> Session {
    let mut after = VersionVector::new();
    after.advance(Incarnation::new(ZoneId(3), 77), 5);
    Session {
        after,
        ..Session::default()
    }
}

/// Submits a request that has to wait because zone 3 is isolated, deletes the keyspace, and returns
/// the request's result.
fn after_the_end(request: impl FnOnce(&mut World) -> Request) -> Result<(), Error> {
    let mut world = World::with_policy(1, throttled());
    world.cut[2] = true;
    world.write(0, "k", "v").unwrap();
    world.run(3_000);
    let request = request(&mut world);
    let waits = world.begin(0, request);
    world.run(SOON_MS);
    assert!(world.answer_to(waits).is_none(), "it waits");
    let name = "default".to_owned();
    let deleted = world.begin(0, Request::KeyspaceDelete { name });
    world.run(SOON_MS);
    world.answer_to(deleted).unwrap().unwrap();
    world.answer_to(waits).expect("it is answered").map(drop)
}

#[test]
fn a_write_that_lag_holds_back_is_told() {
    let told = after_the_end(|world| world.request_to_write(0, "k", "more"));
    assert_eq!(told, Err(Error::KeyspaceNotFound));
}

#[test]
fn a_read_that_waits_for_what_its_session_has_seen_is_told() {
    let told = after_the_end(|world| read(world, ReadLevel::Session, Some(ahead())));
    assert_eq!(told, Err(Error::KeyspaceNotFound));
}

#[test]
fn a_read_that_waits_for_a_fresher_replica_is_told() {
    let level = ReadLevel::Bounded { max_age_ms: 1 };
    let told = after_the_end(|world| read(world, level, Some(ahead())));
    assert_eq!(told, Err(Error::KeyspaceNotFound));
}

#[test]
fn a_read_that_waits_for_a_zone_that_is_cut_off_is_told() {
    let level = ReadLevel::Zones { count: 3 };
    let told = after_the_end(|world| read(world, level, None));
    assert_eq!(told, Err(Error::KeyspaceNotFound));
}

#[test]
fn among_many_idle_shards_one_that_is_read_with_a_bound_knows_its_age_when_it_is_cut_off() {
    let mut world = World::with_policy(1, Policy::default());
    for name in ["a", "b", "c", "d"] {
        let create = KeyspaceCreate {
            name: name.to_owned(),
            shards: Some(256),
            policy: Policy::default(),
            near: ZoneId(1),
        };
        let created = world.begin(0, Request::KeyspaceCreate(Box::new(create)));
        world.run(SOON_MS);
        world.answer_to(created).unwrap().unwrap();
    }
    for (is_cut, max_age_ms) in [(false, 100), (true, 2_500)] {
        world.cut[0] = is_cut;
        let asked = world.begin(0, read(&world, ReadLevel::Bounded { max_age_ms }, None));
        world.run(4_000);
        world.answer_to(asked).unwrap().unwrap();
    }
}
