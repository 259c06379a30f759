//! Tests of `zones(n)` reads of a map whose latest writes have not reached every zone.

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, MapChange, SiblingSet};
use meridian_core::Error;
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, Request, Response, ShardRequest,
};

use crate::three_zones::SimulatedZones;

const HOUR_MS: u64 = 3_600_000;

/// Writes the key `k`, and returns the expiry time of the write.
fn write(
    world: &mut SimulatedZones,
    node: usize,
    content: Content,
    ttl_ms: Option<u64>,
) -> Option<u64> {
    let Request::Shard(ShardRequest::Write(mut write, _)) = world.write_request(node, "k", "")
    else {
        panic!("not a write")
    };
    let expires_at_ms = ttl_ms.map(|ms| write.op_id.stamp_ms + ms);
    (write.content, write.expires_at_ms) = (content, expires_at_ms);
    world
        .request_within(node, Request::from(write), 1_000)
        .unwrap();
    expires_at_ms
}

fn change(world: &mut SimulatedZones, node: usize, name: &'static str, change: FieldChange) {
    let change = MapChange {
        fields: vec![(name.into(), change)],
        renews: false,
    };
    write(world, node, Content::Fields(Box::new(change)), None);
}

fn put(world: &mut SimulatedZones, node: usize, name: &'static str) {
    change(world, node, name, FieldChange::Put("v".into()));
}

/// Returns a cluster in which every zone has the fields `a` and `b`, and zone 1 no longer replicates its writes.
fn cluster_with_map(ttl_ms: Option<u64>) -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    put(&mut world, 0, "a");
    put(&mut world, 0, "b");
    if ttl_ms.is_some() {
        write(&mut world, 0, Content::SetExpiry, ttl_ms);
    }
    world.run(1_000);
    world.script.stalled_sender = Some(1);
    world
}

fn read(world: &mut SimulatedZones) -> Result<SiblingSet, Error> {
    let read = Read {
        keyspace: world.keyspace(2),
        level: ReadLevel::Zones { count: 3 },
        query: Query::Get { key: "k".into() },
        session: None,
    };
    let response = world.request_within(2, Request::from(read), 5_000)?;
    let Response::Read(ReadResult::Annotated(annotated)) = response else {
        panic!("another response: {response:?}")
    };
    let ReadResult::Key(set) = annotated.result else {
        panic!("another result")
    };
    Ok(set)
}

#[track_caller]
fn expect_map(world: &mut SimulatedZones, fields: &[&str], expires_at_ms: Option<u64>) {
    let set = read(world).unwrap();
    let found = set.map().into_iter().flat_map(meridian_causal::Map::fields);
    let found: Vec<Bytes> = found.map(|field| field.name.clone()).collect();
    assert_eq!(found, fields);
    assert_eq!(set.map_expires_at_ms(), expires_at_ms);
}

#[test]
fn latest_change_of_the_ttl_is_returned() {
    let (hour, minute) = (Some(HOUR_MS), Some(60_000));
    for (before, after) in [(hour, None), (hour, minute), (minute, hour), (None, hour)] {
        let mut world = cluster_with_map(before);
        let expires_at_ms = write(&mut world, 1, Content::SetExpiry, after);
        expect_map(&mut world, &["a", "b"], expires_at_ms);

        world.isolated[1] = true;
        put(&mut world, 0, "c");
        world.isolated[1] = false;
        expect_map(&mut world, &["a", "b", "c"], expires_at_ms);
    }
}

#[test]
fn map_that_has_expired_in_one_zone_is_absent_unless_another_has_extended_it() {
    let mut world = cluster_with_map(Some(HOUR_MS));
    write(&mut world, 1, Content::SetExpiry, Some(100));
    world.run(2_000);
    expect_map(&mut world, &[], None);

    world.isolated[1] = true;
    let extended = write(&mut world, 0, Content::SetExpiry, Some(2 * HOUR_MS));
    world.isolated[1] = false;
    expect_map(&mut world, &["a", "b"], extended);
}

#[test]
fn deleted_fields_do_not_reappear() {
    let mut world = cluster_with_map(None);

    change(&mut world, 1, "b", FieldChange::Delete);
    expect_map(&mut world, &["a"], None);

    change(&mut world, 1, "a", FieldChange::Delete);
    expect_map(&mut world, &[], None);
}

#[test]
fn read_of_a_map_fails_without_enough_zones() {
    let mut world = cluster_with_map(Some(HOUR_MS));
    world.isolated[1] = true;

    assert!(matches!(read(&mut world), Err(Error::ZonesShort { .. })));
}
