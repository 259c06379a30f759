//! Tests for retiring one of three zones: when the retirement is rejected, that it finishes despite an
//! interrupted anti-entropy round, and how read-your-writes sessions behave afterwards.

use bytes::Bytes;
use meridian_causal::{Dot, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::read_levels::{OnReplicaBehind, ShardSession};
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, LocalRequest, Query, Read, ReadLevel, ReadResult, Request, Response,
};
use meridian_core::catalog::{Mode, Policy, PolicyChange};
use meridian_core::ids::GroupId;
use meridian_core::shard::load_meta;

use crate::alter::request_alter;
use crate::interrupted_copies::is_op_id_request;
use crate::slow_copies::with_policy_and_keys;
use crate::three_zones::{SimulatedZones, ZONES};

/// The version vector counter with which the older release `9b32469` marked a retired zone in
/// session tokens.
const RETIRED_MARKER: u64 = 1 << 48;

fn healthy_cluster() -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world
}

/// Returns the leader of the control group, followed by the two other nodes. Each node is a zone of
/// its own.
fn nodes_leader_first(world: &mut SimulatedZones) -> [usize; ZONES] {
    let Some(Ok(Response::Groups(groups))) = world.request(0, Request::Local(LocalRequest::Groups))
    else {
        panic!("a node reports its groups")
    };
    let control = groups
        .iter()
        .find(|status| status.group == GroupId::CONTROL);
    let leader = usize::try_from(control.unwrap().leader.unwrap().0).unwrap() - 1;
    [0, 1, 2].map(|offset| (leader + offset) % ZONES)
}

fn retire(
    world: &mut SimulatedZones,
    via: usize,
    zone: usize,
    force: bool,
) -> Result<Response, Error> {
    let name = format!("z{}", zone + 1);
    let request = Request::from(NodeRequest::ZoneRetire { name, force });
    world.request_within(via, request, 3_000)
}

fn assert_rejected(world: &mut SimulatedZones, via: usize, zone: usize) {
    let message = retire(world, via, zone, false).unwrap_err().to_string();
    assert!(message.contains("is still running"), "{message}");
}

#[test]
fn no_zone_of_a_healthy_cluster_is_retired_without_force() {
    let mut world = healthy_cluster();
    for (via, zone) in (0..ZONES * ZONES).map(|pair| (pair / ZONES, pair % ZONES)) {
        assert_rejected(&mut world, via, zone);
    }
    let [leader, _, other] = nodes_leader_first(&mut world);
    retire(&mut world, leader, other, true).unwrap();
}

#[test]
fn zone_that_only_a_third_zone_reaches_is_not_retired() {
    let mut world = healthy_cluster();
    let [leader, _, zone] = nodes_leader_first(&mut world);
    world.blocked_links = [(leader, zone), (zone, leader)].into();
    world.run(20_000);
    assert_rejected(&mut world, leader, zone);
}

#[test]
fn brief_contact_with_any_node_blocks_retirement_for_five_seconds() {
    for contact_is_leader in [true, false] {
        let mut world = healthy_cluster();
        let [leader, third, zone] = nodes_leader_first(&mut world);
        let no_contact = if contact_is_leader { third } else { leader };
        world.blocked_links = [(no_contact, zone), (zone, no_contact)].into();
        world.isolated[zone] = true;
        world.run(20_000);
        world.isolated[zone] = false;
        world.run(1_000);
        world.isolated[zone] = true;
        world.run(3_500);
        assert_rejected(&mut world, leader, zone);
        world.run(1_600);
        retire(&mut world, leader, zone, false).unwrap();
    }
}

#[test]
fn split_is_rejected_while_a_zone_is_unreachable_and_accepted_as_soon_as_it_returns() {
    let mut world = healthy_cluster();
    let [leader, _, zone] = nodes_leader_first(&mut world);
    let split = || {
        Request::from(KeyspaceAlter {
            name: "default".to_owned(),
            request: AlterAction::Split { shards: 2 },
            local_zone: ZoneId(1),
        })
    };

    world.isolated[zone] = true;
    world.run(20_000);
    let message = world
        .request_within(leader, split(), 3_000)
        .unwrap_err()
        .to_string();
    assert!(message.contains("has been unreachable"), "{message}");

    world.isolated[zone] = false;
    world.run(1_000);
    world.request_within(leader, split(), 3_000).unwrap();
}

#[test]
fn failed_zone_can_be_retired_after_five_seconds() {
    let mut world = healthy_cluster();
    let [leader, _, zone] = nodes_leader_first(&mut world);
    world.isolated[zone] = true;
    world.run(3_900);
    assert_rejected(&mut world, leader, zone);
    world.run(1_200);
    retire(&mut world, leader, zone, false).unwrap();
}

/// Returns the source zone of the anti-entropy round that `node` has logged, if any.
fn logged_round(world: &SimulatedZones, node: usize) -> Option<ZoneId> {
    let meta = load_meta(&*world.nodes[node].engine, world.group(node));
    meta.unwrap()
        .unwrap()
        .anti_entropy
        .map(|round| round.source)
}

/// Lets a group of a keyspace in two zones begin a round with the successor of an alter. Then cuts off
/// the other zone, and cancels the alter. Returns the group's node and the lost one.
fn with_round_of_a_canceled_alter() -> (SimulatedZones, usize, usize) {
    let policy = Policy {
        zones: vec![ZoneId(1), ZoneId(2)],
        ..Policy::default()
    };
    let mut world = with_policy_and_keys(policy, 1, 10);

    // No round can finish without the op ids.
    world.script.delay_if = Some(|_, envelope| is_op_id_request(envelope));
    let change = PolicyChange {
        mode: Some(Mode::Sync),
        zones: Some((1..=3).map(ZoneId).collect()),
        ..PolicyChange::default()
    };
    request_alter(&mut world, AlterAction::Change(change)).unwrap();
    world.run(3_000);

    let mut envelope = world.intercepted.pop().unwrap();
    let PeerMessage::Replication { body, .. } = &mut envelope.message else {
        panic!("not a replication message")
    };
    *body = ReplicationMessage::NeedsAntiEntropy;
    let (node, lost) = (envelope.to, usize::from(envelope.to == 0));
    world.deliver(envelope);
    world.run(500);
    assert_eq!(logged_round(&world, node), Some(ZoneId::GLOBAL));

    world.isolated[lost] = true;
    world.run(5_000);
    let cancel = KeyspaceAlter {
        name: "default".to_owned(),
        request: AlterAction::Cancel,
        local_zone: ZoneId(1),
    };
    world
        .request_within(node, Request::from(cancel), 3_000)
        .unwrap();
    world.script.delay_if = None;
    (world, node, lost)
}

#[test]
fn retirement_finishes_although_a_round_has_no_source_left() {
    let (mut world, node, lost) = with_round_of_a_canceled_alter();
    let zone = world.group(lost).zone;

    world.run(30_000);
    assert!(logged_round(&world, node).is_some(), "the zone may return");
    retire(&mut world, node, lost, false).unwrap();
    world.run(30_000);

    assert_eq!(logged_round(&world, node), None);
    let catalog = world.nodes[node].core.as_ref().unwrap().catalog();
    assert!(catalog.has_removed_zone(zone));
    assert_eq!(world.get(node, "k7", ReadLevel::Eventual).unwrap(), ["v"]);
}

/// Returns a cluster whose third zone is retired, with the ids of that zone's last surviving write
/// and of a write that was lost with the zone.
fn cluster_with_retired_zone() -> (SimulatedZones, Dot, Dot) {
    let mut world = healthy_cluster();
    let kept = world.write(2, "kept", "1").unwrap().dot;
    world.run(1_000);
    world.isolated[2] = true;
    let lost = world.write(2, "lost", "1").unwrap().dot;
    world.run(10_000);
    retire(&mut world, 0, 2, false).unwrap();
    world.run(15_000);
    let catalog = world.nodes[0].core.as_ref().unwrap().catalog();
    assert!(catalog.has_removed_zone(lost.zone()));
    (world, kept, lost)
}

/// Reads an absent key in a session that has seen `after`, and returns the version vector that the
/// read adds to the session token.
fn session_read(
    world: &mut SimulatedZones,
    node: usize,
    after: VersionVector,
) -> Result<VersionVector, Error> {
    let behind = OnReplicaBehind::Fail;
    let read = Read {
        keyspace: world.keyspace(node),
        level: ReadLevel::Session,
        query: Query::Get {
            key: Bytes::from_static(b"absent"),
        },
        session: Some(Box::new(ShardSession {
            after,
            on_behind: behind,
        })),
    };
    let response = world.request_within(node, Request::from(read), 1_000)?;
    let Response::Read(ReadResult::Annotated(annotated)) = response else {
        panic!("unexpected response: {response:?}")
    };
    Ok(annotated.seen)
}

fn vector_up_to(dot: Dot) -> VersionVector {
    [(dot.incarnation, dot.counter)].into_iter().collect()
}

#[test]
fn session_started_after_a_retirement_continues_in_every_zone() {
    let (mut world, kept, _) = cluster_with_retired_zone();
    let token = session_read(&mut world, 0, VersionVector::new()).unwrap();
    assert_eq!(token, vector_up_to(kept));
    for node in [0, 1] {
        session_read(&mut world, node, token.clone()).unwrap();
    }
}

#[test]
fn token_with_the_retired_marker_is_accepted_and_one_with_a_lost_write_is_rejected() {
    let (mut world, kept, lost) = cluster_with_retired_zone();
    for node in [0, 1] {
        let marker = vector_up_to(Dot::new(kept.incarnation, RETIRED_MARKER));
        session_read(&mut world, node, marker).unwrap();
        let result = session_read(&mut world, node, vector_up_to(lost));
        assert_eq!(result, Err(Error::SessionLost));
    }
}

#[test]
fn sessions_continue_when_the_keyspace_is_altered_after_a_retirement() {
    let (mut world, kept, _) = cluster_with_retired_zone();
    let near = world.group(0).zone;
    let change = PolicyChange {
        mode: Some(Mode::Snapshot),
        ..PolicyChange::default()
    };
    let alter = KeyspaceAlter {
        name: "default".to_owned(),
        request: AlterAction::Change(change),
        local_zone: near,
    };
    let before = world.keyspace(0);
    let request = Request::from(alter);
    world.request_within(0, request, 3_000).unwrap();
    world.run(20_000);
    assert_ne!(world.keyspace(0), before);
    let token = session_read(&mut world, 0, vector_up_to(kept)).unwrap();
    session_read(&mut world, 0, token).unwrap();
}
