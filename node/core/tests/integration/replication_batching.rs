//! Tests for the timing of replication between zones.
//!
//! After an idle period a zone sends a write immediately. Shortly after a previous send, it waits
//! and batches the write with others.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::{Request, ShardRequest, Write, WriteKind};
use meridian_core::api::write::WriteIntent;
use meridian_core::limits::REPLICATION_INTERVAL_MS;
use meridian_core::scripted::Envelope;

use crate::three_zones::SimulatedZones;

const SHARDS: u16 = 4;

/// Returns an idle cluster in which zone 1 has just written a key and replicated it to the other
/// zones.
fn cluster_after_one_write(shards: u16) -> SimulatedZones {
    let mut world = SimulatedZones::new(shards);
    world.write(0, "first", "v").unwrap();
    assert_eq!(world.converged_values("first"), ["v"]);
    world
}

/// Lets zone 1 do its pending work without a new input. Returns the number of queued messages that
/// replicate writes, and the number of writes in them.
fn count_sent(world: &mut SimulatedZones) -> (usize, usize) {
    world.wake(0);
    let mut counts = (0, 0);
    for Envelope { message, .. } in &world.messages {
        if let PeerMessage::Replication { body, .. } = message
            && let ReplicationMessage::Effects { effects, .. } = body
        {
            counts = (counts.0 + 1, counts.1 + effects.len());
        }
    }
    counts
}

#[test]
fn writes_in_quick_succession_are_batched_across_shards_and_sent_after_the_interval() {
    let mut world = cluster_after_one_write(SHARDS);
    for n in 0..40 {
        world.write(0, &format!("key{n}"), "v").unwrap();
    }
    assert_eq!(count_sent(&mut world), (0, 0));
    let wakes_at_ns = world.nodes[0].core.as_ref().unwrap().next_wakeup_ns();
    assert_eq!(
        wakes_at_ns,
        Some(world.now().after_ms(REPLICATION_INTERVAL_MS))
    );
    world.now_ms += REPLICATION_INTERVAL_MS - 1;
    assert_eq!(count_sent(&mut world), (0, 0));
    world.now_ms += 1;
    assert_eq!(count_sent(&mut world), (2 * usize::from(SHARDS), 2 * 40));
    let wakes_at_ns = world.nodes[0].core.as_ref().unwrap().next_wakeup_ns();
    assert_eq!(wakes_at_ns, None, "nothing is left to say");
}

#[test]
fn write_that_waits_for_other_zones_is_sent_immediately() {
    let mut world = cluster_after_one_write(SHARDS);
    let write = Write {
        keyspace: world.keyspace(0),
        key: Bytes::from_static(b"second"),
        content: Content::Value(Bytes::from_static(b"v")),
        intent: WriteIntent::Blind,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: u128::MAX,
        },
        expires_at_ms: None,
    };
    world.request(
        0,
        Request::Shard(ShardRequest::Write(write, WriteKind::Zones(2))),
    );
    // The write has arrived in the other zones, where it waits for the next round of merges.
    world.now_ms += REPLICATION_INTERVAL_MS;
    (1..3).for_each(|node| world.wake(node));
    assert_eq!(world.converged_values("second"), ["v"]);
}

#[test]
fn effects_in_both_directions_need_no_separate_acknowledgements() {
    let mut world = cluster_after_one_write(1);
    for round in 0..20 {
        // The first round still sends acknowledgements for earlier effects, so counting starts
        // later.
        if round == 2 {
            world.script.subscriptions = 0;
        }
        for zone in 0..3 {
            world.write(zone, &format!("key{zone}"), "v").unwrap();
        }
        world.now_ms += REPLICATION_INTERVAL_MS;
        for zone in 0..3 {
            world.wake(zone);
        }
        world.deliver_all();
    }
    assert_eq!(world.script.subscriptions, 0);
}

#[test]
fn idle_shards_resubscribe_once_a_second_and_send_a_new_write_immediately() {
    let mut world = cluster_after_one_write(SHARDS);
    world.run(5_000);
    world.script.subscriptions = 0;
    world.run(10_000);
    let once_a_second = 3 * 2 * usize::from(SHARDS) * 10;
    let sent = world.script.subscriptions;
    assert!(sent <= once_a_second * 5 / 4, "{sent} in 10 s");
    assert!(
        sent >= once_a_second / 2,
        "{sent}: senders forget who is silent"
    );
    world.write(0, "later", "v").unwrap();
    assert_eq!(world.converged_values("later"), ["v"]);
}

#[test]
fn shards_that_were_idle_during_a_partition_catch_up_within_a_second() {
    let mut world = cluster_after_one_write(SHARDS);
    world.isolated[2] = true;
    world.run(20_000);
    world.write(0, "there", "v").unwrap();
    world.write(2, "here", "v").unwrap();
    world.run(20_000);
    world.isolated[2] = false;
    world.run(1_000);
    assert_eq!(world.converged_values("there"), ["v"]);
    assert_eq!(world.converged_values("here"), ["v"]);
}
