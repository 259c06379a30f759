//! Tests for partial partitions, in which a node loses its links to other zones while the other
//! nodes of its zone keep theirs.
//!
//! Each zone has three nodes. The cores use in-memory engines and simulated time, and messages are
//! delivered without delay.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_core::api::request::{ReadLevel, Request, Response};
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{GroupId, KeyspaceId};
use meridian_storage::MemoryEngine;

use crate::three_zones::{TICK_MS, World, ZONES};

const PER_ZONE: usize = 3;

/// Enough time for the nodes to detect unreachable peers and to send the pending writes.
const SOON_MS: u64 = 8_000;

/// A set of directed links, each as `(from, to)`.
type Links = BTreeSet<(usize, usize)>;

fn world(policy: Policy) -> World {
    let mut world = World::of_nodes(PER_ZONE, 4, policy);
    world.rise();
    world
}

fn of(mode: Mode) -> Policy {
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
fn out(nodes: impl IntoIterator<Item = usize>, zone: usize) -> Links {
    let links = |node| nodes_of(zone).map(move |other| (node, other));
    nodes.into_iter().flat_map(links).collect()
}

fn back(links: &Links) -> Links {
    links.iter().map(|(from, to)| (*to, *from)).collect()
}

/// Returns each data group with its leader, as reported by the leaders themselves.
fn leaders(world: &mut World) -> BTreeSet<(GroupId, usize)> {
    let mut found = BTreeSet::new();
    for node in 0..ZONES * PER_ZONE {
        let Some(Ok(Response::Groups(groups))) = world.ask(node, Request::Groups) else {
            panic!("no answer of node {node}")
        };
        let led = groups.into_iter().filter(|group| group.leads);
        let led = led.filter(|group| group.group.keyspace != KeyspaceId::CONTROL);
        found.extend(led.map(|group| (group.group, node)));
    }
    found
}

/// Writes several keys per shard through a node of the first zone, and returns the keys.
fn write(world: &mut World, round: usize) -> Vec<String> {
    let keys: Vec<String> = (0..12).map(|n| format!("{round}-{n}")).collect();
    for key in &keys {
        world.write(1, key, "v").unwrap();
    }
    keys
}

fn lacking(world: &mut World, zone: usize, keys: &[String]) -> Vec<String> {
    let node = zone * PER_ZONE + 1;
    let lacks = |key: &&String| {
        let read = world.get(node, key, ReadLevel::Eventual);
        read.unwrap_or_default().is_empty()
    };
    keys.iter().filter(lacks).cloned().collect()
}

/// Blocks the given links, then asserts that new writes reach every zone within `RECOVERY_MS` and
/// that no leader changes.
fn expect_reached(world: &mut World, cut: &Links) {
    let before = leaders(world);
    world.cut_links.clone_from(cut);
    for round in 0..2 {
        let keys = write(world, round);
        world.run(SOON_MS);
        for zone in 0..ZONES {
            assert_eq!(lacking(world, zone, &keys), [""; 0], "{zone}: {cut:?}");
        }
    }
    assert_eq!(leaders(world), before, "{cut:?}");
    assert_eq!(world.damage, Vec::<String>::new());
}

#[test]
fn what_a_node_writes_that_is_cut_off_reaches_every_zone_by_way_of_its_neighbours() {
    for node in nodes_of(0) {
        let far: Links = (1..ZONES).flat_map(|zone| out([node], zone)).collect();
        let both = far.union(&back(&far)).copied().collect();
        for cut in [back(&far), both, out([node], 2), far] {
            expect_reached(&mut world(of(Mode::Async)), &cut);
        }
    }
}

/// Neither of the two nodes can reach any node in the other's zone, so a message between them needs
/// two relays.
#[test]
fn nodes_of_two_zones_that_are_cut_off_at_once_reach_one_another() {
    let cut = |node, zones: [usize; 2]| -> Links {
        let out: Links = zones
            .into_iter()
            .flat_map(|zone| out([node], zone))
            .collect();
        out.union(&back(&out)).copied().collect()
    };
    let both: Links = cut(0, [1, 2]).union(&cut(3, [0, 2])).copied().collect();
    expect_reached(&mut world(of(Mode::Async)), &both);
}

#[test]
fn mirrors_follow_a_home_and_are_followed_where_single_nodes_are_cut_off() {
    for node in [0, 4] {
        let zones = (0..ZONES).filter(|zone| !nodes_of(*zone).contains(&node));
        let far: Links = zones.flat_map(|zone| out([node], zone)).collect();
        let cut = far.union(&back(&far)).copied().collect();
        expect_reached(&mut world(of(Mode::Snapshot)), &cut);
    }
}

/// Leaders may change in this test: a group either elects a leader that its other members can
/// reach, or keeps its current one.
#[test]
fn a_sync_keyspace_has_its_writes_in_all_zones_whichever_node_is_cut_off() {
    for node in 0..ZONES * PER_ZONE {
        let mut world = world(of(Mode::Sync));
        let zones = (0..ZONES).filter(|zone| !nodes_of(*zone).contains(&node));
        let far: Links = zones.flat_map(|zone| out([node], zone)).collect();
        world.cut_links = far.union(&back(&far)).copied().collect();
        world.run(SOON_MS);
        let keys = write(&mut world, 0);
        world.run(SOON_MS);
        for zone in 0..ZONES {
            assert_eq!(lacking(&mut world, zone, &keys), [""; 0], "{zone}, {node}");
        }
    }
}

#[test]
fn a_zone_that_is_cut_off_as_a_whole_stays_so_and_nobody_hands_over() {
    let mut world = world(of(Mode::Async));
    let before = leaders(&mut world);
    let far: Links = (1..ZONES).flat_map(|zone| out(nodes_of(0), zone)).collect();
    world.cut_links = far.union(&back(&far)).copied().collect();
    let keys = write(&mut world, 0);
    world.run(60_000);
    assert_eq!(lacking(&mut world, 1, &keys), keys);
    assert_eq!(leaders(&mut world), before);
    world.cut_links.clear();
    world.run(SOON_MS);
    assert_eq!(lacking(&mut world, 1, &keys), [""; 0]);
}

/// A node with an empty disk has no catalog, and this one reaches the control group's leader only
/// through relays.
#[test]
fn a_node_that_comes_back_empty_while_it_is_cut_off_gets_everything_back() {
    for (node, joins) in nodes_of(0).flat_map(|node| [(node, false), (node, true)]) {
        let mut world = world(of(Mode::Async));
        world.joins = joins;
        let keys = write(&mut world, 0);
        world.run(SOON_MS);
        let far: Links = (1..ZONES).flat_map(|zone| out([node], zone)).collect();
        world.cut_links = far.union(&back(&far)).copied().collect();
        world.run(SOON_MS);
        world.restore(node, MemoryEngine::new());
        world.run(30_000);
        let lacks = |key: &&String| world.siblings(node, key).is_empty();
        assert_eq!(keys.iter().filter(lacks).count(), 0, "{node} {joins}");
    }
}

/// A third zone that reaches both zones does not relay their messages, so a partition between two
/// zones remains a partition.
#[test]
fn zones_that_are_cut_from_one_another_are_not_joined_by_a_third() {
    let mut world = world(of(Mode::Snapshot));
    let far = out(nodes_of(0), 1);
    world.cut_links = far.union(&back(&far)).copied().collect();
    let keys = write(&mut world, 0);
    world.run(20_000);
    assert_eq!(lacking(&mut world, 1, &keys), keys);
    assert_eq!(lacking(&mut world, 2, &keys), [""; 0]);
}

#[test]
fn a_link_that_comes_and_goes_moves_no_leader_and_holds_nothing_up() {
    let mut world = world(of(Mode::Async));
    let before = leaders(&mut world);
    let far: Links = (1..ZONES).flat_map(|zone| out([0], zone)).collect();
    let cut: Links = far.union(&back(&far)).copied().collect();
    let mut keys = Vec::new();
    for second in 0..40 {
        world.cut_links = if second % 4 == 0 {
            Links::new()
        } else {
            cut.clone()
        };
        keys.extend(write(&mut world, second));
        world.run(1_000 - 1_000 % TICK_MS);
    }
    world.cut_links = cut;
    world.run(SOON_MS);
    assert_eq!(lacking(&mut world, 1, &keys), [""; 0]);
    assert_eq!(leaders(&mut world), before);
}
