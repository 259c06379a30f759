//! Tests that zones converge if a wiped zone writes a key whose tombstone only some zones have dropped.

use meridian_causal::{Content, FieldChange, MapChange};
use meridian_core::Error;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::ReadLevel;
use meridian_core::limits::{TOMBSTONE_CHECK_INTERVAL_MS, TOMBSTONE_CHECK_KEYS_MAX};
use meridian_storage::MemoryEngine;

use crate::three_zones::{SimulatedZones, ZONES};

const DROPS: usize = 0;
const KEEPS: usize = 1;
const WIPED: usize = 2;

const REPAIR_MS: u64 = 5 * TOMBSTONE_CHECK_INTERVAL_MS;

fn connected_cluster() -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.connect();
    world
}

fn write(world: &mut SimulatedZones, node: usize, content: Content) {
    let write = world.build_write(node, "k", content);
    world.send_write(node, write).unwrap();
}

fn value() -> Content {
    Content::Value("v".into())
}

fn field(change: FieldChange) -> Content {
    let fields = vec![("f".into(), change)];
    Content::Fields(Box::new(MapChange {
        fields,
        renews: false,
    }))
}

/// Writes and deletes `k`, lets one zone drop the tombstone, and writes `k` again in a wiped zone.
/// All `CheckTombstones` messages are lost from then on.
fn strand(world: &mut SimulatedZones, put: Content, delete: Content) {
    write(world, DROPS, put.clone());
    world.run(3_000);
    write(world, DROPS, delete);
    world.run(200);

    // After a restart, the zone no longer knows that the others have the tombstone.
    world.isolated[KEEPS] = true;
    world.restart(KEEPS);
    world.run(5_000);

    world.replace_disk(WIPED, MemoryEngine::new());
    world.script.delay_if =
        Some(|_, envelope| matches!(envelope.message, PeerMessage::Replication { .. }));
    world.isolated[KEEPS] = false;
    world.run(20_000);
    assert_eq!(
        world.get(WIPED, "k", ReadLevel::Linearizable),
        Err(Error::DiskLost)
    );
    write(world, WIPED, put);

    world.script.delay_if = Some(|_, envelope| {
        matches!(
            &envelope.message,
            PeerMessage::Replication {
                body: ReplicationMessage::CheckTombstones { .. },
                ..
            }
        )
    });
    world.run(REPAIR_MS);
    assert!(!world.has_equal_digests(), "no tombstone is stranded");
}

fn repair(world: &mut SimulatedZones) {
    world.script.delay_if = None;
    world.run(REPAIR_MS);
    world.assert_equal_digests();
}

#[test]
fn stranded_tombstone_is_removed_after_lost_messages_and_restarts() {
    let mut world = connected_cluster();
    strand(&mut world, value(), Content::Tombstone);
    (0..ZONES).for_each(|node| world.restart(node));

    repair(&mut world);
    assert_eq!(world.converged_values("k"), ["v"]);
}

#[test]
fn stranded_tombstone_of_a_map_field_is_removed() {
    let mut world = connected_cluster();
    strand(
        &mut world,
        field(FieldChange::Put("v".into())),
        field(FieldChange::Delete),
    );

    repair(&mut world);
    assert!(world.siblings(KEEPS, "k")[0].is_live());
}

#[test]
fn stranded_tombstone_of_a_counter_is_removed() {
    let mut world = connected_cluster();
    strand(&mut world, Content::Add(1), Content::Tombstone);

    repair(&mut world);
    assert_eq!(world.converged_values("k").len(), 1);
}

#[test]
fn delete_conflicts_that_all_zones_have_stay_and_do_not_block_the_repair() {
    let mut world = connected_cluster();
    let keys: Vec<_> = (0..=TOMBSTONE_CHECK_KEYS_MAX)
        .map(|n| format!("a{n}"))
        .collect();
    world.isolated[KEEPS] = true;
    for key in &keys {
        world.write(DROPS, key, "old").unwrap();
        world.delete(DROPS, key).unwrap();
        world.write(KEEPS, key, "v").unwrap();
    }
    world.isolated[KEEPS] = false;
    strand(&mut world, value(), Content::Tombstone);

    repair(&mut world);
    for key in &keys {
        assert_eq!(world.converged_values(key), ["", "v"]);
    }
}
