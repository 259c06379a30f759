//! Tests for promoting a mirror when the old home zone is lost, returns later, or never failed.
//!
//! The cluster has three zones of one node, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::recovered_writes::RecoveredWriteOutcome;
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, Query, Read, ReadLevel, ReadResult, Request, Response,
};
use meridian_core::catalog::Sharding;
use meridian_core::catalog::{
    Mode, Policy, PolicyChange, PromotionDivergence, WriteRecoveryStatus, shard_of,
};
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::ShardId;
use meridian_core::reads::serve;

use crate::three_zones::{SimulatedZones, ZONES};

pub(crate) const SHARDS: u16 = 2;

/// The original home zone. `NEW` is the zone that is promoted, and `THIRD` is the remaining zone.
pub(crate) const OLD: usize = 0;
pub(crate) const NEW: usize = 1;
pub(crate) const THIRD: usize = 2;

pub(crate) fn mirrored_cluster() -> SimulatedZones {
    let policy = Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 500,
        ..Policy::default()
    };
    SimulatedZones::with_policy(SHARDS, policy)
}

pub(crate) fn request_alter(
    world: &mut SimulatedZones,
    node: usize,
    action: AlterAction,
) -> Result<Response, Error> {
    let request = Request::from(KeyspaceAlter {
        name: "default".to_owned(),
        request: action,
        local_zone: ZoneId(1),
    });
    world.request(node, request).unwrap()
}

pub(crate) fn promote(world: &mut SimulatedZones) {
    let promote = AlterAction::Promote {
        zone: ZoneId(2),
        force: true,
    };
    request_alter(world, NEW, promote).unwrap();
}

fn home(world: &SimulatedZones, node: usize) -> Option<ZoneId> {
    let core = world.nodes[node].core.as_ref().unwrap();
    let catalog = core.catalog();
    let keyspace = catalog.keyspace_named("default").unwrap();
    keyspace.policy.home
}

pub(crate) fn divergence(world: &SimulatedZones, node: usize) -> PromotionDivergence {
    let core = world.nodes[node].core.as_ref().unwrap();
    let catalog = core.catalog();
    let keyspace = catalog.keyspace_named("default").unwrap();
    keyspace.divergence.clone().unwrap()
}

pub(crate) fn run_until_home(world: &mut SimulatedZones, node: usize, zone: u16) {
    for _ in 0..200 {
        if home(world, node) == Some(ZoneId(zone)) {
            return;
        }
        world.run(50);
    }
    let core = world.nodes[node].core.as_ref().unwrap();
    panic!("never home: {:?}", core.catalog().keyspaces);
}

pub(crate) fn run_until_recovered(world: &mut SimulatedZones) {
    for _ in 0..400 {
        if divergence(world, NEW).recovery == WriteRecoveryStatus::Complete {
            return;
        }
        world.run(50);
    }
    let core = world.nodes[NEW].core.as_ref().unwrap();
    panic!("never whole: {:?}", core.catalog().keyspaces);
}

pub(crate) fn values(world: &SimulatedZones, node: usize, key: &str) -> Vec<String> {
    let siblings = world.siblings(node, key);
    let mut values: Vec<String> = siblings
        .iter()
        .filter_map(|sibling| sibling.content.value())
        .map(|value| String::from_utf8(value.to_vec()).unwrap())
        .collect();
    values.sort();
    values
}

/// Returns the values of `key` that a client reads from a mirror. The mirror must already have
/// received a snapshot.
pub(crate) fn mirrored_values(world: &mut SimulatedZones, node: usize, key: &str) -> Vec<String> {
    let read = Request::from(Read {
        keyspace: world.keyspace(node),
        level: ReadLevel::Eventual,
        query: Query::Get {
            key: Bytes::copy_from_slice(key.as_bytes()),
        },
        session: None,
    });
    let Some(Ok(Response::Read(result))) = world.request(node, read) else {
        panic!("no answer")
    };
    let ReadResult::Key(set) = result.without_mirror_stamp() else {
        panic!("another answer")
    };
    let versions = set.siblings().iter();
    let values = versions.filter_map(|sibling| sibling.content.value());
    values
        .map(|value| String::from_utf8(value.to_vec()).unwrap())
        .collect()
}

/// Returns the keys that have writes recovered from the old home zone, each with the outcomes of
/// those writes.
fn recovered_writes(
    world: &SimulatedZones,
    node: usize,
) -> Vec<(String, Vec<RecoveredWriteOutcome>)> {
    let mut keys = Vec::new();
    for shard in (0..SHARDS).map(ShardId) {
        let query = Query::RecoveredWrites {
            shard,
            from: Bytes::new(),
        };
        let engine = &*world.nodes[node].engine;
        let result = serve(
            engine,
            world.keyspace(node),
            Sharding::by_key(SHARDS),
            &query,
        )
        .unwrap();
        let ReadResult::RecoveredWrites { counts, rows, next } = result else {
            panic!("another answer")
        };
        assert_eq!(
            (counts.keys, next),
            (u64::try_from(rows.len()).unwrap(), None)
        );
        for row in rows {
            assert_eq!(shard_of(&row.key, SHARDS), shard);
            let key = String::from_utf8(row.key.to_vec()).unwrap();
            keys.push((key, row.writes.iter().map(|write| write.outcome).collect()));
        }
    }
    keys.sort();
    keys
}

/// Returns a cluster whose home zone is isolated and has accepted writes since the last snapshot
/// that it sent to its mirrors.
fn cluster_with_lost_home() -> SimulatedZones {
    let mut world = mirrored_cluster();
    for key in [
        "changed by both",
        "changed by the old",
        "deleted by the old",
        "kept",
    ] {
        world.write(OLD, key, "cut").unwrap();
    }
    world.run(3_000);
    world.isolated[OLD] = true;
    world.run(2_000);
    world.write(OLD, "changed by both", "old").unwrap();
    world.write(OLD, "changed by the old", "old").unwrap();
    world.write(OLD, "changed by the old", "old again").unwrap();
    world.write(OLD, "new of the old", "old").unwrap();
    world.delete(OLD, "deleted by the old").unwrap();
    world
}

#[test]
fn promoted_mirror_contains_exactly_the_last_cut() {
    let mut world = cluster_with_lost_home();
    promote(&mut world);
    run_until_home(&mut world, NEW, 2);
    for key in [
        "changed by both",
        "changed by the old",
        "deleted by the old",
        "kept",
    ] {
        assert_eq!(values(&world, NEW, key), ["cut"], "{key}");
    }
    assert_eq!(values(&world, NEW, "new of the old"), [""; 0]);
    world.write(NEW, "changed by both", "new").unwrap();
    world.run(3_000);
    assert_eq!(
        mirrored_values(&mut world, THIRD, "changed by both"),
        ["new"]
    );
    let divergence = divergence(&world, NEW);
    assert_eq!(divergence.recovery, WriteRecoveryStatus::Pending);
    assert!(divergence.point.last_contact_ms >= divergence.point.cut_ms);
    assert_eq!(world.script.damage_reports, [""; 0]);
}

#[test]
fn old_home_writes_after_the_cut_are_recovered_as_siblings_or_newest_and_are_listed() {
    let mut world = cluster_with_lost_home();
    promote(&mut world);
    run_until_home(&mut world, NEW, 2);
    world.write(NEW, "changed by both", "new").unwrap();
    world.isolated[OLD] = false;
    run_until_recovered(&mut world);
    assert_eq!(values(&world, NEW, "changed by both"), ["new", "old"]);
    assert_eq!(values(&world, NEW, "changed by the old"), ["old again"]);
    assert_eq!(values(&world, NEW, "new of the old"), ["old"]);
    assert_eq!(values(&world, NEW, "deleted by the old"), [""; 0]);
    assert_eq!(values(&world, NEW, "kept"), ["cut"]);
    let listed = recovered_writes(&world, NEW);
    let outcome_of = |key: &str| {
        let row = listed.iter().find(|(listed, _)| listed == key);
        row.and_then(|(_, writes)| writes.last().copied())
    };
    assert_eq!(
        outcome_of("changed by both"),
        Some(RecoveredWriteOutcome::Sibling)
    );
    assert_eq!(
        outcome_of("changed by the old"),
        Some(RecoveredWriteOutcome::Newest)
    );
    assert_eq!(
        outcome_of("new of the old"),
        Some(RecoveredWriteOutcome::Newest)
    );
    assert_eq!(
        outcome_of("deleted by the old"),
        Some(RecoveredWriteOutcome::Unseen)
    );
    assert_eq!(outcome_of("kept"), None);
    world.run(5_000);
    assert_eq!(
        mirrored_values(&mut world, OLD, "changed by the old"),
        ["old again"]
    );
    assert_eq!(world.script.damage_reports, [""; 0]);
}

#[test]
fn returning_old_home_rejects_writes_even_after_a_restart() {
    let mut world = cluster_with_lost_home();
    promote(&mut world);
    run_until_home(&mut world, NEW, 2);
    world.isolated[OLD] = false;
    world.run(2_000);
    world.start(OLD);
    world.run(5_000);
    let rejected = world.write(OLD, "kept", "as home").unwrap_err();
    assert!(matches!(rejected, Error::NotHomeZone { .. }), "{rejected}");
    run_until_recovered(&mut world);
    world.write(NEW, "kept", "new").unwrap();
    assert_eq!(values(&world, NEW, "kept"), ["new"]);
}

/// Promotes a mirror, lets the old home zone return and hand over its last writes, then isolates
/// that zone again and sends it more writes.
///
/// Returns the number of those writes that it acknowledges, and how many of them are missing after
/// a failover to the third zone.
fn count_acked_and_lost_writes(injected_bugs: InjectedBugs) -> (usize, usize) {
    let mut world = mirrored_cluster();
    world.script.injected_bugs = injected_bugs;
    for node in 0..ZONES {
        world.start(node);
    }
    world.run(5_000);
    world.isolated[OLD] = true;
    world.run(2_000);
    promote(&mut world);
    run_until_home(&mut world, NEW, 2);
    world.isolated[OLD] = false;
    run_until_recovered(&mut world);
    world.isolated[OLD] = true;
    let keys: Vec<String> = (0..10).map(|number| format!("late {number}")).collect();
    let acknowledged = keys.iter().filter(|key| world.write(OLD, key, key).is_ok());
    let acknowledged: Vec<&String> = acknowledged.collect();
    let failover = AlterAction::Change(PolicyChange {
        home: Some(ZoneId(3)),
        ..PolicyChange::default()
    });
    world.run(2_000);
    request_alter(&mut world, NEW, failover).unwrap();
    run_until_home(&mut world, THIRD, 3);
    world.isolated[OLD] = false;
    world.run(10_000);
    let lost = acknowledged
        .iter()
        .filter(|key| values(&world, THIRD, key).is_empty());
    (acknowledged.len(), lost.count())
}

#[test]
fn returned_old_home_acknowledges_no_write_that_the_promoted_zone_is_missing() {
    let (_, lost) = count_acked_and_lost_writes(InjectedBugs::default());
    assert_eq!(lost, 0);
}

#[test]
fn injected_bug_that_leaves_the_old_home_unfenced_loses_acknowledged_writes() {
    let injected_bugs = InjectedBugs {
        deposed_home_serves: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let (acknowledged, lost) = count_acked_and_lost_writes(injected_bugs);
    assert!(
        lost > 0,
        "the planted bug is not found: {acknowledged} acknowledged"
    );
}

#[test]
fn promotion_while_the_home_zone_is_running_loses_no_write() {
    let mut world = mirrored_cluster();
    let mut acknowledged = Vec::new();
    let write = |world: &mut SimulatedZones, acknowledged: &mut Vec<String>| {
        for node in 0..ZONES {
            let key = format!("key {}", acknowledged.len());
            match world.write(node, &key, &key) {
                Ok(_) => acknowledged.push(key),
                Err(Error::NotHomeZone { .. } | Error::KeyspaceMoving) => {}
                Err(error) => panic!("{key} in zone {}: {error}", node + 1),
            }
        }
    };
    for _ in 0..30 {
        write(&mut world, &mut acknowledged);
        world.run(50);
    }
    promote(&mut world);
    for _ in 0..100 {
        write(&mut world, &mut acknowledged);
        world.run(50);
    }
    run_until_recovered(&mut world);
    for key in &acknowledged {
        assert_eq!(values(&world, NEW, key), [key.as_str()], "{key}");
    }
    assert_eq!(world.script.damage_reports, [""; 0]);
}

#[test]
fn promotion_completes_although_the_promoted_node_keeps_restarting() {
    let mut world = cluster_with_lost_home();
    promote(&mut world);
    for _ in 0..20 {
        world.run(100);
        world.start(NEW);
    }
    run_until_home(&mut world, NEW, 2);
    world.run(1_000);
    assert_eq!(values(&world, NEW, "changed by the old"), ["cut"]);
    assert_eq!(values(&world, NEW, "kept"), ["cut"]);
}

#[test]
fn abandoning_recovery_keeps_the_cut_and_discards_later_writes_of_the_old_home() {
    let mut world = cluster_with_lost_home();
    promote(&mut world);
    run_until_home(&mut world, NEW, 2);
    request_alter(&mut world, NEW, AlterAction::AbandonRecovery).unwrap();
    world.isolated[OLD] = false;
    world.run(10_000);
    assert_eq!(values(&world, NEW, "changed by the old"), ["cut"]);
    assert_eq!(
        divergence(&world, NEW).recovery,
        WriteRecoveryStatus::Abandoned
    );
    assert_eq!(recovered_writes(&world, NEW), []);
    assert_eq!(mirrored_values(&mut world, OLD, "kept"), ["cut"]);
}

/// Writes many keys and waits until every mirror serves them. The tests later change very few of
/// these keys.
///
/// Returns the number of bytes that it takes to send all the keys to one zone.
fn write_many_keys(world: &mut SimulatedZones) -> usize {
    for number in 0..6_000 {
        world.write(OLD, &format!("key {number}"), "cut").unwrap();
    }
    world.run(3_000);
    let full_bytes = world.script.cross_zone_bytes / 2;
    world.script.cross_zone_bytes = 0;
    full_bytes
}

#[test]
fn planned_failover_sends_only_the_data_that_mirrors_are_missing() {
    let mut world = mirrored_cluster();
    let full_bytes = write_many_keys(&mut world);
    world.write(OLD, "key 7", "later").unwrap();
    let failover = AlterAction::Change(PolicyChange {
        home: Some(ZoneId(2)),
        ..PolicyChange::default()
    });
    request_alter(&mut world, NEW, failover).unwrap();
    run_until_home(&mut world, NEW, 2);
    world.run(5_000);
    assert_eq!(values(&world, NEW, "key 7"), ["later"]);
    assert_eq!(values(&world, NEW, "key 8"), ["cut"]);
    for mirror in [OLD, THIRD] {
        assert_eq!(mirrored_values(&mut world, mirror, "key 7"), ["later"]);
        assert_eq!(mirrored_values(&mut world, mirror, "key 8"), ["cut"]);
    }
    let sent_bytes = world.script.cross_zone_bytes;
    assert!(
        sent_bytes < full_bytes / 2,
        "{sent_bytes} bytes of {full_bytes}, to three zones"
    );
}

#[test]
fn failback_to_a_returned_old_home_sends_only_differences() {
    let mut world = mirrored_cluster();
    let full_bytes = write_many_keys(&mut world);
    world.isolated[OLD] = true;
    world.run(1_000);
    world.write(OLD, "key 7", "old").unwrap();
    world.run(1_000);
    promote(&mut world);
    run_until_home(&mut world, NEW, 2);
    world.write(NEW, "key 9", "new").unwrap();
    world.isolated[OLD] = false;
    run_until_recovered(&mut world);
    world.run(5_000);
    assert_eq!(mirrored_values(&mut world, OLD, "key 9"), ["new"]);
    assert_eq!(mirrored_values(&mut world, OLD, "key 7"), ["old"]);
    let failback = AlterAction::Change(PolicyChange {
        home: Some(ZoneId(1)),
        ..PolicyChange::default()
    });
    request_alter(&mut world, NEW, failback).unwrap();
    run_until_home(&mut world, OLD, 1);
    world.run(5_000);
    assert_eq!(values(&world, OLD, "key 9"), ["new"]);
    assert_eq!(values(&world, OLD, "key 8"), ["cut"]);
    assert_eq!(mirrored_values(&mut world, NEW, "key 9"), ["new"]);
    let sent_bytes = world.script.cross_zone_bytes;
    assert!(
        sent_bytes < full_bytes,
        "{sent_bytes} bytes of {full_bytes}, to five zones"
    );
    assert_eq!(world.script.damage_reports, [""; 0]);
}

#[test]
fn promotion_is_rejected_without_a_mirror_or_without_force() {
    let mut world = SimulatedZones::new(SHARDS);
    let promote = |zone, force| AlterAction::Promote { zone, force };
    let rejected = request_alter(&mut world, NEW, promote(ZoneId(2), true)).unwrap_err();
    assert!(
        matches!(rejected, Error::InvalidArgument { .. }),
        "{rejected}"
    );
    let mut world = mirrored_cluster();
    let rejected = request_alter(&mut world, NEW, promote(ZoneId(2), false)).unwrap_err();
    assert!(
        matches!(rejected, Error::InvalidArgument { .. }),
        "{rejected}"
    );
    assert_eq!(home(&world, NEW), Some(ZoneId(1)));
}
