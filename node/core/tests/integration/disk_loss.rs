//! Tests for a zone of one or two nodes that loses a disk, in a cluster of three zones.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::api::copies::are_all_there;
use meridian_core::api::node::NodeAsk;
use meridian_core::api::request::{AlterAsk, KeyspaceAlter, ReadLevel, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Divergence, Mode, Policy, PolicyChange, Returned};
use meridian_core::ids::NodeId;
use meridian_core::{Core, Error};
use meridian_storage::MemoryEngine;

use crate::three_zones::{TICK_MS, World};

const KEYS: usize = 300;

/// The zone that loses its disk. `OTHER` and `THIRD` are the remaining zones.
const LOST: usize = 0;
const OTHER: usize = 1;
const THIRD: usize = 2;

fn written(policy: Policy) -> World {
    let mut world = World::with_policy(1, policy);
    for n in 0..KEYS {
        world.write(LOST, &format!("k{n}"), "before").unwrap();
    }
    world.run(2_000);
    world
}

fn mirrored() -> World {
    written(Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 500,
        ..Policy::default()
    })
}

fn put_if_absent(world: &mut World, node: usize, key: &str) -> Result<Response, Error> {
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
        .ask(node, Request::Write(write))
        .unwrap_or(Err(Error::NoQuorum))
}

/// Runs until the wiped node is admitted again, at which point reads in its zone fail with
/// `DiskLost`.
fn until_admitted(world: &mut World) {
    for _ in 0..1_000 {
        world.run(TICK_MS);
        if world.get(LOST, "k0", ReadLevel::Linearizable) == Err(Error::DiskLost) {
            return;
        }
    }
    panic!("never admitted, or it serves what it does not have");
}

fn divergence(world: &World) -> Option<Divergence> {
    let core = world.nodes[OTHER].core.as_ref().unwrap();
    let catalog = core.catalog();
    catalog
        .keyspace_named("default")
        .unwrap()
        .divergence
        .clone()
}

fn operator_asks(world: &mut World, ask: AlterAsk) -> Result<Response, Error> {
    let request = Request::KeyspaceAlter(Box::new(KeyspaceAlter {
        name: "default".to_owned(),
        ask,
        near: ZoneId(2),
    }));
    world.ask(OTHER, request).unwrap()
}

fn failover() -> AlterAsk {
    AlterAsk::Change(PolicyChange {
        home: Some(ZoneId(2)),
        ..PolicyChange::default()
    })
}

fn promote() -> AlterAsk {
    AlterAsk::Promote {
        zone: ZoneId(2),
        force: true,
    }
}

#[test]
fn nothing_is_said_to_be_absent_that_other_zones_have() {
    let mut world = written(Policy::default());
    world.restore(LOST, MemoryEngine::new());
    until_admitted(&mut world);
    for level in [ReadLevel::Linearizable, ReadLevel::Eventual] {
        assert_eq!(world.get(LOST, "k1", level), Err(Error::DiskLost));
    }
    assert_eq!(
        put_if_absent(&mut world, LOST, "k2"),
        Err(Error::DiskLost),
        "another zone has the key"
    );
    world.write(LOST, "k3", "since").unwrap();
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
    assert_eq!(world.everywhere("k3"), ["before", "since"]);
    for n in 4..KEYS {
        assert_eq!(world.everywhere(&format!("k{n}")), ["before"]);
    }
}

/// In a group of two replicas each has every acknowledged write, including the writes that no other
/// zone has received.
#[test]
fn a_zone_of_two_nodes_that_loses_one_disk_loses_nothing() {
    for lost in [0, 1] {
        let mut world = World::of_nodes(2, 1, Policy::default());
        world.rise();
        world.cut = vec![false, false, true, true, true, true];
        world.write(0, "own", "before").unwrap();
        world.restore(lost, MemoryEngine::new());
        world.cut.fill(false);
        world.run(20_000);
        for node in [0, 1] {
            let read = world.get(node, "own", ReadLevel::Linearizable);
            assert_eq!(read.unwrap(), ["before"]);
        }
        world.restore(1 - lost, MemoryEngine::new());
        world.run(20_000);
        let read = world.get(lost, "own", ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"], "the other disk, later");
    }
}

/// Returns whether a disk can be replaced safely, using the same check as `kv node settle`.
fn may_replace_a_disk(world: &World) -> bool {
    let cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
    let said = (1..).map(NodeId).zip(cores.map(Core::copies)).collect();
    let core = world.nodes[0].core.as_ref().unwrap();
    are_all_there(&core.catalog(), &said)
}

/// The cluster starts at the old feature level, as it does for the hour after an upgrade or for as
/// long as no operator finishes the upgrade.
#[test]
fn disks_of_two_nodes_are_replaced_in_turn_once_the_cluster_says_so_whatever_its_level() {
    for lost in [0, 1] {
        let mut world = World::of_nodes(2, 1, Policy::default());
        assert!(may_replace_a_disk(&world));
        world.cut = vec![false, false, true, true, true, true];
        world.write(0, "own", "before").unwrap();
        world.cut.fill(false);
        world.restore(lost, MemoryEngine::new());
        world.run(20_000);
        let read = world.get(lost, "own", ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"]);
        assert!(
            !may_replace_a_disk(&world),
            "the other one would be the last"
        );
        world.rise();
        for next in [1 - lost, lost] {
            assert!(may_replace_a_disk(&world));
            world.restore(next, MemoryEngine::new());
            world.run(20_000);
            let read = world.get(next, "own", ReadLevel::Linearizable);
            assert_eq!(read.unwrap(), ["before"]);
        }
    }
}

/// The leader has started a membership change that removes the other node, and cannot complete that
/// change.
#[test]
fn one_of_two_nodes_that_is_lost_for_good_can_be_drained() {
    for lost in [0, 1] {
        let mut world = World::of_nodes(2, 4, Policy::default());
        world.rise();
        world.write(0, "own", "before").unwrap();
        let change = |world: &mut World, ask| {
            let changed = world.ask(2, Request::Nodes(Box::new(ask)));
            assert!(matches!(changed, Some(Ok(_))), "{changed:?}");
        };
        let name = format!("n{lost}");
        change(&mut world, NodeAsk::Drain { name: name.clone() });
        world.nodes[lost].core = None;
        world.run(10_000);
        world.restore(lost, MemoryEngine::new());
        world.run(30_000);
        change(&mut world, NodeAsk::Remove { name });
        let read = world.get(1 - lost, "own", ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"]);
    }
}

/// Both nodes of the zone lose their disks at the same time, so no member is left to add the other
/// one back to the group.
#[test]
fn a_zone_of_two_nodes_that_loses_both_disks_gets_everything_back() {
    let mut world = World::of_nodes(2, 1, Policy::default());
    world.rise();
    for n in 0..KEYS {
        world.write(0, &format!("k{n}"), "before").unwrap();
    }
    world.run(2_000);
    for node in [0, 1] {
        world.nodes[node].core = None;
    }
    for node in [0, 1] {
        world.restore(node, MemoryEngine::new());
    }
    world.run(30_000);
    for key in ["k0", "k299"] {
        let read = world.get(0, key, ReadLevel::Linearizable);
        assert_eq!(read.unwrap(), ["before"], "{key}");
    }
    world.write(1, "k0", "since").unwrap();
}

fn sync() -> Policy {
    Policy {
        mode: Mode::Sync,
        ..Policy::default()
    }
}

#[test]
fn a_disk_that_is_lost_again_and_again_is_filled_again_as_soon() {
    let mut world = written(sync());
    for n in 0..3 {
        world.restore(LOST, MemoryEngine::new());
        // The wiped node may have been the leader, so allow time for an election.
        world.run(2_000);
        world.write(OTHER, "k0", &format!("since {n}")).unwrap();
        world.run(2_000);
        assert_eq!(world.everywhere("k0"), [format!("since {n}")]);
    }
}

/// The recovery of each group needs a view that another node keeps open.
#[test]
fn a_node_of_many_groups_gets_all_of_them_back_soon() {
    let mut world = World::with_policy(120, sync());
    for n in 0..KEYS {
        world.write(OTHER, &format!("k{n}"), "before").unwrap();
    }
    world.restore(LOST, MemoryEngine::new());
    world.run(15_000);
    for n in 0..KEYS {
        assert_eq!(world.everywhere(&format!("k{n}")), ["before"]);
    }
}

/// Returns a cluster in which the last write before the disk loss reached only the third zone. That
/// zone's replication is stalled when the disk is replaced.
fn lost_with_a_write_in_the_third_zone() -> World {
    let mut world = written(Policy::default());
    world.rise();
    world.cut[OTHER] = true;
    world.write(LOST, "last", "acknowledged").unwrap();
    world.run(500);
    world.cut[OTHER] = false;
    world.replicates_nothing = Some(THIRD);
    world.restore(LOST, MemoryEngine::new());
    until_admitted(&mut world);
    world
}

#[test]
fn a_zone_waits_for_all_that_may_have_what_it_has_acknowledged() {
    let mut world = lost_with_a_write_in_the_third_zone();
    world.run(30_000);
    let read = world.get(LOST, "last", ReadLevel::Linearizable);
    assert_eq!(read, Err(Error::DiskLost));
    world.write(LOST, "since", "taken").unwrap();
    world.replicates_nothing = None;
    world.run(10_000);
    let read = world.get(LOST, "last", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["acknowledged"]);
}

#[test]
fn a_zone_that_is_retired_is_not_waited_for() {
    let mut world = lost_with_a_write_in_the_third_zone();
    world.run(10_000);
    world.cut[THIRD] = true;
    world.run(10_000);
    let name = world.nodes[OTHER].core.as_ref().unwrap().catalog().zones[&ZoneId(3)].clone();
    let retire = Request::Nodes(Box::new(NodeAsk::ZoneRetire { name, force: true }));
    world.ask_for(OTHER, retire, 2_000).unwrap();
    world.run(10_000);
    let read = world.get(LOST, "k1", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["before"]);
}

#[test]
fn a_zone_that_no_other_is_heard_by_does_not_take_itself_for_whole() {
    let mut world = written(Policy::default());
    world.restore(LOST, MemoryEngine::new());
    until_admitted(&mut world);
    world.cut[LOST] = true;
    world.restart(LOST);
    world.run(30_000);
    let read = world.get(LOST, "k1", ReadLevel::Linearizable);
    assert_eq!(read, Err(Error::DiskLost));
    world.cut[LOST] = false;
    world.run(10_000);
    let read = world.get(LOST, "k1", ReadLevel::Linearizable);
    assert_eq!(read.unwrap(), ["before"]);
}

#[test]
fn mirrors_keep_what_a_home_zone_has_lost_and_one_is_promoted() {
    let mut world = mirrored();
    world.restore(LOST, MemoryEngine::new());
    until_admitted(&mut world);
    // Run for many mirror intervals, to check that the empty home zone is never mirrored.
    world.run(30_000);
    assert_eq!(world.write(LOST, "k0", "since"), Err(Error::DiskLost));
    for n in 0..KEYS {
        let mirror = world.get(OTHER, &format!("k{n}"), ReadLevel::Eventual);
        assert_eq!(mirror.unwrap(), ["before"]);
    }
    let refused = operator_asks(&mut world, failover());
    assert!(
        matches!(refused, Err(Error::InvalidArgument { .. })),
        "it would never end: {refused:?}"
    );
    operator_asks(&mut world, promote()).unwrap();
    world.run(20_000);
    world.write(OTHER, "k0", "since").unwrap();
    for n in 1..KEYS {
        let home = world.get(OTHER, &format!("k{n}"), ReadLevel::Linearizable);
        assert_eq!(home.unwrap(), ["before"]);
    }
    let returned = divergence(&world).unwrap().returned;
    assert_eq!(
        returned,
        Returned::Awaited,
        "what is lost has not come back"
    );
    operator_asks(&mut world, AlterAsk::GiveUpReturn).unwrap();
    world.run(20_000);
    assert_eq!(divergence(&world).unwrap().returned, Returned::GivenUp);
    for n in 1..KEYS {
        let mirror = world.get(LOST, &format!("k{n}"), ReadLevel::Eventual);
        assert_eq!(mirror.unwrap(), ["before"]);
    }
}

#[test]
fn a_home_that_loses_its_disk_during_a_failover_hands_over_no_emptiness() {
    let mut world = mirrored();
    world.cut[LOST] = true;
    // The control group may have to elect a new leader.
    world.run(10_000);
    operator_asks(&mut world, failover()).unwrap();
    world.run(1_000);
    world.cut[LOST] = false;
    world.restore(LOST, MemoryEngine::new());
    until_admitted(&mut world);
    world.run(30_000);
    let mirror = world.get(OTHER, "k1", ReadLevel::Eventual);
    assert_eq!(mirror.unwrap(), ["before"], "the name has not moved");
    operator_asks(&mut world, AlterAsk::Cancel).unwrap();
    operator_asks(&mut world, promote()).unwrap();
    world.run(20_000);
    for n in 0..KEYS {
        let home = world.get(OTHER, &format!("k{n}"), ReadLevel::Linearizable);
        assert_eq!(home.unwrap(), ["before"]);
    }
}
