//! Tests for restoring a keyspace from a backup, in a cluster of three zones of one node.
//!
//! The keyspace is loaded with the original versions, and gets its name only when the restore is
//! complete.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Hlc, Incarnation, OpId, ZoneId};
use meridian_core::Error;
use meridian_core::api::backup::{BackupAsk, Received, Restored};
use meridian_core::api::request::{
    KeyspaceAsk, KeyspaceConflicts, KeyspaceCreate, ReadLevel, Request, Response, Write,
};
use meridian_core::api::write::{Effect, WriteIntent};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{KeyspaceId, ShardId};

use crate::three_zones::{World, ZONES};

fn create(name: &str, mode: Mode) -> KeyspaceCreate {
    KeyspaceCreate {
        name: name.to_owned(),
        shards: Some(1),
        policy: Policy {
            mode,
            ..Policy::default()
        },
        near: ZoneId(1),
    }
}

fn begin(world: &mut World, name: &str, mode: Mode) -> Result<KeyspaceId, Error> {
    let ask = BackupAsk::RestoreBegin(Box::new(create(name, mode)));
    let made = world.ask(0, Request::Backup(ask)).unwrap()?;
    let Response::KeyspaceCreated(id) = made else {
        panic!("another answer: {made:?}")
    };
    world.run(3_000);
    Ok(id)
}

fn end(world: &mut World, keyspace: KeyspaceId, give_up: bool) -> Result<Response, Error> {
    let ask = BackupAsk::RestoreEnd { keyspace, give_up };
    let answer = world.ask(0, Request::Backup(ask)).unwrap();
    world.run(500);
    answer
}

fn version(key: &str, value: Option<&str>, written_ms: u64) -> Effect {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    Effect {
        key: bytes(key),
        content: value.map_or(Content::Tombstone, |value| Content::Value(bytes(value))),
        replaced: CausalContext::new(),
        written_at: Hlc::new(written_ms, 0),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
    }
}

fn write(
    world: &mut World,
    node: usize,
    keyspace: KeyspaceId,
    zone: u16,
    first: u64,
    effects: Vec<Effect>,
    op_floor_ms: u64,
) -> Result<Received, Error> {
    let restored = Restored {
        keyspace,
        shard: ShardId(0),
        incarnation: Incarnation::new(ZoneId(zone), 77),
        first,
        effects,
        op_floor_ms,
    };
    let ask = BackupAsk::RestoreWrite(Box::new(restored));
    let answer = world.ask(node, Request::Backup(ask)).unwrap()?;
    let Response::Backup(received) = answer else {
        panic!("another answer: {answer:?}")
    };
    Ok(received)
}

/// Sends `effects` twice to every zone, and returns the counter up to which each zone has received
/// them.
fn fill(world: &mut World, keyspace: KeyspaceId, zone: u16, effects: &[Effect]) -> Vec<u64> {
    for node in (0..ZONES).chain(0..ZONES) {
        write(world, node, keyspace, zone, 1, effects.to_vec(), 0).unwrap();
    }
    let mut received = |node| write(world, node, keyspace, zone, 0, vec![], 0).unwrap();
    (0..ZONES).map(|node| received(node).through).collect()
}

/// Returns the stored versions of the key `k`, each as its zone, its write time and whether it is
/// live.
fn held(world: &World, node: usize, keyspace: KeyspaceId) -> Vec<(u16, u64, bool)> {
    let engine = &*world.nodes[node].engine;
    let shard = ShardId(0);
    let place = meridian_core::store::keys::Place { keyspace, shard };
    let set = meridian_core::shard::versions::load(engine, place, b"k").unwrap();
    let told = set.siblings().iter().map(|sibling| {
        let zone = sibling.dot.zone().0;
        (zone, sibling.written_at.wall_ms(), sibling.is_live())
    });
    told.collect()
}

fn named(world: &World, name: &str) -> Option<KeyspaceId> {
    let core = world.nodes[2].core.as_ref().unwrap();
    core.catalog().keyspace_named(name).map(|found| found.id)
}

#[test]
fn siblings_come_back_with_zone_and_time_and_the_name_when_all_is_there() {
    for mode in [Mode::Async, Mode::Sync] {
        let mut world = World::new(1);
        world.rise();
        let id = begin(&mut world, "monday", mode).unwrap();
        let mine = [version("k", Some("one"), 5), version("l", Some("l"), 6)];
        assert_eq!(fill(&mut world, id, 1, &mine), [2, 2, 2]);
        assert_eq!(fill(&mut world, id, 3, &[version("k", None, 9)]), [1, 1, 1]);
        assert_eq!(named(&world, "monday"), None);
        end(&mut world, id, false).unwrap();
        assert_eq!(named(&world, "monday"), Some(id));
        for node in 0..ZONES {
            assert_eq!(held(&world, node, id), [(1, 5, true), (3, 9, false)]);
        }
    }
}

/// Returns a keyspace's conflict policy as recorded in a node's catalog and in that node's shard
/// metadata.
fn shows(world: &World, node: usize, id: KeyspaceId) -> (Conflicts, Conflicts) {
    let core = world.nodes[node].core.as_ref().unwrap();
    let catalog = core.catalog();
    let record = &catalog.keyspaces[&id];
    let group = record.groups.iter().map(|group| group.id);
    let mut own = group.filter(|group| group.zone.0 == 0 || usize::from(group.zone.0) == node + 1);
    let meta = own.next_back().map(|own| {
        let found = meridian_core::shard::load_meta(&*world.nodes[node].engine, own);
        found.unwrap().unwrap()
    });
    (catalog.conflicts_of(record), meta.unwrap().shows)
}

#[test]
fn a_keyspace_that_shows_the_newest_version_does_so_from_its_first_moment_and_keeps_what_had_lost()
{
    let mut world = World::new(1);
    world.rise();
    let conflicts = Conflicts::Newest { keep_ms: 10_000 };
    let ask = KeyspaceConflicts {
        name: "monday".to_owned(),
        conflicts,
        with: Some(KeyspaceAsk::Restore(create("monday", Mode::Async))),
    };
    let made = world.ask(0, Request::Conflicts(Box::new(ask))).unwrap();
    let Ok(Response::KeyspaceCreated(id)) = made else {
        panic!("another answer: {made:?}")
    };
    world.run(100);
    let floor = world.now().wall_ms;
    write(&mut world, 1, id, 1, 0, vec![], floor).unwrap();
    world.run(100);
    let early = write(&mut world, 1, id, 1, 0, vec![], floor).unwrap();
    assert_eq!(early.op_floor_ms, 0, "it is not ready to serve");
    world.run(5_000);
    let ready = write(&mut world, 1, id, 1, 0, vec![], floor).unwrap();
    assert_eq!(ready.op_floor_ms, floor);
    fill(&mut world, id, 3, &[version("k", None, 9)]);
    world.run(5_000);
    fill(&mut world, id, 1, &[version("k", Some("old"), 5)]);
    end(&mut world, id, false).unwrap();
    for node in 0..ZONES {
        assert_eq!(shows(&world, node, id), (conflicts, conflicts));
        assert_eq!(held(&world, node, id), [(1, 5, true), (3, 9, false)]);
    }
    world.run(8_000);
    assert_eq!(held(&world, 0, id).len(), 2, "its time has begun anew");
    world.run(8_000);
    assert_eq!(held(&world, 0, id), [], "its time is over");
}

#[test]
fn a_retry_from_before_the_restore_is_told_that_its_outcome_is_unknown() {
    let mut world = World::new(1);
    world.rise();
    let id = begin(&mut world, "monday", Mode::Async).unwrap();
    let floor = world.now().wall_ms;
    for node in 0..ZONES {
        write(&mut world, node, id, 1, 0, vec![], floor).unwrap();
    }
    world.run(100);
    let told = write(&mut world, 2, id, 1, 0, vec![], floor).unwrap();
    assert_eq!(told.op_floor_ms, floor);
    end(&mut world, id, false).unwrap();
    let op_id = OpId {
        stamp_ms: floor - 1,
        id: 5,
    };
    let late = Request::Write(Write {
        keyspace: id,
        key: Bytes::from_static(b"k"),
        content: Content::Value(Bytes::from_static(b"late")),
        intent: WriteIntent::Blind,
        op_id,
        expires_at_ms: None,
    });
    let answer = world.ask(0, late).unwrap();
    assert_eq!(answer, Err(Error::OutcomeUnknown { op_id }));
}

#[test]
fn one_that_is_begun_again_or_given_up_leaves_nothing() {
    let mut world = World::new(1);
    world.rise();
    let first = begin(&mut world, "monday", Mode::Async).unwrap();
    let second = begin(&mut world, "monday", Mode::Async).unwrap();
    let late = write(&mut world, 0, first, 1, 0, vec![], 0);
    assert_eq!(late, Err(Error::KeyspaceNotFound));
    assert_eq!(end(&mut world, first, false), Err(Error::KeyspaceNotFound));
    end(&mut world, second, true).unwrap();
    assert_eq!(end(&mut world, second, false), Err(Error::KeyspaceNotFound));
    assert_eq!(named(&world, "monday"), None);
}

#[test]
fn a_name_that_is_taken_and_a_keyspace_that_serves_are_left_alone() {
    let mut world = World::new(1);
    world.rise();
    let id = begin(&mut world, "default", Mode::Async).unwrap();
    assert_eq!(end(&mut world, id, false), Err(Error::KeyspaceExists));
    let living = world.keyspace(0);
    let versions = vec![version("k", Some("1"), 5)];
    let refused = write(&mut world, 0, living, 1, 1, versions, 0);
    assert_eq!(refused, Err(Error::KeyspaceNotFound));
    assert_eq!(end(&mut world, living, true), Err(Error::KeyspaceNotFound));
    assert!(
        world
            .get(0, "k", ReadLevel::Linearizable)
            .unwrap()
            .is_empty()
    );
}

#[test]
fn before_the_feature_level_a_restore_is_refused() {
    let mut world = World::new(1);
    let refused = begin(&mut world, "monday", Mode::Async);
    assert!(
        matches!(refused, Err(Error::NodesBehind { .. })),
        "{refused:?}"
    );
}
