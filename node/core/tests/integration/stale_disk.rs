//! Tests for a node that starts from a disk that had already been replaced, in zones of one and of
//! three nodes.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::ReadLevel;
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::salvage;
use meridian_core::store::keys::ShardMetaKey;
use meridian_storage::{Batch, Durability, Engine, JournalLoss, MemoryEngine};

use crate::cores::node_id;
use crate::three_zones::{SimulatedZones, TICK_MS};

const REJECTED: StoreValidity = StoreValidity::Rejected(StoreRejection::Replaced);

const LEVELS: [ReadLevel; 2] = [ReadLevel::Linearizable, ReadLevel::Eventual];

fn store_validity(world: &SimulatedZones) -> StoreValidity {
    world.nodes[0].core.as_ref().unwrap().store_validity()
}

/// Returns a cluster whose first node has continued on an empty disk, and that node's original disk
/// as it was when it was removed.
fn cluster_with_replaced_disk(per_zone: usize) -> (SimulatedZones, MemoryEngine) {
    let mut world = SimulatedZones::with_zone_size(per_zone, 1, Policy::default());
    world.write(0, "k", "before").unwrap();
    world.run(1_000);
    let old = world.nodes[0].engine.durable_copy();
    world.replace_disk(0, MemoryEngine::new());
    world.run(20_000);
    world.write(0, "k", "since").unwrap();
    world.run(1_000);
    (world, old)
}

/// Asserts at every tick for `ms` that the first node, which has the stale disk, rejects reads and
/// writes.
fn assert_not_admitted(world: &mut SimulatedZones, ms: u64) {
    for _ in 0..ms / TICK_MS {
        for level in LEVELS {
            assert_eq!(world.get(0, "k", level), Err(Error::NotAdmitted));
        }
        assert_eq!(world.write(0, "k", "refused"), Err(Error::NotAdmitted));
        world.run(TICK_MS);
    }
}

#[test]
fn node_on_a_stale_disk_rejects_requests_in_zones_of_any_size() {
    for per_zone in [1, 3] {
        let (mut world, old) = cluster_with_replaced_disk(per_zone);
        let newer = world.nodes[0].engine.durable_copy();
        world.replace_disk(0, old);
        assert_not_admitted(&mut world, 10_000);
        assert_eq!(store_validity(&world), REJECTED);
        world.replace_disk(0, newer);
        world.run(10_000);
        assert_eq!(store_validity(&world), StoreValidity::Valid);
        for level in LEVELS {
            assert_eq!(world.get(0, "k", level).unwrap(), ["since"]);
        }
        assert_eq!(world.script.damage_reports, Vec::<String>::new());
    }
}

#[test]
fn writes_accepted_by_an_isolated_node_on_a_stale_disk_are_not_lost() {
    let (mut world, old) = cluster_with_replaced_disk(1);
    let newer = world.nodes[0].engine.durable_copy();
    world.isolated[0] = true;
    world.replace_disk(0, old);
    world.run(1_000);
    assert_eq!(
        world.get(0, "k", ReadLevel::Linearizable).unwrap(),
        ["before"]
    );
    for n in 0..20 {
        world.write(0, &format!("own{n}"), "taken").unwrap();
    }
    world.isolated[0] = false;
    world.run(4_000);
    assert_not_admitted(&mut world, 1_000);
    world.run(10_000);
    world.replace_disk(0, newer);
    world.run(20_000);
    for n in 0..20 {
        assert_eq!(world.converged_values(&format!("own{n}")), ["taken"]);
    }
    assert_eq!(world.converged_values("k"), ["since"]);
    world.assert_equal_digests();
    assert_eq!(world.script.damage_reports, Vec::<String>::new());
}

#[test]
fn rejection_of_a_stale_disk_survives_a_restart_in_isolation() {
    let (mut world, old) = cluster_with_replaced_disk(1);
    world.replace_disk(0, old);
    world.run(1_000);
    world.isolated[0] = true;
    world.restart(0);
    assert_not_admitted(&mut world, 5_000);
}

/// The original process was isolated and kept running, while a second process took over the node
/// with a new disk.
#[test]
fn running_node_stops_serving_when_it_learns_that_it_was_replaced() {
    let mut world = SimulatedZones::new(1);
    world.write(0, "k", "before").unwrap();
    world.run(1_000);
    let empty = MemoryEngine::new();
    let mut running = std::mem::take(&mut world.nodes[0]);
    world.replace_disk(0, empty);
    world.run(20_000);
    std::mem::swap(&mut world.nodes[0], &mut running);
    world.isolated[0] = true;
    world.run(1_000);
    assert_eq!(
        world.get(0, "k", ReadLevel::Linearizable).unwrap(),
        ["before"]
    );
    world.isolated[0] = false;
    world.run(3_000);
    assert_not_admitted(&mut world, 1_000);
}

#[test]
fn isolated_node_that_restarts_on_its_current_disk_serves_again() {
    let mut world = SimulatedZones::new(1);
    world.write(0, "k", "v").unwrap();
    world.isolated[0] = true;
    world.restart(0);
    assert_eq!(
        world.get(0, "k", ReadLevel::Eventual),
        Err(Error::NotAdmitted)
    );
    world.run(200);
    for level in LEVELS {
        assert_eq!(world.get(0, "k", level).unwrap(), ["v"]);
    }
    world.write(0, "k", "w").unwrap();
    world.isolated[0] = false;
    world.run(10_000);
    assert_eq!(world.converged_values("k"), ["w"]);
}

#[test]
fn nodes_that_restart_together_validate_each_others_stores() {
    let mut world = SimulatedZones::with_zone_size(3, 1, Policy::default());
    world.write(0, "k", "v").unwrap();
    (0..9).for_each(|node| world.restart(node));
    world.run(TICK_MS);
    assert_eq!(store_validity(&world), StoreValidity::Valid);
}

/// Starts a follower from an old copy of its store, to which `damage` has been applied.
fn expect_catch_up_after_rollback(damage: impl FnOnce(&MemoryEngine)) {
    let policy = Policy {
        mode: Mode::Sync,
        home: Some(ZoneId(1)),
        ..Policy::default()
    };
    let mut world = SimulatedZones::with_policy(1, policy);
    let write = |world: &mut SimulatedZones, text| {
        let request = world.write_request(0, "k", text);
        world.request_within(0, request, 5_000).unwrap();
        world.run(1_000);
    };
    write(&mut world, "before");
    let old = world.nodes[2].engine.durable_copy();
    write(&mut world, "since");

    damage(&old);
    world.replace_disk(2, old);
    world.run(20_000);

    assert_eq!(world.converged_values("k"), ["since"]);
}

#[test]
fn rolled_back_sync_replica_catches_up_without_further_writes() {
    expect_catch_up_after_rollback(|_| {});
}

#[test]
fn rolled_back_replica_that_needs_a_snapshot_gets_one() {
    expect_catch_up_after_rollback(|store| {
        // A replica that misses a staged page needs a snapshot.
        let group = GroupId {
            keyspace: KeyspaceId::DEFAULT,
            shard: ShardId(0),
            zone: ZoneId::GLOBAL,
            epoch: 0,
        };
        let mut meta = ShardMetaKey::load_latest(store, group.into())
            .unwrap()
            .unwrap();
        meta.staged.pages = 1;
        let mut batch = Batch::new();
        batch.put(
            ShardMetaKey::encode(group),
            ShardMetaKey::encode_record(&meta),
        );
        store.write(&batch, Durability::Synced).unwrap();

        let loss = JournalLoss {
            is_rolled_back: true,
            has_stream_gaps: true,
            ..JournalLoss::default()
        };
        salvage::prepare(store, node_id(2), &loss, false).unwrap();
    });
}
