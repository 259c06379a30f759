//! Tests that an election or a restart gives a read no error that clients treat as final.

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{Query, Read, ReadLevel, Request, Response};
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::ShardId;

use crate::three_zones::{SimulatedZones, TICK_MS};

const ALL_ZONES: ReadLevel = ReadLevel::Zones { count: 3 };
const BOUNDED: ReadLevel = ReadLevel::Bounded { max_age_ms: 60_000 };
const MIRROR_NODES: [usize; 3] = [3, 4, 5];
const TIMEOUT_MS: u64 = 2_500;

fn cluster(shards: u16, policy: Policy) -> SimulatedZones {
    let mut world = SimulatedZones::with_zone_size(3, shards, policy);
    world.connect();
    world
}

fn snapshot_policy() -> Policy {
    Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 1_000,
        ..Policy::default()
    }
}

/// Returns the policies in which all zones follow one log.
fn policies_of_one_log() -> impl Iterator<Item = Policy> {
    let sync = Policy {
        mode: Mode::Sync,
        ..Policy::default()
    };
    [sync, snapshot_policy()].into_iter()
}

/// Returns a cluster whose nodes have two cores after a restart.
fn mirrored_cluster() -> SimulatedZones {
    let mut world = cluster(4, snapshot_policy());
    world.script.core_count = 2;
    world
}

fn get(
    world: &mut SimulatedZones,
    node: usize,
    key: usize,
    level: ReadLevel,
) -> Result<Response, Error> {
    let read = Read {
        keyspace: world.keyspace(node),
        level,
        query: Query::Get {
            key: key.to_string().into(),
        },
        session: None,
    };
    world.request_within(node, Request::from(read), TIMEOUT_MS)
}

fn leader(world: &SimulatedZones, node: usize) -> usize {
    world
        .leader(node, world.keyspace(node), ShardId(0))
        .unwrap()
}

#[test]
fn read_of_all_zones_waits_for_an_election_in_any_zone() {
    for first in [0, 3] {
        let mut world = cluster(1, Policy::default());
        let reader = (leader(&world, 0) + 1) % 3;
        world.run(2_000);

        let old_leader = leader(&world, first);
        world.restart(old_leader);
        for _ in 0..20 {
            let response = get(&mut world, reader, 0, ALL_ZONES);
            assert!(response.is_ok(), "node {old_leader}: {response:?}");
            world.run(TICK_MS);
        }
    }
}

#[test]
fn partitioned_node_lets_the_client_retry_a_read_of_zones_on_another() {
    for wait_ms in [0, 8_000] {
        let mut world = cluster(1, Policy::default());
        world.isolate(1);
        world.run(wait_ms);

        let level = ReadLevel::Zones { count: 1 };
        assert_eq!(get(&mut world, 1, 0, level), Err(Error::NoQuorum));
    }
}

#[test]
fn partitioned_node_lets_the_client_retry_a_read_of_zones_in_every_mode() {
    for (policy, node) in
        policies_of_one_log().flat_map(|policy| [3, 4, 5].map(|node| (policy.clone(), node)))
    {
        let mut world = cluster(1, policy.clone());
        world.run(4_000);
        world.isolate(node);
        world.run(8_000);

        let level = ReadLevel::Zones { count: 2 };
        let response = get(&mut world, node, 0, level);
        assert_eq!(response, Err(Error::NoQuorum), "{policy:?}, node {node}");
        let neighbor = if node == 3 { 4 } else { 3 };
        let response = get(&mut world, neighbor, 0, level);
        assert!(response.is_ok(), "{policy:?}, node {node}: {response:?}");
    }
}

#[test]
fn zone_that_reaches_no_other_reports_too_few_zones_on_every_node() {
    for policy in policies_of_one_log() {
        let mut world = cluster(1, policy.clone());
        world.run(4_000);
        (0..3).chain(6..9).for_each(|node| world.stop(node));
        world.run(8_000);

        for node in 3..6 {
            let response = get(&mut world, node, 0, ReadLevel::Zones { count: 2 });
            let is_short = matches!(response, Err(Error::ZonesShort { .. }));
            assert!(is_short, "{policy:?}, node {node}: {response:?}");
        }
    }
}

#[test]
fn read_of_all_zones_names_the_others_if_one_has_no_quorum() {
    let mut world = cluster(1, Policy::default());
    world.stop(3);
    world.stop(4);
    world.run(8_000);

    let zones = vec![ZoneId(1), ZoneId(3)];
    let short = Error::ZonesShort { zones, need: 3 };
    assert_eq!(get(&mut world, 0, 0, ALL_ZONES), Err(short));
}

#[test]
fn restarted_mirror_node_reports_no_staleness_before_it_has_the_age() {
    let mut world = mirrored_cluster();
    for (node, down_ms) in [0, 3_000]
        .into_iter()
        .flat_map(|ms| MIRROR_NODES.map(|node| (node, ms)))
    {
        world.run(8_000);
        world.stop(node);
        world.run(down_ms);
        world.restart(node);

        for elapsed_ms in (0..80).map(|tick| tick * TICK_MS) {
            for key in 0..8 {
                match get(&mut world, node, key, BOUNDED) {
                    Ok(_) => {}
                    Err(Error::NotAdmitted) if elapsed_ms < 2_000 => {}
                    Err(error) => panic!(
                        "node {node}, down for {down_ms} ms, after {elapsed_ms} ms: {error:?}"
                    ),
                }
            }
            world.run(TICK_MS);
        }
    }
}

#[test]
fn mirror_reports_staleness_if_none_of_its_nodes_has_the_age() {
    let mut world = mirrored_cluster();
    (0..3).for_each(|node| world.stop(node));
    for node in MIRROR_NODES {
        world.restart(node);
    }
    world.run(4_000);

    let response = get(&mut world, 3, 0, BOUNDED);
    assert!(matches!(response, Err(Error::Stale { .. })), "{response:?}");
    assert!(get(&mut world, 3, 0, ReadLevel::Eventual).is_ok());
}
