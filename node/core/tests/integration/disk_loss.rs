//! Tests for a zone of one or two nodes that loses a disk, in a cluster of three zones.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::replica_health::is_fully_replicated;
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, ReadLevel, Request, Response, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{
    Mode, Policy, PolicyChange, PromotionDivergence, WriteRecoveryStatus,
};
use meridian_core::ids::NodeId;
use meridian_core::{Core, Error};
use meridian_storage::MemoryEngine;

use crate::three_zones::{SimulatedZones, TICK_MS};

const KEYS: usize = 300;

/// The zone that loses its disk. `OTHER` and `THIRD` are the remaining zones.
const LOST: usize = 0;
const OTHER: usize = 1;
const THIRD: usize = 2;

fn cluster_with_keys(policy: Policy) -> SimulatedZones {
    let mut world = SimulatedZones::with_policy(1, policy);
    for n in 0..KEYS {
        world.write(LOST, &format!("k{n}"), "before").unwrap();
    }
    world.run(2_000);
    world
}

fn mirrored_cluster() -> SimulatedZones {
    cluster_with_keys(Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 500,
        ..Policy::default()
    })
}

fn put_if_absent(world: &mut SimulatedZones, node: usize, key: &str) -> Result<Response, Error> {
    let write = Write {
        keyspace: world.keyspace(node),
        key: Bytes::copy_from_slice(key.as_bytes()),
        content: Content::Value(Bytes::from_static(b"if absent")),
        intent: WriteIntent::IfAbsent,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: u128::MAX,
        },
        expires_at_ms: None,
    };
    world
        .request(node, Request::from(write))
        .unwrap_or(Err(Error::NoQuorum))
}

/// Runs until the cluster accepts the wiped node as a member again, at which point reads in its
/// zone fail with `DiskLost`.
fn run_until_admitted(world: &mut SimulatedZones) {
    for _ in 0..1_000 {
        world.run(TICK_MS);
        if world.get(LOST, "k0", ReadLevel::Linearizable) == Err(Error::DiskLost) {
            return;
        }
    }
    panic!("never admitted, or it serves what it does not have");
}

fn divergence(world: &SimulatedZones) -> Option<PromotionDivergence> {
    let core = world.nodes[OTHER].core.as_ref().unwrap();
    let catalog = core.catalog();
    catalog
        .keyspace_named("default")
        .unwrap()
        .divergence
        .clone()
}

fn request_alter(world: &mut SimulatedZones, action: AlterAction) -> Result<Response, Error> {
    let request = Request::from(KeyspaceAlter {
        name: "default".to_owned(),
        request: action,
        local_zone: ZoneId(2),
    });
    world.request(OTHER, request).unwrap()
}

fn failover() -> AlterAction {
    AlterAction::Change(PolicyChange {
        home: Some(ZoneId(2)),
        ..PolicyChange::default()
    })
}

fn promote() -> AlterAction {
    AlterAction::Promote {
        zone: ZoneId(2),
        force: true,
    }
}

#[test]
fn wiped_zone_never_reports_a_key_as_absent_that_other_zones_have() {
    let mut world = cluster_with_keys(Policy::default());
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_admitted(&mut world);
    for level in [ReadLevel::Linearizable, ReadLevel::Eventual] {
        assert_eq!(world.get(LOST, "k1", level), Err(Error::DiskLost));
    }
    assert_eq!(
        put_if_absent(&mut world, LOST, "k2"),
        Err(Error::DiskLost),
        "another zone has the key"
    );
    // Writes wait until the group has logged which op ids it may have lost.
    assert!((0..100).any(|_| {
        world.run(TICK_MS);
        world.write(LOST, "k3", "since").is_ok()
    }));
    for _ in 0..100 {
        world.run(TICK_MS);
        match world.get(LOST, "k4", ReadLevel::Linearizable) {
            Ok(values) => assert_eq!(values, ["before"]),
            Err(error) => assert_eq!(error, Error::DiskLost),
        }
    }
    let values = world.get(LOST, "k4", ReadLevel::Linearizable);
    assert_eq!(values.unwrap(), ["before"], "it never serves again");
    assert!(put_if_absent(&mut world, LOST, "k2").is_err());
    assert_eq!(world.converged_values("k3"), ["before", "since"]);
    for n in 4..KEYS {
        assert_eq!(world.converged_values(&format!("k{n}")), ["before"]);
    }
}

/// In a group of two replicas each has every acknowledged write, including the writes that no other
/// zone has received.
#[test]
fn two_node_zone_loses_no_data_with_one_disk() {
    for lost in [0, 1] {
        let mut world = SimulatedZones::with_zone_size(2, 1, Policy::default());
        world.connect();
        world.isolated = vec![false, false, true, true, true, true];
        world.write(0, "own", "before").unwrap();
        world.replace_disk(lost, MemoryEngine::new());
        world.isolated.fill(false);
        world.run(20_000);
        for node in [0, 1] {
            let read = world.get(node, "own", ReadLevel::Linearizable);
            assert_eq!(read.unwrap(), ["before"]);
        }
        world.replace_disk(1 - lost, MemoryEngine::new());
        world.run(20_000);
        let read = world.get(lost, "own", ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"], "the other disk, later");
    }
}

/// Returns whether a disk can be replaced safely, using the same check as `kv node settle`.
fn can_replace_a_disk(world: &SimulatedZones) -> bool {
    let cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
    let reports = (1..)
        .map(NodeId)
        .zip(cores.map(Core::replica_health))
        .collect();
    let core = world.nodes[0].core.as_ref().unwrap();
    is_fully_replicated(&core.catalog(), &reports)
}

#[test]
fn two_node_zone_survives_each_disk_replacement_reported_as_safe() {
    for lost in [0, 1] {
        let mut world = SimulatedZones::with_zone_size(2, 1, Policy::default());
        world.connect();
        world.isolated = vec![false, false, true, true, true, true];
        world.write(0, "own", "before").unwrap();
        world.isolated.fill(false);
        for next in [lost, 1 - lost, lost] {
            assert!(can_replace_a_disk(&world));
            world.replace_disk(next, MemoryEngine::new());
            world.run(20_000);
            let read = world.get(next, "own", ReadLevel::Linearizable);
            assert_eq!(read.unwrap(), ["before"]);
        }
    }
}

/// A node fails permanently while it is being drained. The remaining node has started the Raft
/// membership change that removes it, and cannot complete that change.
#[test]
fn permanently_lost_node_of_a_two_node_zone_can_be_drained() {
    for lost in [0, 1] {
        let mut world = SimulatedZones::with_zone_size(2, 4, Policy::default());
        world.connect();
        world.write(0, "own", "before").unwrap();
        let change = |world: &mut SimulatedZones, action| {
            let changed = world.request(2, Request::from(action));
            assert!(matches!(changed, Some(Ok(_))), "{changed:?}");
        };
        let name = format!("n{lost}");
        change(&mut world, NodeRequest::Drain { name: name.clone() });
        world.stop(lost);
        world.run(10_000);
        world.replace_disk(lost, MemoryEngine::new());
        world.run(30_000);
        change(&mut world, NodeRequest::Remove { name });
        let read = world.get(1 - lost, "own", ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"]);
    }
}

/// Both nodes of the zone lose their disks at the same time, so no member is left to add the other
/// one back to the group.
#[test]
fn two_node_zone_recovers_all_data_after_losing_both_disks() {
    let mut world = SimulatedZones::with_zone_size(2, 1, Policy::default());
    world.connect();
    for n in 0..KEYS {
        world.write(0, &format!("k{n}"), "before").unwrap();
    }
    world.run(2_000);
    for node in [0, 1] {
        world.stop(node);
    }
    for node in [0, 1] {
        world.replace_disk(node, MemoryEngine::new());
    }
    world.run(30_000);
    for key in ["k0", "k299"] {
        let read = world.get(0, key, ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"], "{key}");
    }
    world.write(1, "k0", "since").unwrap();
}

fn sync_policy() -> Policy {
    Policy {
        mode: Mode::Sync,
        ..Policy::default()
    }
}

#[test]
fn repeated_disk_losses_do_not_slow_down_recovery() {
    let mut world = cluster_with_keys(sync_policy());
    for n in 0..3 {
        world.replace_disk(LOST, MemoryEngine::new());
        // The wiped node may have been the leader, so allow time for an election.
        world.run(2_000);
        world.write(OTHER, "k0", &format!("since {n}")).unwrap();
        world.run(2_000);
        assert_eq!(world.converged_values("k0"), [format!("since {n}")]);
    }
}

/// The recovery of each Raft group needs a store snapshot that another node keeps open, and this
/// node has 120 groups to recover.
#[test]
fn node_with_many_groups_recovers_all_of_them_quickly() {
    let mut world = SimulatedZones::with_policy(120, sync_policy());
    for n in 0..KEYS {
        world.write(OTHER, &format!("k{n}"), "before").unwrap();
    }
    world.replace_disk(LOST, MemoryEngine::new());
    world.run(15_000);
    for n in 0..KEYS {
        assert_eq!(world.converged_values(&format!("k{n}")), ["before"]);
    }
}

/// Returns a cluster in which the last write before the disk loss reached only the third zone. That
/// zone's replication is stalled when the disk is replaced.
fn lose_disk_with_last_write_in_third_zone() -> SimulatedZones {
    let mut world = cluster_with_keys(Policy::default());
    world.connect();
    world.isolated[OTHER] = true;
    world.write(LOST, "last", "acknowledged").unwrap();
    world.run(500);
    world.isolated[OTHER] = false;
    world.script.stalled_sender = Some(THIRD);
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_admitted(&mut world);
    world
}

#[test]
fn rebuild_waits_for_every_zone_that_may_have_an_acknowledged_write() {
    let mut world = lose_disk_with_last_write_in_third_zone();
    world.run(30_000);
    let read = world.get(LOST, "last", ReadLevel::Linearizable);
    assert_eq!(read, Err(Error::DiskLost));
    world.write(LOST, "since", "taken").unwrap();
    world.script.stalled_sender = None;
    world.run(10_000);
    let read = world.get(LOST, "last", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["acknowledged"]);
}

#[test]
fn rebuild_does_not_wait_for_a_retired_zone() {
    let mut world = lose_disk_with_last_write_in_third_zone();
    world.run(10_000);
    world.isolated[THIRD] = true;
    world.run(10_000);
    let name = world.nodes[OTHER].core.as_ref().unwrap().catalog().zones[&ZoneId(3)].clone();
    let retire = Request::from(NodeRequest::ZoneRetire { name, force: true });
    world.request_within(OTHER, retire, 2_000).unwrap();
    world.run(10_000);
    let read = world.get(LOST, "k1", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["before"]);
}

#[test]
fn isolated_zone_does_not_consider_its_rebuild_complete() {
    let mut world = cluster_with_keys(Policy::default());
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_admitted(&mut world);
    world.isolated[LOST] = true;
    world.restart(LOST);
    world.run(30_000);
    let read = world.get(LOST, "k1", ReadLevel::Linearizable);
    assert_eq!(read, Err(Error::DiskLost));
    world.isolated[LOST] = false;
    world.run(10_000);
    let read = world.get(LOST, "k1", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["before"]);
}

#[test]
fn mirrors_keep_the_data_of_a_wiped_home_zone_and_can_be_promoted() {
    let mut world = mirrored_cluster();
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_admitted(&mut world);
    // Run for many mirror intervals, to check that the empty home zone is never mirrored.
    world.run(30_000);
    assert_eq!(world.write(LOST, "k0", "since"), Err(Error::DiskLost));
    for n in 0..KEYS {
        let mirror = world.get(OTHER, &format!("k{n}"), ReadLevel::Eventual);
        assert_eq!(mirror.unwrap(), ["before"]);
    }
    let rejected = request_alter(&mut world, failover());
    assert!(
        matches!(rejected, Err(Error::InvalidArgument { .. })),
        "it would never end: {rejected:?}"
    );
    request_alter(&mut world, promote()).unwrap();
    world.run(20_000);
    world.write(OTHER, "k0", "since").unwrap();
    for n in 1..KEYS {
        let home = world.get(OTHER, &format!("k{n}"), ReadLevel::Linearizable);
        assert_eq!(home.unwrap(), ["before"]);
    }
    let recovery = divergence(&world).unwrap().recovery;
    assert_eq!(
        recovery,
        WriteRecoveryStatus::Pending,
        "what is lost has not come back"
    );
    request_alter(&mut world, AlterAction::AbandonRecovery).unwrap();
    world.run(20_000);
    assert_eq!(
        divergence(&world).unwrap().recovery,
        WriteRecoveryStatus::Abandoned
    );
    for n in 1..KEYS {
        let mirror = world.get(LOST, &format!("k{n}"), ReadLevel::Eventual);
        assert_eq!(mirror.unwrap(), ["before"]);
    }
}

#[test]
fn home_zone_wiped_during_a_failover_does_not_hand_over_an_empty_keyspace() {
    let mut world = mirrored_cluster();
    world.isolated[LOST] = true;
    // The control group may have to elect a new leader.
    world.run(10_000);
    request_alter(&mut world, failover()).unwrap();
    world.run(1_000);
    world.isolated[LOST] = false;
    world.replace_disk(LOST, MemoryEngine::new());
    run_until_admitted(&mut world);
    world.run(30_000);
    let mirror = world.get(OTHER, "k1", ReadLevel::Eventual);
    assert_eq!(mirror.unwrap(), ["before"], "the name has not moved");
    request_alter(&mut world, AlterAction::Cancel).unwrap();
    request_alter(&mut world, promote()).unwrap();
    world.run(20_000);
    for n in 0..KEYS {
        let home = world.get(OTHER, &format!("k{n}"), ReadLevel::Linearizable);
        assert_eq!(home.unwrap(), ["before"]);
    }
}
