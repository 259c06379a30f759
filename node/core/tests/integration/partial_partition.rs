//! Tests for partial partitions, in which a node loses its links to other zones while the other
//! nodes of its zone keep theirs.
//!
//! Each zone has three nodes. The cores use in-memory engines and simulated time, and messages are
//! delivered without delay.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_core::api::request::{LocalRequest, ReadLevel, Request, Response};
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{GroupId, KeyspaceId};
use meridian_storage::MemoryEngine;

use crate::three_zones::{SimulatedZones, TICK_MS, ZONES};

const PER_ZONE: usize = 3;

/// Enough time for the nodes to detect unreachable peers and to send the pending writes.
const RECOVERY_MS: u64 = 8_000;

/// A set of directed links, each as `(from, to)`.
type DirectedLinks = BTreeSet<(usize, usize)>;

fn new_cluster(policy: Policy) -> SimulatedZones {
    let mut world = SimulatedZones::with_zone_size(PER_ZONE, 4, policy);
    world.connect();
    world
}

fn policy_for(mode: Mode) -> Policy {
    let policy = Policy {
        mode,
        ..Policy::default()
    };
    match mode {
        Mode::Snapshot => Policy {
            home: Some(ZoneId(1)),
            interval_ms: 500,
            ..policy
        },
        Mode::Async | Mode::Sync => policy,
    }
}

fn nodes_of(zone: usize) -> std::ops::Range<usize> {
    zone * PER_ZONE..(zone + 1) * PER_ZONE
}

/// Returns the links from each of `nodes` to every node of `zone`.
fn links_to_zone(nodes: impl IntoIterator<Item = usize>, zone: usize) -> DirectedLinks {
    let links = |node| nodes_of(zone).map(move |other| (node, other));
    nodes.into_iter().flat_map(links).collect()
}

fn reversed(links: &DirectedLinks) -> DirectedLinks {
    links.iter().map(|(from, to)| (*to, *from)).collect()
}

/// Returns each data group with its leader, as reported by the leaders themselves.
fn leaders(world: &mut SimulatedZones) -> BTreeSet<(GroupId, usize)> {
    let mut found = BTreeSet::new();
    for node in 0..ZONES * PER_ZONE {
        let Some(Ok(Response::Groups(groups))) =
            world.request(node, Request::Local(LocalRequest::Groups))
        else {
            panic!("no answer of node {node}")
        };
        let led = groups.into_iter().filter(|group| group.is_leader);
        let led = led.filter(|group| group.group.keyspace != KeyspaceId::CONTROL);
        found.extend(led.map(|group| (group.group, node)));
    }
    found
}

/// Writes several keys per shard through a node of the first zone, and returns the keys.
fn write_keys(world: &mut SimulatedZones, round: usize) -> Vec<String> {
    let keys: Vec<String> = (0..12).map(|n| format!("{round}-{n}")).collect();
    for key in &keys {
        world.write(1, key, "v").unwrap();
    }
    keys
}

fn missing_keys(world: &mut SimulatedZones, zone: usize, keys: &[String]) -> Vec<String> {
    let node = zone * PER_ZONE + 1;
    let is_missing = |key: &&String| {
        let read = world.get(node, key, ReadLevel::Eventual);
        read.unwrap_or_default().is_empty()
    };
    keys.iter().filter(is_missing).cloned().collect()
}

/// Blocks the given links, then asserts that new writes reach every zone within `RECOVERY_MS` and
/// that no leader changes.
fn assert_replicates_despite(world: &mut SimulatedZones, blocked: &DirectedLinks) {
    let before = leaders(world);
    world.blocked_links.clone_from(blocked);
    for round in 0..2 {
        let keys = write_keys(world, round);
        world.run(RECOVERY_MS);
        for zone in 0..ZONES {
            assert_eq!(
                missing_keys(world, zone, &keys),
                [""; 0],
                "{zone}: {blocked:?}"
            );
        }
    }
    assert_eq!(leaders(world), before, "{blocked:?}");
    assert_eq!(world.script.damage_reports, Vec::<String>::new());
}

#[test]
fn writes_of_a_partitioned_node_reach_every_zone_through_relays() {
    for node in nodes_of(0) {
        let outbound: DirectedLinks = (1..ZONES)
            .flat_map(|zone| links_to_zone([node], zone))
            .collect();
        let both = outbound.union(&reversed(&outbound)).copied().collect();
        for blocked in [
            reversed(&outbound),
            both,
            links_to_zone([node], 2),
            outbound,
        ] {
            assert_replicates_despite(&mut new_cluster(policy_for(Mode::Async)), &blocked);
        }
    }
}

/// Two nodes in different zones can each reach only their own zone, so a message between them must
/// be relayed by another node in each zone.
#[test]
fn two_partitioned_nodes_in_different_zones_reach_each_other() {
    let partition = |node, zones: [usize; 2]| -> DirectedLinks {
        let outbound: DirectedLinks = zones
            .into_iter()
            .flat_map(|zone| links_to_zone([node], zone))
            .collect();
        outbound.union(&reversed(&outbound)).copied().collect()
    };
    let both: DirectedLinks = partition(0, [1, 2])
        .union(&partition(3, [0, 2]))
        .copied()
        .collect();
    assert_replicates_despite(&mut new_cluster(policy_for(Mode::Async)), &both);
}

#[test]
fn mirroring_continues_when_a_home_or_mirror_node_is_partitioned() {
    for node in [0, 4] {
        let zones = (0..ZONES).filter(|zone| !nodes_of(*zone).contains(&node));
        let outbound: DirectedLinks = zones.flat_map(|zone| links_to_zone([node], zone)).collect();
        let blocked = outbound.union(&reversed(&outbound)).copied().collect();
        assert_replicates_despite(&mut new_cluster(policy_for(Mode::Snapshot)), &blocked);
    }
}

/// Leaders may change in this test: when a node is partitioned, a Raft group either elects a leader
/// that its other members can reach, or keeps its current one.
#[test]
fn sync_writes_reach_all_zones_whichever_node_is_partitioned() {
    for node in 0..ZONES * PER_ZONE {
        let mut world = new_cluster(policy_for(Mode::Sync));
        let zones = (0..ZONES).filter(|zone| !nodes_of(*zone).contains(&node));
        let outbound: DirectedLinks = zones.flat_map(|zone| links_to_zone([node], zone)).collect();
        world.blocked_links = outbound.union(&reversed(&outbound)).copied().collect();
        world.run(RECOVERY_MS);
        let keys = write_keys(&mut world, 0);
        world.run(RECOVERY_MS);
        for zone in 0..ZONES {
            assert_eq!(
                missing_keys(&mut world, zone, &keys),
                [""; 0],
                "{zone}, {node}"
            );
        }
    }
}

/// The node may lead a shard of which its neighbours have no replica.
#[test]
fn sync_writes_succeed_beside_a_node_that_is_cut_off_from_its_zone() {
    for node in [0, 2] {
        let mut world = new_cluster(policy_for(Mode::Sync));
        let mut outbound = links_to_zone([node], 0);
        outbound.remove(&(node, node));
        world.blocked_links = outbound.union(&reversed(&outbound)).copied().collect();
        world.run(RECOVERY_MS);

        let keys = write_keys(&mut world, 0);
        world.run(RECOVERY_MS);
        for zone in 0..ZONES {
            assert_eq!(missing_keys(&mut world, zone, &keys), [""; 0], "{node}");
        }
    }
}

#[test]
fn fully_partitioned_zone_stays_isolated_and_keeps_its_leaders() {
    let mut world = new_cluster(policy_for(Mode::Async));
    let before = leaders(&mut world);
    let outbound: DirectedLinks = (1..ZONES)
        .flat_map(|zone| links_to_zone(nodes_of(0), zone))
        .collect();
    world.blocked_links = outbound.union(&reversed(&outbound)).copied().collect();
    let keys = write_keys(&mut world, 0);
    world.run(60_000);
    assert_eq!(missing_keys(&mut world, 1, &keys), keys);
    assert_eq!(leaders(&mut world), before);
    world.blocked_links.clear();
    world.run(RECOVERY_MS);
    assert_eq!(missing_keys(&mut world, 1, &keys), [""; 0]);
}

/// A node with an empty disk has no cluster metadata. This one is also cut off from the other
/// zones, so it reaches the metadata group's leader only through nodes that relay its messages.
#[test]
fn partitioned_node_with_an_empty_disk_recovers_all_data() {
    for (node, joins) in nodes_of(0).flat_map(|node| [(node, false), (node, true)]) {
        let mut world = new_cluster(policy_for(Mode::Async));
        world.script.is_joining = joins;
        let keys = write_keys(&mut world, 0);
        world.run(RECOVERY_MS);
        let outbound: DirectedLinks = (1..ZONES)
            .flat_map(|zone| links_to_zone([node], zone))
            .collect();
        world.blocked_links = outbound.union(&reversed(&outbound)).copied().collect();
        world.run(RECOVERY_MS);
        world.replace_disk(node, MemoryEngine::new());
        world.run(30_000);
        let is_missing = |key: &&String| world.siblings(node, key).is_empty();
        assert_eq!(keys.iter().filter(is_missing).count(), 0, "{node} {joins}");
    }
}

#[test]
fn third_zone_relays_between_two_partitioned_zones() {
    let mut world = new_cluster(policy_for(Mode::Snapshot));
    let outbound = links_to_zone(nodes_of(0), 1);
    world.blocked_links = outbound.union(&reversed(&outbound)).copied().collect();
    let keys = write_keys(&mut world, 0);
    world.run(20_000);
    assert_eq!(missing_keys(&mut world, 1, &keys), [""; 0]);
    assert_eq!(missing_keys(&mut world, 2, &keys), [""; 0]);
}

#[test]
fn flapping_link_neither_moves_leaders_nor_stalls_replication() {
    let mut world = new_cluster(policy_for(Mode::Async));
    let before = leaders(&mut world);
    let outbound: DirectedLinks = (1..ZONES)
        .flat_map(|zone| links_to_zone([0], zone))
        .collect();
    let blocked: DirectedLinks = outbound.union(&reversed(&outbound)).copied().collect();
    let mut keys = Vec::new();
    for second in 0..40 {
        world.blocked_links = if second % 4 == 0 {
            DirectedLinks::new()
        } else {
            blocked.clone()
        };
        keys.extend(write_keys(&mut world, second));
        world.run(1_000 - 1_000 % TICK_MS);
    }
    world.blocked_links = blocked;
    world.run(RECOVERY_MS);
    assert_eq!(missing_keys(&mut world, 1, &keys), [""; 0]);
    assert_eq!(leaders(&mut world), before);
}
