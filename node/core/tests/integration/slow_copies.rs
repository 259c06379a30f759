//! Tests that anti-entropy and merges do their work once, and completely, when they take long.

use meridian_causal::{CausalContext, Content, ZoneId};
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::{AlterAction, ReadLevel, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::limits::{
    ANTI_ENTROPY_FULL_SHARES, ANTI_ENTROPY_QUEUE_RECORDS, ANTI_ENTROPY_WINDOW_RECORDS,
    VIEW_IDLE_MS_MAX,
};
use meridian_core::scripted::Envelope;
use meridian_core::shard::load_meta;

use crate::alter::{change_to, request_alter};
use crate::three_zones::SimulatedZones;

const LARGE_BYTES: usize = 10_000;

pub(crate) fn with_keys(per_zone: usize, keys: usize) -> SimulatedZones {
    with_policy_and_keys(Policy::default(), per_zone, keys)
}

/// Returns a cluster whose keys have two siblings each, so that a copy must join them one by one.
pub(crate) fn with_conflicts(per_zone: usize, keys: usize) -> SimulatedZones {
    let mut world = with_keys(per_zone, keys);
    for key in 0..keys {
        let write = world.build_write(0, &format!("k{key}"), Content::Value("w".into()));
        let intent = WriteIntent::Context(CausalContext::new());
        world.send_write(0, Write { intent, ..write }).unwrap();
    }
    world.run(5_000);
    world
}

fn mirrored() -> Policy {
    Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        ..Policy::default()
    }
}

pub(crate) fn with_policy_and_keys(policy: Policy, per_zone: usize, keys: usize) -> SimulatedZones {
    let mut world = SimulatedZones::with_zone_size(per_zone, 1, policy);
    world.connect();
    for key in 0..keys {
        world.write(0, &format!("k{key}"), "v").unwrap();
    }
    world.run(5_000);
    world
}

pub(crate) const fn body(envelope: &Envelope) -> Option<&ReplicationMessage> {
    if let PeerMessage::Replication { body, .. } = &envelope.message {
        Some(body)
    } else {
        None
    }
}

fn is_large_append(envelope: &Envelope) -> bool {
    matches!(&envelope.message, PeerMessage::Raft { message, .. }
        if message.entries.iter().any(|entry| entry.data.len() > LARGE_BYTES))
}

fn overwritten_put(world: &mut SimulatedZones) -> Write {
    let put = world.build_write(0, "key", Content::Value("first".into()));
    world.send_write(0, put.clone()).unwrap();
    world.write(0, "key", "second").unwrap();
    put
}

fn assert_retry_has_no_effect(world: &mut SimulatedZones, node: usize, put: Write) {
    let keyspace = world.keyspace(node);
    assert_ne!(keyspace, put.keyspace);
    world.send_write(node, Write { keyspace, ..put }).unwrap();
    assert_eq!(
        world.get(node, "key", ReadLevel::Eventual).unwrap(),
        ["second"]
    );
}

pub(crate) fn resume(world: &mut SimulatedZones) {
    assert!(!world.intercepted.is_empty());
    world.script.delay_if = None;
    world.release(|_| true);
    world.run(20_000);
}

#[test]
fn round_survives_a_page_that_takes_longer_to_apply_than_a_view_may_be_idle() {
    let mut world = with_keys(1, 2 * ANTI_ENTROPY_QUEUE_RECORDS);
    let old = world.keyspace(0);
    world.script.delay_if = Some(|_, envelope| is_large_append(envelope));
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();

    world.run(VIEW_IDLE_MS_MAX + 15_000);
    resume(&mut world);

    assert_ne!(world.keyspace(0), old);
    assert_eq!(world.script.rounds, 1);
}

#[test]
fn round_slows_down_only_while_compactions_are_behind_and_still_ends() {
    for (is_behind_at_first, stays_behind) in [(false, false), (true, false), (true, true)] {
        let mut world = with_conflicts(1, 30 * ANTI_ENTROPY_WINDOW_RECORDS);
        let old = world.keyspace(0);
        let has_ended_after = |world: &mut SimulatedZones, is_behind, ms| {
            for node in &world.nodes {
                node.engine.set_compaction_behind(is_behind);
            }
            world.run(ms);
            world.keyspace(0) != old
        };
        has_ended_after(&mut world, is_behind_at_first, 0);
        request_alter(&mut world, change_to(Mode::Sync)).unwrap();

        for is_behind in [is_behind_at_first, stays_behind] {
            assert_eq!(has_ended_after(&mut world, is_behind, 7_000), !is_behind);
        }
        assert!(has_ended_after(&mut world, stays_behind, 30_000));
        assert_eq!(world.script.rounds, 1);
    }
}

#[test]
fn relay_is_requested_for_lost_writes_but_not_for_those_that_wait_for_their_merge() {
    fn is_relay_request(envelope: &Envelope) -> bool {
        matches!(body(envelope), Some(ReplicationMessage::Subscribe { relay, .. }) if !relay.is_empty())
    }

    for is_lost in [false, true] {
        let mut world = with_keys(2, 1);
        if is_lost {
            world.blocked_links.extend([(0, 4), (0, 5), (1, 4), (1, 5)]);
        }
        world.script.delay_if = Some(|_, envelope| {
            envelope.from >= 4 && (is_large_append(envelope) || is_relay_request(envelope))
        });

        world.write(0, "large", &"v".repeat(LARGE_BYTES)).unwrap();
        world.run(3_000);

        assert_eq!(world.siblings(4, "large"), []);
        assert_eq!(world.intercepted.iter().any(is_relay_request), is_lost);
    }
}

#[test]
fn retry_of_an_overwritten_put_is_recognized_after_a_slow_copy_from_a_mirror() {
    let policy = mirrored();
    let interval_ms = policy.interval_ms;
    let mut world = SimulatedZones::with_policy(1, policy);
    world.connect();
    let first = overwritten_put(&mut world);
    world.run(interval_ms + 5_000);

    world.script.delay_if = Some(|_, envelope| {
        matches!(
            body(envelope),
            Some(ReplicationMessage::AntiEntropyStates { .. })
        )
    });
    request_alter(&mut world, change_to(Mode::Async)).unwrap();
    world.run(8_000);
    resume(&mut world);

    assert_retry_has_no_effect(&mut world, 1, first);
}

#[test]
fn children_of_a_split_share_one_window_of_unapplied_keys() {
    const CHILDREN: u16 = 16;
    const RECORD_BYTES_MAX: usize = 100;
    let mut world = with_conflicts(3, usize::from(CHILDREN) * ANTI_ENTROPY_WINDOW_RECORDS);
    world.script.delay_if = Some(|_, envelope| {
        matches!(
            body(envelope),
            Some(ReplicationMessage::AntiEntropyCopied { .. })
        )
    });
    request_alter(&mut world, AlterAction::Split { shards: CHILDREN }).unwrap();
    world.run(5_000);

    world.script.delay_if =
        Some(|_, envelope| matches!(envelope.message, PeerMessage::Raft { .. }));
    world.release(|_| true);
    world.deliver_all();

    let mut proposed_bytes = 0;
    for envelope in world
        .intercepted
        .iter()
        .filter(|envelope| envelope.from < 3 && envelope.to == (envelope.from + 1) % 3)
    {
        if let PeerMessage::Raft { message, .. } = &envelope.message {
            proposed_bytes += message
                .entries
                .iter()
                .map(|entry| entry.data.len())
                .sum::<usize>();
        }
    }
    let records = ANTI_ENTROPY_FULL_SHARES * ANTI_ENTROPY_WINDOW_RECORDS;
    assert!(
        (records..records * RECORD_BYTES_MAX).contains(&proposed_bytes),
        "{proposed_bytes}"
    );
}

#[test]
fn initial_copy_stores_only_the_retained_op_ids_and_recognizes_their_retries() {
    assert_copies_only_retained_op_ids(Policy::default(), Mode::Snapshot, 0);
}

#[test]
fn copy_from_a_mirror_stores_only_the_retained_op_ids_and_recognizes_their_retries() {
    assert_copies_only_retained_op_ids(mirrored(), Mode::Async, 1);
}

fn assert_copies_only_retained_op_ids(from: Policy, to: Mode, node: usize) {
    let mut world = with_policy_and_keys(from, 1, 500);
    world.script.bounds.op_ids_max = 10;
    (0..3).for_each(|node| world.restart(node));
    world.run(30_000);
    let first = overwritten_put(&mut world);
    world.run(1_000);

    // The new group evicts nothing, so it shows what it has copied.
    world.script.bounds.op_ids_max = 1_000;
    (0..3).for_each(|node| world.restart(node));
    world.run(5_000);
    let old = world.keyspace(0);
    request_alter(&mut world, change_to(to)).unwrap();
    world.run(10_000);

    assert_ne!(world.keyspace(0), old);
    let meta = load_meta(&*world.nodes[node].engine, world.group(node))
        .unwrap()
        .unwrap();
    assert!(meta.op_count <= 12, "{}", meta.op_count);
    assert_retry_has_no_effect(&mut world, node, first);
}
