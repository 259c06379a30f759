//! Tests that requests waiting on a keyspace fail immediately when the keyspace is deleted, and
//! that a read with no reason to wait does not wait.

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::read_levels::ShardSession;
use meridian_core::api::request::{
    ControlRequest, KeyspaceCreate, Query, Read, ReadLevel, Request,
};
use meridian_core::catalog::Policy;
use meridian_core::catalog::replication_policy::OnLagExceeded;

use crate::three_zones::SimulatedZones;

/// A period that is much shorter than any request deadline.
const SHORT_WAIT_MS: u64 = 500;

fn throttling_policy() -> Policy {
    Policy {
        max_lag_ms: Some(1_000),
        on_breach: OnLagExceeded::Throttle,
        ..Policy::default()
    }
}

fn read_request(
    world: &SimulatedZones,
    level: ReadLevel,
    session: Option<ShardSession>,
) -> Request {
    Request::from(Read {
        keyspace: world.keyspace(0),
        level,
        query: Query::Get {
            key: Bytes::from_static(b"k"),
        },
        session: session.map(Box::new),
    })
}

/// Returns a session that has seen writes that no node of this cluster has.
fn future_session() -> ShardSession {
    let mut after = VersionVector::new();
    after.advance(Incarnation::new(ZoneId(3), 77), 5);
    ShardSession {
        after,
        ..ShardSession::default()
    }
}

/// Submits a request that has to wait because zone 3 is isolated, deletes the keyspace, and returns
/// the request's result.
fn result_after_deletion(
    request: impl FnOnce(&mut SimulatedZones) -> Request,
) -> Result<(), Error> {
    let mut world = SimulatedZones::with_policy(1, throttling_policy());
    world.isolated[2] = true;
    world.write(0, "k", "v").unwrap();
    // A request that is in flight when the node starts to count as down fails at that moment.
    world.run(5_000);
    let request = request(&mut world);
    let waiting = world.send(0, request);
    world.run(SHORT_WAIT_MS);
    assert!(world.take_response(waiting).is_none(), "it waits");
    let name = "default".to_owned();
    let deleted = world.send(0, Request::Control(ControlRequest::KeyspaceDelete { name }));
    world.run(SHORT_WAIT_MS);
    world.take_response(deleted).unwrap().unwrap();
    world
        .take_response(waiting)
        .expect("it is answered")
        .map(drop)
}

#[test]
fn throttled_write_fails_when_its_keyspace_is_deleted() {
    let result = result_after_deletion(|world| world.write_request(0, "k", "more"));
    assert_eq!(result, Err(Error::KeyspaceNotFound));
}

#[test]
fn waiting_session_read_fails_when_its_keyspace_is_deleted() {
    let result = result_after_deletion(|world| {
        read_request(world, ReadLevel::Session, Some(future_session()))
    });
    assert_eq!(result, Err(Error::KeyspaceNotFound));
}

#[test]
fn waiting_bounded_read_fails_when_its_keyspace_is_deleted() {
    let level = ReadLevel::Bounded { max_age_ms: 1 };
    let result = result_after_deletion(|world| read_request(world, level, Some(future_session())));
    assert_eq!(result, Err(Error::KeyspaceNotFound));
}

#[test]
fn read_waiting_for_an_isolated_zone_fails_when_its_keyspace_is_deleted() {
    let level = ReadLevel::Zones { count: 3 };
    let result = result_after_deletion(|world| read_request(world, level, None));
    assert_eq!(result, Err(Error::KeyspaceNotFound));
}

#[test]
fn shard_with_bounded_reads_among_many_idle_shards_knows_its_staleness_when_isolated() {
    let mut world = SimulatedZones::with_policy(1, Policy::default());
    for name in ["a", "b", "c", "d"] {
        let create = KeyspaceCreate {
            name: name.to_owned(),
            shards: Some(256),
            policy: Policy::default(),
            local_zone: ZoneId(1),
        };
        let created = world.send(0, Request::from(create));
        world.run(SHORT_WAIT_MS);
        world.take_response(created).unwrap().unwrap();
    }
    for (is_isolated, max_age_ms) in [(false, 100), (true, 2_500)] {
        world.isolated[0] = is_isolated;
        let read = read_request(&world, ReadLevel::Bounded { max_age_ms }, None);
        let id = world.send(0, read);
        world.run(4_000);
        world.take_response(id).unwrap().unwrap();
    }
}
