//! Tests for restoring a keyspace from a backup, in a cluster of three zones of one node.
//!
//! The keyspace is loaded with the original versions, and gets its name only when the restore is
//! complete.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Hlc, Incarnation, OpId, ZoneId};
use meridian_core::Error;
use meridian_core::api::backup::{
    BackupRequest, LoadProgress, RestoreBatch, RestorePage, RestoreProgress,
};
use meridian_core::api::lease::LeaseAcquire;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{
    ControlRequest, KeyspaceChange, KeyspaceCreate, ReadLevel, Request, Response, ShardRequest,
    Write,
};
use meridian_core::api::write::{Effect, WriteIntent};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{KeyspaceId, ShardId};

use crate::copy_pauses::set_condition;
use crate::three_zones::{SimulatedZones, ZONES};

fn keyspace_spec(name: &str, mode: Mode) -> KeyspaceCreate {
    KeyspaceCreate {
        name: name.to_owned(),
        shards: Some(1),
        policy: Policy {
            mode,
            ..Policy::default()
        },
        local_zone: ZoneId(1),
    }
}

fn begin_restore(world: &mut SimulatedZones, name: &str, mode: Mode) -> Result<KeyspaceId, Error> {
    let request = KeyspaceChange::restore(keyspace_spec(name, mode));
    let response = world.request(0, request.into()).unwrap()?;
    let Response::KeyspaceCreated(id) = response else {
        panic!("another answer: {response:?}")
    };
    world.run(3_000);
    Ok(id)
}

fn end_restore(
    world: &mut SimulatedZones,
    keyspace: KeyspaceId,
    abandon: bool,
) -> Result<Response, Error> {
    let request = ControlRequest::RestoreEnd {
        keyspace,
        abort: abandon,
    };
    let response = world.request(0, request.into()).unwrap();
    world.run(500);
    response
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

fn send_batch(
    world: &mut SimulatedZones,
    node: usize,
    keyspace: KeyspaceId,
    zone: u16,
    first: u64,
    effects: Vec<Effect>,
    op_floor_ms: u64,
) -> Result<RestoreProgress, Error> {
    let batch = RestoreBatch {
        keyspace,
        shard: ShardId(0),
        incarnation: Incarnation::new(ZoneId(zone), 77),
        first,
        effects,
        op_floor_ms,
    };
    let request = BackupRequest::RestoreWrite(Box::new(batch));
    let response = world
        .request(node, Request::Shard(ShardRequest::Backup(request)))
        .unwrap()?;
    let Response::Backup(received) = response else {
        panic!("another answer: {response:?}")
    };
    Ok(received)
}

/// Sends the backed-up writes `effects` twice to every zone, and returns the sequence number up to
/// which each zone has received them.
fn load_versions(
    world: &mut SimulatedZones,
    keyspace: KeyspaceId,
    zone: u16,
    effects: &[Effect],
) -> Vec<u64> {
    for node in (0..ZONES).chain(0..ZONES) {
        send_batch(world, node, keyspace, zone, 1, effects.to_vec(), 0).unwrap();
    }
    let mut received = |node| send_batch(world, node, keyspace, zone, 0, vec![], 0).unwrap();
    (0..ZONES).map(|node| received(node).through).collect()
}

/// Returns the stored versions of the key `k`, each as its zone, its write time and whether it is
/// live.
fn stored_versions(
    world: &SimulatedZones,
    node: usize,
    keyspace: KeyspaceId,
) -> Vec<(u16, u64, bool)> {
    let engine = &*world.nodes[node].engine;
    let shard = ShardId(0);
    let prefix = meridian_core::store::keys::ShardPrefix { keyspace, shard };
    let set = meridian_core::shard::records::versions::load(engine, prefix, b"k").unwrap();
    let versions = set.siblings().iter().map(|sibling| {
        let zone = sibling.dot.zone().0;
        (zone, sibling.written_at.wall_ms(), sibling.is_live())
    });
    versions.collect()
}

fn keyspace_named(world: &SimulatedZones, name: &str) -> Option<KeyspaceId> {
    let core = world.nodes[2].core.as_ref().unwrap();
    core.catalog().keyspace_named(name).map(|found| found.id)
}

#[test]
fn restore_keeps_zone_and_time_of_siblings_and_names_the_keyspace_at_the_end() {
    for mode in [Mode::Async, Mode::Sync] {
        let mut world = SimulatedZones::new(1);
        world.connect();
        let id = begin_restore(&mut world, "monday", mode).unwrap();
        let versions = [version("k", Some("one"), 5), version("l", Some("l"), 6)];
        assert_eq!(load_versions(&mut world, id, 1, &versions), [2, 2, 2]);
        assert_eq!(
            load_versions(&mut world, id, 3, &[version("k", None, 9)]),
            [1, 1, 1]
        );
        assert_eq!(keyspace_named(&world, "monday"), None);
        end_restore(&mut world, id, false).unwrap();
        assert_eq!(keyspace_named(&world, "monday"), Some(id));
        for node in 0..ZONES {
            assert_eq!(
                stored_versions(&world, node, id),
                [(1, 5, true), (3, 9, false)]
            );
        }
    }
}

/// Returns a keyspace's conflict policy as recorded in a node's catalog and in that node's shard
/// metadata.
fn conflict_policies(
    world: &SimulatedZones,
    node: usize,
    id: KeyspaceId,
) -> (ConflictPolicy, ConflictPolicy) {
    let core = world.nodes[node].core.as_ref().unwrap();
    let catalog = core.catalog();
    let record = &catalog.keyspaces[&id];
    let group = record.groups.iter().map(|group| group.id);
    let mut local =
        group.filter(|group| group.zone.0 == 0 || usize::from(group.zone.0) == node + 1);
    let meta = local.next_back().map(|local| {
        let found = meridian_core::shard::load_meta(&*world.nodes[node].engine, local);
        found.unwrap().unwrap()
    });
    (
        catalog.conflict_policy(record),
        meta.unwrap().conflict_policy,
    )
}

#[test]
fn restored_lww_keyspace_has_its_policy_from_the_start_and_keeps_its_losers() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let conflicts = ConflictPolicy::Newest { keep_ms: 10_000 };
    let settings = KeyspaceSettings {
        conflicts: Some(conflicts),
        ..KeyspaceSettings::default()
    };
    let change =
        KeyspaceChange::restore(keyspace_spec("monday", Mode::Async)).with_settings(settings);
    let response = world.request(0, change.into()).unwrap();
    let Ok(Response::KeyspaceCreated(id)) = response else {
        panic!("another answer: {response:?}")
    };
    world.run(100);
    let floor = world.now().wall_ms;
    send_batch(&mut world, 1, id, 1, 0, vec![], floor).unwrap();
    world.run(100);
    let early = send_batch(&mut world, 1, id, 1, 0, vec![], floor).unwrap();
    assert_eq!(early.op_floor_ms, 0, "it is not ready to serve");
    world.run(5_000);
    let ready = send_batch(&mut world, 1, id, 1, 0, vec![], floor).unwrap();
    assert_eq!(ready.op_floor_ms, floor);
    load_versions(&mut world, id, 3, &[version("k", None, 9)]);
    world.run(5_000);
    load_versions(&mut world, id, 1, &[version("k", Some("old"), 5)]);
    end_restore(&mut world, id, false).unwrap();
    for node in 0..ZONES {
        assert_eq!(conflict_policies(&world, node, id), (conflicts, conflicts));
        assert_eq!(
            stored_versions(&world, node, id),
            [(1, 5, true), (3, 9, false)]
        );
    }
    world.run(8_000);
    assert_eq!(
        stored_versions(&world, 0, id).len(),
        2,
        "its time has begun anew"
    );
    world.run(8_000);
    assert_eq!(stored_versions(&world, 0, id), [], "its time is over");
}

#[test]
fn retry_from_before_the_restore_gets_outcome_unknown() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let id = begin_restore(&mut world, "monday", Mode::Async).unwrap();
    let floor = world.now().wall_ms;
    for node in 0..ZONES {
        send_batch(&mut world, node, id, 1, 0, vec![], floor).unwrap();
    }
    world.run(100);
    let progress = send_batch(&mut world, 2, id, 1, 0, vec![], floor).unwrap();
    assert_eq!(progress.op_floor_ms, floor);
    end_restore(&mut world, id, false).unwrap();
    let op_id = OpId {
        stamp_ms: floor - 1,
        id: 5,
    };
    let late = Request::from(Write {
        keyspace: id,
        key: Bytes::from_static(b"k"),
        content: Content::Value(Bytes::from_static(b"late")),
        intent: WriteIntent::Blind,
        op_id,
        expires_at_ms: None,
    });
    let response = world.request(0, late).unwrap();
    assert_eq!(response, Err(Error::OutcomeUnknown { op_id }));
}

#[test]
fn restarted_or_abandoned_restore_leaves_no_keyspace_behind() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let first = begin_restore(&mut world, "monday", Mode::Async).unwrap();
    let second = begin_restore(&mut world, "monday", Mode::Async).unwrap();
    let late = send_batch(&mut world, 0, first, 1, 0, vec![], 0);
    assert_eq!(late, Err(Error::KeyspaceNotFound));
    assert_eq!(
        end_restore(&mut world, first, false),
        Err(Error::KeyspaceNotFound)
    );
    end_restore(&mut world, second, true).unwrap();
    assert_eq!(
        end_restore(&mut world, second, false),
        Err(Error::KeyspaceNotFound)
    );
    assert_eq!(keyspace_named(&world, "monday"), None);
}

#[test]
fn restore_neither_takes_an_existing_name_nor_changes_a_live_keyspace() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let id = begin_restore(&mut world, "default", Mode::Async).unwrap();
    assert_eq!(
        end_restore(&mut world, id, false),
        Err(Error::KeyspaceExists)
    );
    let live = world.keyspace(0);
    let versions = vec![version("k", Some("1"), 5)];
    let rejected = send_batch(&mut world, 0, live, 1, 1, versions, 0);
    assert_eq!(rejected, Err(Error::KeyspaceNotFound));
    assert_eq!(
        end_restore(&mut world, live, true),
        Err(Error::KeyspaceNotFound)
    );
    assert!(
        world
            .get(0, "k", ReadLevel::Linearizable)
            .unwrap()
            .is_empty()
    );
}

#[test]
fn restore_pauses_while_any_replica_is_short_of_space() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let keyspace = begin_restore(&mut world, "copy", Mode::Sync).unwrap();
    let send = |world: &mut SimulatedZones| {
        send_batch(
            world,
            0,
            keyspace,
            1,
            1,
            vec![version("k", Some("v"), 5)],
            0,
        )
    };

    set_condition(&mut world, 2, NodeCondition::DiskTight);
    assert_eq!(send(&mut world), Err(Error::DiskFull));
    world.write(2, "other", "v").unwrap();

    set_condition(&mut world, 2, NodeCondition::Healthy);
    send(&mut world).unwrap();
}

fn fencing_token(world: &mut SimulatedZones, keyspace: KeyspaceId) -> u64 {
    let acquire = LeaseAcquire {
        keyspace,
        name: Bytes::from_static(b"lock"),
        ttl_ms: 1_000,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: keyspace.0.into(),
        },
        wait: false,
    };
    match world.request_within(
        0,
        Request::Shard(ShardRequest::LeaseAcquire(acquire)),
        5_000,
    ) {
        Ok(Response::LeaseHeld(grant)) => grant.lease.token,
        other => panic!("not granted: {other:?}"),
    }
}

#[test]
fn fencing_tokens_keep_increasing_through_restores_under_one_name() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let mut tokens = vec![fencing_token(&mut world, KeyspaceId::DEFAULT)];

    for _ in 0..2 {
        let name = "default".to_owned();
        world
            .request(0, ControlRequest::KeyspaceDelete { name }.into())
            .unwrap()
            .unwrap();
        let keyspace = begin_restore(&mut world, "default", Mode::Async).unwrap();
        end_restore(&mut world, keyspace, false).unwrap();
        tokens.push(fencing_token(&mut world, keyspace));
    }

    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn first_import_issues_the_fencing_tokens_of_a_new_keyspace() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let mut create = keyspace_spec("imported", Mode::Async);
    create.policy.epoch = u64::MAX;
    let response = world.request(0, KeyspaceChange::restore(create).into());
    let Some(Ok(Response::KeyspaceCreated(imported))) = response else {
        panic!("not created: {response:?}")
    };
    world.run(3_000);
    end_restore(&mut world, imported, false).unwrap();
    let restored = begin_restore(&mut world, "restored", Mode::Async).unwrap();
    end_restore(&mut world, restored, false).unwrap();

    let epoch_of = |token: u64| token >> 48;
    assert_eq!(epoch_of(fencing_token(&mut world, imported)), 0);
    assert_eq!(epoch_of(fencing_token(&mut world, restored)), 1);
    // Clients wait for an alter until this epoch has risen.
    assert_eq!(world.catalog().keyspaces[&imported].policy.epoch, 0);
}

#[test]
fn restore_with_an_epoch_beyond_the_range_of_fencing_tokens_is_rejected() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let mut create = keyspace_spec("copy", Mode::Async);
    create.policy.epoch = u16::MAX.into();

    let response = world.request(0, KeyspaceChange::restore(create).into());

    assert!(
        matches!(response, Some(Err(Error::InvalidArgument { .. }))),
        "{response:?}"
    );
}

/// Sends zone 1 a page of a sorted stream, and returns the numbers received and loaded after it.
fn send_page(
    world: &mut SimulatedZones,
    keyspace: KeyspaceId,
    first: u64,
    keys: &[&str],
) -> (u64, u64) {
    let versions = keys
        .iter()
        .map(|key| (ZoneId(2), version(key, Some("v"), first)));
    let mut send = |page| {
        let request = ShardRequest::Backup(BackupRequest::RestoreLoad(Box::new(page)));
        let response = world.request(0, request.into()).unwrap().unwrap();
        world.run(500);
        response
    };
    let empty = RestorePage::new((keyspace, ShardId(0)), 78, first);
    send(RestorePage {
        flush: keys.is_empty(),
        ..empty.clone().with_versions(versions)
    });

    let Response::RestoreLoaded(LoadProgress { received, loaded }) = send(empty) else {
        panic!("not a progress")
    };
    (received, loaded)
}

#[test]
fn sorted_stream_is_stored_without_gaps_and_is_readable_after_a_flush() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let keyspace = begin_restore(&mut world, "restored", Mode::Async).unwrap();

    assert_eq!(send_page(&mut world, keyspace, 1, &["a", "b"]), (2, 0));
    assert_eq!(send_page(&mut world, keyspace, 1, &["a", "b"]), (2, 0));
    assert_eq!(send_page(&mut world, keyspace, 4, &["z"]), (2, 0));
    assert_eq!(send_page(&mut world, keyspace, 3, &["k"]), (3, 0));
    assert_eq!(stored_versions(&world, 0, keyspace), []);

    world.restart(0);
    world.run(3_000);
    assert_eq!(send_page(&mut world, keyspace, 4, &[]), (3, 3));
    assert_eq!(stored_versions(&world, 0, keyspace), [(2, 3, true)]);
}

#[test]
fn sorted_stream_that_repeats_a_key_or_meets_an_existing_one_counts_it_once() {
    let mut world = SimulatedZones::new(1);
    world.connect();
    let keyspace = begin_restore(&mut world, "restored", Mode::Async).unwrap();
    load_versions(&mut world, keyspace, 1, &[version("k", Some("other"), 9)]);

    send_page(&mut world, keyspace, 1, &["b", "k"]);
    send_page(&mut world, keyspace, 3, &["a", "b"]);
    assert_eq!(send_page(&mut world, keyspace, 5, &[]), (4, 4));

    assert_eq!(
        stored_versions(&world, 0, keyspace),
        [(1, 9, true), (2, 1, true)]
    );
    let group = world.catalog().keyspaces[&keyspace].groups[0].id;
    let meta = meridian_core::shard::load_meta(&*world.nodes[0].engine, group);
    assert_eq!(meta.unwrap().unwrap().keys, 3);
}
