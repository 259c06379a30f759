//! Tests for an anchor shard that loses its only disk before the participants have received its
//! decision.

use meridian_causal::ZoneId;
use meridian_core::api::node::{NodeAdd, NodeAsk};

use super::*;

/// Returns a zone of two nodes in which each shard has a single replica, and two of its shards: one
/// on the second node, then one on the first.
fn shared() -> (World, [u16; 2]) {
    let mut world = World::of(1, 0);
    let add = NodeAsk::Add(NodeAdd {
        id: None,
        name: "n1".to_owned(),
        zone: ZoneId(1),
        addr: "n1:7400".to_owned(),
        peer_addr: "n1:7401".to_owned(),
    });
    let added = world.ask(0, Request::Nodes(Box::new(add)));
    assert!(matches!(
        world.answer(added),
        Some(Ok(Response::NodeChanged(_)))
    ));
    world.add();
    world.run(2 * LONG_MS);
    let led_by = |node| {
        let mut shards = 0..SHARDS;
        shards.find(|shard| world.leader(*shard) == node).unwrap()
    };
    let shards = [led_by(1), led_by(0)];
    for shard in shards {
        let put = world.put(&key(shard), "old");
        assert!(matches!(world.answer(put), Some(Ok(Response::Written(_)))));
    }
    (world, shards)
}

/// Restarts the second node with an empty disk, and writes the key of `shard` again, since it was
/// lost with the disk.
fn lose_disk(world: &mut World, shard: u16) {
    let node = 1;
    world.die(node);
    world.engines[node] = Arc::new(MemoryEngine::new());
    world.start(node);
    world.go_on();
    world.run(2 * LONG_MS);
    world.died = None;
    let put = world.put(&key(shard), "old");
    assert!(matches!(world.answer(put), Some(Ok(Response::Written(_)))));
}

#[test]
fn what_a_client_was_told_stays_where_the_disk_is_whole() {
    let (mut world, shards) = shared();
    world.stop = Some(is_resolve);
    let id = world.transact(&shards, "new");
    assert!(matches!(
        world.answer(id),
        Some(Ok(Response::Transacted(_)))
    ));
    world.stopped.clear();
    lose_disk(&mut world, shards[0]);
    assert_eq!(world.one_value(&shards[1..]), "new");
    world.expect_unlocked(&shards);
}

#[test]
fn an_attempt_that_began_after_the_loss_is_given_up_as_ever() {
    let (mut world, shards) = shared();
    lose_disk(&mut world, shards[0]);
    world.deadly = Some(Stage::Deciding);
    let _unknown = world.transact(&shards, "new");
    assert_eq!(world.died, Some(1));
    world.start(1);
    world.run(LONG_MS);
    assert_eq!(world.one_value(&shards), "old");
    world.expect_unlocked(&shards);
}
