//! Tests of zones with several nodes while one of them is down: mirrors, reads and watches.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::api::internal_requests::InternalRequest;
use meridian_core::api::mirror::MirrorRequest;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, Query, Read, ReadLevel, ReadResult, Request, Response, ShardRequest,
};
use meridian_core::api::watch::{ChangesQuery, ChangesRequest, WatchResult};
use meridian_core::catalog::{AckRequirement, Mode, Policy, shard_of};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::reads::watch::ChangePosition;
use meridian_core::{Error, Input};

use crate::cores;
use crate::three_zones::{SimulatedZones, ZONES};

const SHARDS: u16 = 5;
const KEYS: usize = 20;

/// Enough time to detect a node that is down, and to mirror a few cuts afterwards.
const SETTLE_MS: u64 = 8_000;

fn new_cluster(per_zone: usize, policy: Policy) -> SimulatedZones {
    let mut world = SimulatedZones::with_zone_size(per_zone, SHARDS, policy);
    world.connect();
    world
}

/// Returns a cluster whose first zone is the home of a `snapshot` keyspace.
fn mirrored_cluster(per_zone: usize) -> SimulatedZones {
    let policy = Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: 500,
        ..Policy::default()
    };
    new_cluster(per_zone, policy)
}

fn sync_policy(ack: AckRequirement) -> Policy {
    Policy {
        mode: Mode::Sync,
        ack,
        ..Policy::default()
    }
}

fn key(number: usize) -> String {
    format!("key{number}")
}

/// Writes every key through `node`. A first attempt may only find the leader.
fn write_all(world: &mut SimulatedZones, node: usize, text: &str) {
    for number in 0..KEYS {
        let first = world.write(node, &key(number), text);
        first
            .or_else(|_| world.write(node, &key(number), text))
            .unwrap();
    }
}

fn read(keyspace: KeyspaceId, level: ReadLevel, query: Query) -> Request {
    Request::from(Read {
        keyspace,
        level,
        query,
        session: None,
    })
}

/// Reads every key through `node`, each with a single request.
#[track_caller]
fn assert_all_read(world: &mut SimulatedZones, node: usize, level: ReadLevel, text: Option<&str>) {
    for number in 0..KEYS {
        let query = Query::Get {
            key: key(number).into(),
        };
        let response = world.request_within(node, read(world.keyspace(node), level, query), 3_000);
        let Ok(Response::Read(result)) = response else {
            panic!("node {node}, key {number}: {response:?}")
        };
        let ReadResult::Key(set) = result.without_mirror_stamp() else {
            panic!("node {node}, key {number}: not a key")
        };
        let value = set
            .siblings()
            .iter()
            .find_map(|sibling| sibling.content.value());
        assert_eq!(
            value.map(Bytes::as_ref),
            text.map(str::as_bytes),
            "node {node}, key {number}"
        );
    }
}

fn stop(world: &mut SimulatedZones, node: usize) {
    world.stop(node);
}

fn missing_replicas(world: &SimulatedZones, node: usize) -> usize {
    let health = world.nodes[node].core.as_ref().unwrap().replica_health();
    health.missing.values().sum()
}

#[test]
fn mirror_serves_and_advances_with_any_one_node_down() {
    for per_zone in [2, 3, 5] {
        let mut world = mirrored_cluster(per_zone);
        let zone = per_zone..2 * per_zone;
        write_all(&mut world, 0, "start");
        let mut previous = "start".to_owned();
        for down in zone.clone() {
            world.run(SETTLE_MS);
            stop(&mut world, down);
            let live = zone.clone().filter(|node| *node != down);
            // The node is not known to be down yet.
            assert_all_read(
                &mut world,
                live.clone().next().unwrap(),
                ReadLevel::Eventual,
                Some(&previous),
            );
            previous = format!("without {down}");
            write_all(&mut world, 0, &previous);
            world.run(SETTLE_MS);
            for node in live {
                let level = ReadLevel::Bounded { max_age_ms: 2_000 };
                assert_all_read(&mut world, node, level, Some(&previous));
            }
            world.restart(down);
        }
    }
}

#[test]
fn read_of_all_zones_succeeds_before_a_failed_mirror_node_counts_as_down() {
    for down in 3..6 {
        let mut world = mirrored_cluster(3);
        write_all(&mut world, 0, "v");
        world.run(SETTLE_MS);
        stop(&mut world, down);
        for number in 0..KEYS {
            let key = key(number).into();
            let level = ReadLevel::Zones { count: 3 };
            let request = read(world.keyspace(0), level, Query::Get { key });
            let response = world.request_within(0, request, 100);
            assert!(response.is_ok(), "without node {down}: {response:?}");
        }
    }
}

#[test]
fn mirror_abandons_the_cut_of_a_home_node_that_is_down() {
    for (down, delay_ms) in (0..3).flat_map(|down| [0, 100, 200, 300, 400].map(|ms| (down, ms))) {
        let mut world = mirrored_cluster(3);
        write_all(&mut world, 0, "v");
        world.run(1_000 + delay_ms);
        stop(&mut world, down);
        world.run(12_000);
        let level = ReadLevel::Bounded { max_age_ms: 2_000 };
        assert_all_read(&mut world, 3, level, Some("v"));
    }
}

#[test]
fn returning_mirror_node_catches_up_within_its_zone_and_sees_the_deletes() {
    let mut world = mirrored_cluster(3);
    write_all(&mut world, 0, "old");
    world.run(SETTLE_MS);
    stop(&mut world, 3);
    for number in 0..KEYS {
        world.delete(0, &key(number)).unwrap();
    }
    world.run(30_000);
    world.restart(3);
    // The home zone is unreachable, so the node can only copy from its neighbours.
    (0..3).for_each(|node| world.isolated[node] = true);
    world.run(SETTLE_MS);
    assert_eq!(missing_replicas(&world, 3), 0);
    stop(&mut world, 4);
    assert_all_read(&mut world, 3, ReadLevel::Eventual, None);
}

#[test]
fn mirror_node_with_an_empty_disk_is_refilled_while_reads_continue() {
    let mut world = mirrored_cluster(3);
    write_all(&mut world, 0, "kept");
    world.run(SETTLE_MS);
    world.replace_disk(3, meridian_storage::MemoryEngine::new());
    assert_all_read(&mut world, 4, ReadLevel::Eventual, Some("kept"));
    world.run(20_000);
    assert_eq!(missing_replicas(&world, 3), 0);
    stop(&mut world, 4);
    assert_all_read(&mut world, 3, ReadLevel::Eventual, Some("kept"));
}

#[test]
fn node_that_briefly_misses_the_pointer_still_finds_its_generation() {
    let mut world = mirrored_cluster(3);
    write_all(&mut world, 0, "v");
    world.run(SETTLE_MS);
    world.blocked_links = [(3, 5), (5, 3)].into();
    world.run(1_800);
    assert_all_read(&mut world, 5, ReadLevel::Eventual, Some("v"));
}

#[test]
fn standby_replicas_add_no_traffic_between_zones() {
    let bytes = [1, 3].map(|per_zone| {
        let mut world = mirrored_cluster(per_zone);
        world.run(SETTLE_MS);
        world.script.cross_zone_bytes = 0;
        write_all(&mut world, 0, &"v".repeat(10_000));
        world.run(2_000);
        world.script.cross_zone_bytes
    });
    assert!(
        bytes[0] >= 2 * KEYS * 10_000 && bytes[1] < bytes[0] * 11 / 10,
        "{bytes:?}"
    );
}

#[test]
fn mirror_is_promoted_while_its_first_node_is_down() {
    let mut world = mirrored_cluster(3);
    stop(&mut world, 3);
    write_all(&mut world, 0, "last");
    world.run(SETTLE_MS);
    let alter = KeyspaceAlter {
        name: "default".to_owned(),
        request: AlterAction::Promote {
            zone: ZoneId(2),
            force: true,
        },
        local_zone: ZoneId(2),
    };
    world
        .request_within(4, Request::from(alter), 3_000)
        .unwrap();
    world.run(30_000);
    let catalog = world.nodes[4].core.as_ref().unwrap().catalog();
    assert_eq!(
        catalog.keyspace_named("default").unwrap().policy.home,
        Some(ZoneId(2))
    );
    assert_all_read(&mut world, 4, ReadLevel::Linearizable, Some("last"));
}

/// The node returns without the cut that its zone serves, and is asked to fill the new home zone.
#[test]
fn mirror_is_promoted_from_the_node_that_has_its_data() {
    let mut world = mirrored_cluster(3);
    write_all(&mut world, 0, "first");
    world.run(SETTLE_MS);
    stop(&mut world, 4);
    write_all(&mut world, 0, "last");
    world.run(SETTLE_MS);

    world.script.delay_if = Some(|_, envelope| {
        matches!(&envelope.message, PeerMessage::Forward { request, .. }
            if matches!(&**request, Request::Internal(inner) if envelope.from == 4 && is_page_fetch(inner)))
    });
    world.restart(4);
    world.run(SETTLE_MS);
    let alter = KeyspaceAlter {
        name: "default".to_owned(),
        request: AlterAction::Promote {
            zone: ZoneId(2),
            force: true,
        },
        local_zone: ZoneId(2),
    };
    world.request_within(3, alter, 3_000).unwrap();
    world.run(30_000);

    assert!(
        !world.intercepted.is_empty(),
        "the node never tried to catch up"
    );
    let catalog = world.catalog();
    assert_eq!(
        catalog.keyspace_named("default").unwrap().policy.home,
        Some(ZoneId(2))
    );
    assert_all_read(&mut world, 3, ReadLevel::Linearizable, Some("last"));
}

const fn is_page_fetch(request: &InternalRequest) -> bool {
    matches!(
        request,
        InternalRequest::MirrorFetch(_)
            | InternalRequest::MirrorReplicaFetch { .. }
            | InternalRequest::MirrorPartnerFetch(_)
    )
}

#[test]
fn cut_on_demand_skips_a_node_that_is_down_but_not_a_zone() {
    let mut world = mirrored_cluster(3);
    let cut_now = |world: &mut SimulatedZones| {
        world.run(SETTLE_MS);
        let (keyspace, request) = (world.keyspace(0), MirrorRequest::CutNow);
        world.request_within(
            0,
            Request::Shard(ShardRequest::Mirrors { keyspace, request }),
            5_000,
        )
    };
    stop(&mut world, 3);
    cut_now(&mut world).unwrap();
    (4..6).for_each(|node| stop(&mut world, node));
    assert!(matches!(
        cut_now(&mut world),
        Err(Error::DeadlineExceeded { .. })
    ));
}

#[test]
fn mirror_rejects_reads_of_a_shard_whose_two_replicas_are_down() {
    let mut world = mirrored_cluster(3);
    write_all(&mut world, 0, "v");
    world.run(SETTLE_MS);
    (3..5).for_each(|node| stop(&mut world, node));
    world.run(SETTLE_MS);
    let request = read(
        world.keyspace(5),
        ReadLevel::Eventual,
        Query::Digest { shard: ShardId(0) },
    );
    assert!(world.request_within(5, request, 3_000).is_err());
}

#[test]
fn first_reads_of_a_sync_keyspace_succeed_with_a_node_down() {
    for down in 0..3 {
        let mut world = new_cluster(3, sync_policy(AckRequirement::Majority));
        let via = (down + 1) % 3;
        write_all(&mut world, via, "v");
        world.run(1_000);
        stop(&mut world, down);
        assert_all_read(&mut world, via, ReadLevel::Eventual, Some("v"));
        world.run(15_000);
        assert_all_read(
            &mut world,
            (down + 2) % 3,
            ReadLevel::Linearizable,
            Some("v"),
        );
    }
}

/// Returns a node of the first zone without a replica of the shard of `key(0)`, which has just
/// forwarded a write of that key, and the shard's leader.
fn forwarder_and_leader(world: &mut SimulatedZones) -> (usize, usize) {
    let (keyspace, shard) = (world.keyspace(0), shard_of(key(0).as_bytes(), SHARDS));
    let leader_at = |node: usize| {
        world.nodes[node]
            .core
            .as_ref()
            .unwrap()
            .shard_leader(keyspace, shard)
    };
    let forwarder = (0..5).find(|node| leader_at(*node).is_none()).unwrap();
    let leader = cores::index((0..5).find_map(leader_at).unwrap());
    write_all(world, forwarder, "v");
    (forwarder, leader)
}

#[test]
fn request_to_a_dead_leader_fails_as_soon_as_the_node_counts_as_down() {
    for is_announced in [false, true] {
        let mut world = new_cluster(5, Policy::default());
        let (forwarder, leader) = forwarder_and_leader(&mut world);
        stop(&mut world, leader);
        let write = world.write_request(forwarder, &key(0), "v");
        let id = world.send(forwarder, write);
        let node = cores::node_id(leader);
        if is_announced {
            let condition = NodeCondition::Stopping;
            world.input(forwarder, Input::NodeCondition { node, condition });
        }
        world.input(
            forwarder,
            Input::VersionAnnounced {
                node,
                announcement: None,
            },
        );
        world.run(100);
        if !is_announced {
            assert_eq!(
                world.take_response(id),
                None,
                "a broken link alone proves nothing"
            );
            world.run(4_500);
        }
        let response = world.take_response(id);
        assert!(
            matches!(response, Some(Err(Error::OutcomeUnknown { .. }))),
            "{response:?}"
        );
    }
}

/// Returns a cluster with a `sync` keyspace and two nodes per zone, a node without a replica of the
/// shard of `key(0)`, and the follower in that node's zone.
fn forwarder_and_follower() -> (SimulatedZones, usize, usize) {
    let mut world = new_cluster(2, sync_policy(AckRequirement::Majority));
    let (keyspace, shard) = (world.keyspace(0), shard_of(key(0).as_bytes(), SHARDS));
    let leader_at = |node: usize| {
        let core = world.nodes[node].core.as_ref().unwrap();
        core.shard_leader(keyspace, shard).map(cores::index)
    };
    let is_follower = |node: &usize| leader_at(*node).is_some_and(|leader| leader != *node);
    let follower = (0..2 * ZONES).find(is_follower).unwrap();
    let forwarder = follower ^ 1;
    assert_eq!(leader_at(forwarder), None);
    write_all(&mut world, forwarder, "v");
    (world, forwarder, follower)
}

fn announce(world: &mut SimulatedZones, to: usize, from: usize, condition: NodeCondition) {
    let node = cores::node_id(from);
    world.input(to, Input::NodeCondition { node, condition });
}

fn close_link(world: &mut SimulatedZones, to: usize, from: usize) {
    let (node, announcement) = (cores::node_id(from), None);
    world.input(to, Input::VersionAnnounced { node, announcement });
}

/// Sends a write of `key(0)` to `node`, and returns the nodes to which it is forwarded.
fn write_receivers(world: &mut SimulatedZones, node: usize) -> Vec<usize> {
    let request = world.write_request(node, &key(0), "w");
    world.deliver_all();
    world.submit(node, request);
    world.messages.iter().map(|envelope| envelope.to).collect()
}

#[test]
fn writes_bypass_the_replica_of_their_zone_only_while_its_node_is_stopping() {
    for is_cancelled in [false, true] {
        let (mut world, forwarder, follower) = forwarder_and_follower();
        announce(&mut world, forwarder, follower, NodeCondition::Stopping);
        if is_cancelled {
            announce(&mut world, forwarder, follower, NodeCondition::Healthy);
        }
        let receivers = write_receivers(&mut world, forwarder);
        assert_eq!(receivers.len(), 1);
        assert_eq!(receivers == [follower], is_cancelled);
    }
}

#[test]
fn stopped_node_stays_down_while_peers_still_report_it_as_reachable() {
    let (mut world, forwarder, follower) = forwarder_and_follower();
    announce(&mut world, forwarder, follower, NodeCondition::Stopping);
    stop(&mut world, follower);
    close_link(&mut world, forwarder, follower);
    // Without the condition, only the node's being down keeps the writes away from it.
    announce(&mut world, forwarder, follower, NodeCondition::Healthy);
    for elapsed_ms in (0..SETTLE_MS).step_by(200) {
        let write = world.write_request(forwarder, &key(0), "w");
        let response = world.request(forwarder, write);
        assert!(
            matches!(response, Some(Ok(Response::Written(_)))),
            "after {elapsed_ms} ms: {response:?}"
        );
        world.run(200);
    }
}

#[test]
fn node_that_announced_a_stop_but_is_only_disconnected_is_reached_through_a_relay() {
    let mut world = new_cluster(5, Policy::default());
    let (forwarder, leader) = forwarder_and_leader(&mut world);
    announce(&mut world, forwarder, leader, NodeCondition::Stopping);
    world
        .blocked_links
        .extend([(forwarder, leader), (leader, forwarder)]);
    close_link(&mut world, forwarder, leader);
    world.run(SETTLE_MS);
    let first = world.write(forwarder, &key(0), "w");
    first
        .or_else(|_| world.write(forwarder, &key(0), "w"))
        .unwrap();
}

/// Returns the request of a watch on `node` for the changes of the first shard.
fn changes_request(world: &SimulatedZones, node: usize, request: ChangesRequest) -> Request {
    let (keyspace, core) = (
        world.keyspace(node),
        world.nodes[node].core.as_ref().unwrap(),
    );
    let group = core
        .catalog()
        .serving_group(keyspace, ShardId(0), ZoneId(1))
        .unwrap()
        .id;
    let query = Query::Changes(Box::new(ChangesQuery { group, request }));
    read(keyspace, ReadLevel::Eventual, query)
}

fn position(response: Result<Response, Error>) -> ChangePosition {
    match response {
        Ok(Response::Read(ReadResult::Changes(WatchResult::Page { through, .. }))) => through,
        other => panic!("not a position: {other:?}"),
    }
}

#[test]
fn every_node_can_wait_for_the_next_change_of_a_shard() {
    let mut world = new_cluster(5, Policy::default());
    for node in 0..5 {
        let current = changes_request(&world, node, ChangesRequest::Position);
        let known = position(world.request_within(node, current, 3_000));
        let next = changes_request(&world, node, ChangesRequest::NextPosition(known));
        let idle = world.request_within(node, next.clone(), 3_000);
        assert!(matches!(idle, Err(Error::Stale { .. })), "{idle:?}");
        let poll = world.send(node, next);
        assert_eq!(world.take_response(poll), None);
        for number in 0..KEYS {
            let write = world.write_request(0, &key(number), "v");
            world.send(0, write);
        }
        world.run(100);
        assert!(position(world.take_response(poll).unwrap()).is_after(known));
    }
}

#[test]
fn mirror_zone_rejects_a_watch_and_names_the_home_zone() {
    let mut world = mirrored_cluster(3);
    let request = changes_request(&world, 3, ChangesRequest::Position);
    let rejected = world.request(3, request.clone());
    assert!(
        matches!(rejected, Some(Err(Error::NotHomeZone { .. }))),
        "{rejected:?}"
    );
    position(world.request_within(3, request.with_forwarding(true), 3_000));
}

#[test]
fn announced_restart_does_not_block_writes_that_need_all_zones() {
    let mut world = new_cluster(3, sync_policy(AckRequirement::All));
    let (node, condition) = (cores::node_id(4), NodeCondition::Stopping);
    let required = |world: &SimulatedZones| {
        let catalog = world.nodes[0].core.as_ref().unwrap().catalog();
        catalog.groups_requiring(node).count()
    };
    assert!(required(&world) > 0);
    for other in 0..3 * ZONES {
        world.input(other, Input::NodeCondition { node, condition });
    }
    world.run(20_000);
    assert_eq!(required(&world), 0);
    stop(&mut world, 4);
    world.run(SETTLE_MS);
    write_all(&mut world, 0, "v");
}

#[test]
fn unannounced_crash_blocks_the_writes_that_need_all_zones() {
    let mut world = new_cluster(3, sync_policy(AckRequirement::All));
    stop(&mut world, 4);
    world.run(SETTLE_MS);
    let writes = (0..KEYS).map(|number| {
        let write = world.write_request(0, &key(number), "v");
        world.request_within(0, write, 3_000)
    });
    let errors: Vec<Error> = writes.filter_map(Result::err).collect();
    assert!(
        errors
            .iter()
            .any(|error| matches!(error, Error::ZonesShort { .. })),
        "{errors:?}"
    );
}

#[test]
fn write_that_waits_for_a_zone_during_a_leadership_transfer_succeeds_when_retried() {
    let mut world = new_cluster(1, sync_policy(AckRequirement::All));
    write_all(&mut world, 0, "v");
    let (keyspace, shard) = (world.keyspace(0), shard_of(key(0).as_bytes(), SHARDS));
    let node = world.nodes[0]
        .core
        .as_ref()
        .unwrap()
        .shard_leader(keyspace, shard)
        .unwrap();
    let (leader, slow) = (cores::index(node), (cores::index(node) + 1) % ZONES);
    world.isolated[slow] = true;
    let write = world.write_request(leader, &key(0), "w");
    let id = world.send(leader, write.clone());
    assert_eq!(world.take_response(id), None);
    // The leader must not choose the unreachable replica as its successor.
    for node in [node, cores::node_id(slow)] {
        let condition = NodeCondition::Stopping;
        world.input(leader, Input::NodeCondition { node, condition });
    }
    world.run(500);
    let response = world.take_response(id);
    assert!(
        matches!(response, Some(Err(Error::OutcomeUnknown { .. }))),
        "{response:?}"
    );
    world.isolated[slow] = false;
    world.run(3_000);
    let Ok(Response::Written(receipt)) = world.request_within(leader, write, 3_000) else {
        panic!("the retry failed")
    };
    assert!(
        receipt.repeated && receipt.zones.len() == ZONES,
        "{receipt:?}"
    );
}
