//! Tests that anti-entropy keeps its progress when a leader changes.

use meridian_core::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::Mode;
use meridian_core::ids::ShardId;
use meridian_core::limits::VIEW_IDLE_MS_MAX;
use meridian_core::scripted::Envelope;

use crate::alter::{change_to, request_alter};
use crate::cores::node_id;
use crate::slow_copies::{body, resume, with_keys};
use crate::three_zones::SimulatedZones;

const KEYS: usize = 300;

pub(crate) fn is_op_id_request(envelope: &Envelope) -> bool {
    matches!(
        body(envelope),
        Some(ReplicationMessage::AntiEntropyFetchOpIds { .. })
    )
}

/// Starts an alter, whose only round copies all keys. Withholds and returns its request for op ids.
fn copy_keys(world: &mut SimulatedZones) -> Envelope {
    world.script.delay_if = Some(|_, envelope| is_op_id_request(envelope));
    request_alter(world, change_to(Mode::Sync)).unwrap();

    assert!((0..100).any(|_| {
        world.run(100);
        !world.intercepted.is_empty()
    }));
    world.intercepted.pop().unwrap()
}

#[test]
fn restarted_round_copies_only_the_keys_that_changed() {
    let mut world = with_keys(3, KEYS);
    let request = copy_keys(&mut world);
    let old = world.keyspace(0);
    world.write(0, "k7", "changed").unwrap();
    world.run(1_000);

    world.script.delay_if = Some(|_, envelope| {
        matches!(
            body(envelope),
            Some(ReplicationMessage::AntiEntropyDifferences { .. })
        )
    });
    world.restart(request.from);
    world.run(8_000);

    let Some(ReplicationMessage::AntiEntropyDifferences { differences, .. }) =
        world.intercepted.last().and_then(body)
    else {
        panic!("the round has not restarted");
    };
    let states = differences.iter().flat_map(|range| &range.states);
    assert_eq!(
        states.map(|(key, _)| key.clone()).collect::<Vec<_>>(),
        ["k7"]
    );

    resume(&mut world);
    assert_ne!(world.keyspace(0), old);
    for (key, value) in [("k7", "changed"), ("k8", "v")] {
        assert_eq!(world.get(0, key, ReadLevel::Linearizable).unwrap(), [value]);
    }
}

/// Makes `node`, which leads the old group of its zone, transfer the leadership.
fn depose(world: &mut SimulatedZones, node: usize) {
    let leader = |world: &SimulatedZones| world.leader(node, world.keyspace(node), ShardId(0));
    assert_eq!(leader(world), Some(node));

    for condition in [NodeCondition::Slow, NodeCondition::Healthy] {
        world.input(
            node,
            Input::NodeCondition {
                node: node_id(node),
                condition,
            },
        );
        world.run(1_000);
    }
    assert_ne!(leader(world), Some(node));
}

/// Runs `copy_keys` with the sender and the receiver on different nodes.
fn with_remote_sender() -> (SimulatedZones, Envelope) {
    let mut world = with_keys(3, KEYS);
    // The first node of each zone will lead the successor.
    for node in [6, 3, 0] {
        if world.leader(node, world.keyspace(node), ShardId(0)) == Some(node) {
            depose(&mut world, node);
        }
    }

    let request = copy_keys(&mut world);
    assert_ne!(request.from, request.to);
    (world, request)
}

#[test]
fn round_continues_after_its_sender_has_lost_the_leadership() {
    let (mut world, request) = with_remote_sender();
    let (old, rounds) = (world.keyspace(0), world.script.rounds);

    depose(&mut world, request.to);
    resume(&mut world);

    assert_ne!(world.keyspace(0), old);
    assert_eq!(world.script.rounds, rounds);
}

#[test]
fn round_restarts_after_its_sender_has_crashed() {
    let (mut world, request) = with_remote_sender();
    let (old, rounds) = (world.keyspace(0), world.script.rounds);

    world.stop(request.to);
    world.run(2_000);
    resume(&mut world);

    assert_ne!(world.keyspace(request.from), old);
    assert_eq!(world.script.rounds, rounds + 1);
}

fn is_op_id_page(envelope: &Envelope) -> bool {
    matches!(
        body(envelope),
        Some(ReplicationMessage::AntiEntropyOpIds { .. })
    )
}

#[test]
fn former_leader_closes_an_idle_view() {
    for (idle_ms, is_open) in [(0, true), (VIEW_IDLE_MS_MAX, false)] {
        let (mut world, request) = with_remote_sender();
        depose(&mut world, request.to);
        world.run(idle_ms);

        world.script.delay_if = Some(|_, envelope| is_op_id_page(envelope));
        world.deliver(request);
        world.deliver_all();

        assert_eq!(world.intercepted.iter().any(is_op_id_page), is_open);
    }
}

#[test]
fn page_from_the_view_of_another_node_is_ignored() {
    for is_other_node in [false, true] {
        let (mut world, request) = with_remote_sender();
        let (old, receiver) = (world.keyspace(0), request.from);
        world.script.delay_if = Some(|_, envelope| is_op_id_page(envelope));
        world.deliver(request);
        world.deliver_all();

        let mut page = world.intercepted.pop().unwrap();
        if let PeerMessage::Replication { reply_to, .. } = &mut page.message
            && is_other_node
        {
            *reply_to = node_id(receiver);
        }
        world.deliver(page);
        world.run(6_000);

        assert_eq!(world.keyspace(0) == old, is_other_node);
    }
}
