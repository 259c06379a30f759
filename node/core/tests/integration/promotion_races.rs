//! Tests promotions that meet another event: a second lost home zone, a prepared transaction, or the
//! collection of a tombstone.

use bytes::Bytes;
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::api::request::AlterAction;
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Keyspace, Mode, PolicyChange, shard_of};
use meridian_core::marks::Mark;

use crate::promotion::{
    NEW, OLD, SHARDS, THIRD, mirrored_cluster, promote, request_alter, run_until_home,
    run_until_recovered, values,
};
use crate::three_zones::SimulatedZones;

/// Enough time to hand over all writes, to mirror them, and to collect a tombstone.
const SETTLE_MS: u64 = 60_000;

/// Returns a cluster whose mirrors have the key `k`, and whose home zone is isolated.
fn cluster_with_isolated_home() -> SimulatedZones {
    let mut world = mirrored_cluster();
    world.write(OLD, "k", "cut").unwrap();
    world.run(3_000);
    world.isolated[OLD] = true;
    world.run(2_000);
    world
}

fn promote_second_zone(world: &mut SimulatedZones) {
    promote(world);
    run_until_home(world, NEW, 2);
}

/// Loses the second home zone, and promotes the third. The first returns for the control group's
/// quorum, but hands over nothing yet.
fn promote_third_zone(world: &mut SimulatedZones) {
    world.script.stalled_sender = Some(OLD);
    world.isolated = vec![false, true, false];
    world.run(5_000);
    request_alter(
        world,
        THIRD,
        AlterAction::Promote {
            zone: ZoneId(3),
            force: true,
        },
    )
    .unwrap();
    run_until_home(world, THIRD, 3);
}

/// Returns whether each sibling of `k` is live, tombstones first.
fn liveness(world: &SimulatedZones, node: usize) -> Vec<bool> {
    let mut live: Vec<bool> = world
        .siblings(node, "k")
        .iter()
        .map(meridian_causal::Sibling::is_live)
        .collect();
    live.sort_unstable();
    live
}

#[test]
fn second_home_lost_before_the_first_returns_hands_over_the_writes_of_both() {
    let mut world = cluster_with_isolated_home();
    world.write(OLD, "first", "late").unwrap();
    promote_second_zone(&mut world);
    world.run(3_000);
    promote_third_zone(&mut world);
    world.write(NEW, "second", "late").unwrap();

    // The second home zone learns that it is replaced before it has the first one's write.
    world.isolated[NEW] = false;
    world.run(10_000);
    assert_eq!(values(&world, THIRD, "first"), [""; 0]);
    world.script.stalled_sender = None;
    world.run(SETTLE_MS);

    for key in ["first", "second"] {
        assert_eq!(values(&world, THIRD, key), ["late"], "{key}");
    }
    let catalog = world.catalog();
    let mut keyspaces = catalog.keyspaces.values();
    assert!(
        !keyspaces.any(Keyspace::is_deposed),
        "a former home zone is still handing over"
    );
}

#[test]
fn tombstone_is_kept_until_all_former_homes_have_handed_over() {
    let mut world = cluster_with_isolated_home();
    world.write(OLD, "k", "concurrent").unwrap();
    promote_second_zone(&mut world);
    world.run(3_000);
    promote_third_zone(&mut world);
    world.delete(NEW, "k").unwrap();

    world.isolated[NEW] = false;
    world.run(SETTLE_MS);
    assert_eq!(liveness(&world, THIRD), [false]);

    world.script.stalled_sender = None;
    world.run(SETTLE_MS);
    assert_eq!(liveness(&world, THIRD), [false, true]);
}

#[test]
fn former_home_resolves_its_prepared_transactions() {
    let mut world = mirrored_cluster();
    world.run(3_000);
    let key_in = |shard| {
        let mut keys = (0..100).map(|number| Bytes::from(format!("k{number}")));
        keys.find(|key| shard_of(key, SHARDS).0 == shard).unwrap()
    };
    let put = |shard| TransactionAction::Write {
        key: key_in(shard),
        content: Content::Value(Bytes::from_static(b"v")),
        intent: WriteIntent::Blind,
        expires_at_ms: None,
    };
    let transaction = Transaction {
        keyspace: world.keyspace(OLD),
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: 1,
        },
        compare: Vec::new(),
        then: vec![put(0), put(1)],
        otherwise: Vec::new(),
    };

    world.crash_at = Some(Mark::TxnDeciding);
    world.send(OLD, transaction);
    assert_eq!(world.crashed, Some(OLD));
    world.run(5_000);
    promote_second_zone(&mut world);

    world.start(OLD);
    run_until_recovered(&mut world);
}

#[test]
fn delete_reaches_every_zone_when_a_promoted_keyspace_is_altered() {
    let mut world = cluster_with_isolated_home();
    world.write(OLD, "k", "concurrent").unwrap();
    promote_second_zone(&mut world);
    world.delete(NEW, "k").unwrap();
    for round in 0..10 {
        world.write(NEW, "other", &round.to_string()).unwrap();
        world.run(2_000);
    }
    world.isolated[OLD] = false;
    run_until_recovered(&mut world);
    world.run(SETTLE_MS);

    let change = PolicyChange {
        mode: Some(Mode::Async),
        ..PolicyChange::default()
    };
    request_alter(&mut world, NEW, AlterAction::Change(change)).unwrap();
    world.run(SETTLE_MS);

    for zone in [OLD, NEW, THIRD] {
        assert_eq!(liveness(&world, zone), [false, true], "zone {zone}");
    }
}
