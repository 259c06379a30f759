//! Tests for a node that starts from a disk that had already been replaced, in zones of one and of
//! three nodes.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use meridian_core::api::clearance::{Clearance, Denial};
use meridian_core::api::message::{Admission, PeerMessage};
use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::Policy;
use meridian_core::ids::NodeId;
use meridian_core::{Error, Input};
use meridian_storage::MemoryEngine;

use crate::three_zones::{TICK_MS, World};

const DENIED: Clearance = Clearance::Denied(Denial::Replaced);

const LEVELS: [ReadLevel; 2] = [ReadLevel::Linearizable, ReadLevel::Eventual];

fn clearance(world: &World) -> Clearance {
    world.nodes[0].core.as_ref().unwrap().clearance()
}

/// Returns a cluster whose first node has continued on an empty disk, and that node's original disk
/// as it was when it was removed.
fn replaced(per_zone: usize) -> (World, MemoryEngine) {
    let mut world = World::of_nodes(per_zone, 1, Policy::default());
    world.write(0, "k", "before").unwrap();
    world.run(1_000);
    let old = world.nodes[0].engine.durable_copy();
    world.restore(0, MemoryEngine::new());
    world.run(20_000);
    world.write(0, "k", "since").unwrap();
    world.run(1_000);
    (world, old)
}

/// Asserts at every tick for `ms` that the first node, which has the stale disk, rejects reads and
/// writes.
fn expect_refused(world: &mut World, ms: u64) {
    for _ in 0..ms / TICK_MS {
        for level in LEVELS {
            assert_eq!(world.get(0, "k", level), Err(Error::NotAdmitted));
        }
        assert_eq!(world.write(0, "k", "refused"), Err(Error::NotAdmitted));
        world.run(TICK_MS);
    }
}

#[test]
fn a_disk_that_was_replaced_serves_nobody_in_zones_of_any_size() {
    for per_zone in [1, 3] {
        let (mut world, old) = replaced(per_zone);
        let newer = world.nodes[0].engine.durable_copy();
        world.restore(0, old);
        expect_refused(&mut world, 10_000);
        assert_eq!(clearance(&world), DENIED);
        world.restore(0, newer);
        world.run(10_000);
        assert_eq!(clearance(&world), Clearance::Given);
        for level in LEVELS {
            assert_eq!(world.get(0, "k", level).unwrap(), ["since"]);
        }
        assert_eq!(world.damage, Vec::<String>::new());
    }
}

#[test]
fn what_an_old_disk_takes_while_it_is_cut_off_is_not_lost() {
    let (mut world, old) = replaced(1);
    let newer = world.nodes[0].engine.durable_copy();
    world.cut[0] = true;
    world.restore(0, old);
    world.run(1_000);
    assert_eq!(
        world.get(0, "k", ReadLevel::Linearizable).unwrap(),
        ["before"]
    );
    for n in 0..20 {
        world.write(0, &format!("own{n}"), "taken").unwrap();
    }
    world.cut[0] = false;
    world.run(4_000);
    expect_refused(&mut world, 1_000);
    world.run(10_000);
    world.restore(0, newer);
    world.run(20_000);
    for n in 0..20 {
        assert_eq!(world.everywhere(&format!("own{n}")), ["taken"]);
    }
    assert_eq!(world.everywhere("k"), ["since"]);
    world.same_digests();
    assert_eq!(world.damage, Vec::<String>::new());
}

#[test]
fn an_old_disk_is_known_for_one_by_itself_once_it_was_told() {
    let (mut world, old) = replaced(1);
    world.restore(0, old);
    world.run(1_000);
    world.cut[0] = true;
    world.restart(0);
    expect_refused(&mut world, 5_000);
}

/// The original process was isolated and kept running, while a second process took over the node
/// with a new disk.
#[test]
fn a_node_that_was_replaced_while_it_ran_stops_serving_when_it_hears_so() {
    let mut world = World::new(1);
    world.write(0, "k", "before").unwrap();
    world.run(1_000);
    let empty = MemoryEngine::new();
    let mut running = world.take(0);
    world.restore(0, empty);
    world.run(20_000);
    std::mem::swap(&mut world.nodes[0], &mut running);
    world.cut[0] = true;
    world.run(1_000);
    assert_eq!(
        world.get(0, "k", ReadLevel::Linearizable).unwrap(),
        ["before"]
    );
    world.cut[0] = false;
    world.run(3_000);
    expect_refused(&mut world, 1_000);
}

#[test]
fn a_node_that_starts_cut_off_with_its_own_disk_serves_again() {
    let mut world = World::new(1);
    world.write(0, "k", "v").unwrap();
    world.cut[0] = true;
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
    world.cut[0] = false;
    world.run(10_000);
    assert_eq!(world.everywhere("k"), ["w"]);
}

#[test]
fn nodes_that_all_start_at_once_vouch_for_one_another() {
    let mut world = World::of_nodes(3, 1, Policy::default());
    world.write(0, "k", "v").unwrap();
    (0..9).for_each(|node| world.restart(node));
    world.run(TICK_MS);
    assert_eq!(clearance(&world), Clearance::Given);
}

/// A node of the previous release does not report which store is registered, only that it is not
/// the node's original store.
#[test]
fn a_node_of_the_release_before_is_understood() {
    let (mut world, old) = replaced(1);
    world.restore(0, old);
    world.ms += TICK_MS;
    world.input(0, Input::Tick);
    let store = |message: PeerMessage| {
        if let PeerMessage::Admission(Admission::Hello { store, .. }) = message {
            Some(store)
        } else {
            None
        }
    };
    let said = std::mem::take(&mut world.messages).into_iter();
    let mut stores = said.filter_map(|(_, _, message)| store(message));
    let answer = Admission::Known {
        run: 0,
        earlier: 0,
        store: stores.next().unwrap(),
        on_record: 0,
        admitted: None,
        instead: None,
    };
    let message = PeerMessage::Admission(answer);
    let from = NodeId(2);
    world.input(0, Input::Peer { from, message });
    assert_eq!(clearance(&world), DENIED);
}
