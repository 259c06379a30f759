//! Tests for a multi-shard transaction whose anchor shard loses its only disk before the other
//! shards have received that decision.

use meridian_causal::ZoneId;
use meridian_core::api::node_requests::{NodeAdd, NodeRequest};

use super::*;

/// Returns a zone of two nodes in which each shard has a single replica, and two of its shards: one
/// on the second node, then one on the first.
fn two_node_zone() -> (TransactionCluster, [u16; 2]) {
    let mut world = TransactionCluster::bootstrap(1, 0);
    let add = NodeRequest::Add(NodeAdd {
        id: None,
        name: "n1".to_owned(),
        zone: ZoneId(1),
        addr: "n1:7400".to_owned(),
        peer_addr: "n1:7401".to_owned(),
    });
    let added = world.send(0, Request::from(add));
    assert!(matches!(
        world.take_response(added),
        Some(Ok(Response::NodeChanged(_)))
    ));
    world.add_nodes(1);
    world.run(2 * LONG_MS);
    let led_by = |node| {
        let mut shards = 0..SHARDS;
        shards.find(|shard| world.leader(*shard) == node).unwrap()
    };
    let shards = [led_by(1), led_by(0)];
    for shard in shards {
        let put = world.put(&shard_key(shard), "old");
        assert!(matches!(
            world.take_response(put),
            Some(Ok(Response::Written(_)))
        ));
    }
    (world, shards)
}

/// Simulates a disk loss on the second node of the two-node test zone by restarting it with an
/// empty disk. Then writes the test key of `shard` again, since it was lost with the disk.
fn lose_disk(world: &mut TransactionCluster, shard: u16) {
    let node = 1;
    world.wipe(node);
    world.release_delayed();
    world.run(2 * LONG_MS);
    let put = world.put(&shard_key(shard), "old");
    assert!(matches!(
        world.take_response(put),
        Some(Ok(Response::Written(_)))
    ));
}

#[test]
fn acknowledged_transaction_stays_committed_on_the_participant_with_an_intact_disk() {
    let (mut world, shards) = two_node_zone();
    world.script.delay_if = Some(is_resolve);
    let id = world.transact(&shards, "new");
    assert!(matches!(
        world.take_response(id),
        Some(Ok(Response::Transacted(_)))
    ));
    world.intercepted.clear();
    lose_disk(&mut world, shards[0]);
    assert_eq!(world.common_value(&shards[1..]), "new");
    world.assert_unlocked(&shards);
}

#[test]
fn undecided_attempt_that_started_after_the_disk_loss_is_aborted_as_usual() {
    let (mut world, shards) = two_node_zone();
    lose_disk(&mut world, shards[0]);
    world.crash_at = Some(Mark::TxnDeciding);
    let _unknown = world.transact(&shards, "new");
    assert_eq!(world.crashed, Some(1));
    world.start(1);
    world.run(LONG_MS);
    assert_eq!(world.common_value(&shards), "old");
    world.assert_unlocked(&shards);
}
