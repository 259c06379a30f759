//! Tests for nodes whose disks fill up or that are shutting down: which node leads, and which
//! writes are accepted.

use meridian_core::api::node_condition::NodeCondition;

use super::*;

impl TransactionCluster {
    /// Sets the condition of a node (such as healthy, low on disk space or stopping) and notifies
    /// all nodes of it.
    fn set_condition(&mut self, node: usize, condition: NodeCondition) {
        let id = NodeId(u64::try_from(node).unwrap() + 1);
        for core in 0..NODES {
            self.input(
                core,
                Input::NodeCondition {
                    node: id,
                    condition,
                },
            );
        }
        self.deliver_all();
    }

    fn leaders(&self) -> Vec<usize> {
        (0..SHARDS).map(|shard| self.leader(shard)).collect()
    }

    fn try_put(&mut self, shard: u16) -> RequestResult {
        let id = self.put(&shard_key(shard), "new");
        self.take_response(id).unwrap()
    }

    /// Deletes the test key of each of `shards`, with a plain delete for one shard and with a
    /// transaction for several.
    fn try_delete(&mut self, shards: &[u16]) -> RequestResult {
        let node = self.leader(shards[0]);
        let delete = |shard: &u16| TransactionAction::Write {
            key: to_bytes(&shard_key(*shard)),
            content: Content::Tombstone,
            intent: WriteIntent::Blind,
            expires_at_ms: None,
        };
        let request = if let [shard] = shards {
            Request::from(Write {
                keyspace: KeyspaceId::DEFAULT,
                key: to_bytes(&shard_key(*shard)),
                content: Content::Tombstone,
                intent: WriteIntent::Blind,
                op_id: self.op_id(),
                expires_at_ms: None,
            })
        } else {
            Request::from(Transaction {
                keyspace: KeyspaceId::DEFAULT,
                op_id: self.op_id(),
                compare: Vec::new(),
                then: shards.iter().map(delete).collect(),
                otherwise: Vec::new(),
            })
        };
        let id = self.send(node, request);
        self.take_response(id).unwrap()
    }
}

#[test]
fn leader_low_on_space_transfers_leadership_and_retried_puts_succeed() {
    let mut world = TransactionCluster::new();
    let full = world.leader(0);
    world.set_condition(full, NodeCondition::DiskLow);
    let rejected = world.try_put(0).unwrap_err();
    assert!(
        matches!(rejected, Error::NotLeader { leader: Some(_) }),
        "{rejected:?}"
    );
    world.run(4 * TICK_MS);
    assert!(!world.leaders().contains(&full), "{:?}", world.leaders());
    for shard in 0..SHARDS {
        assert!(world.try_put(shard).is_ok());
    }
}

#[test]
fn write_in_flight_when_a_disk_fills_is_acknowledged() {
    let mut world = TransactionCluster::new();
    let full = world.leader(0);
    world.script.delay_if = Some(|nodes, Envelope { to, message, .. }| {
        matches!(message, PeerMessage::Raft { .. }) && *to == leader_among(nodes, 0)
    });
    let put = world.put(&shard_key(0), "new");
    world.set_condition(full, NodeCondition::DiskLow);
    world.run(2 * TICK_MS);
    assert!(
        world.take_response(put).is_none(),
        "nobody has confirmed it"
    );
    world.release_delayed();
    assert!(matches!(
        world.take_response(put),
        Some(Ok(Response::Written(_)))
    ));
    world.run(4 * TICK_MS);
    assert_ne!(world.leader(0), full);
}

#[test]
fn full_node_does_not_lead_while_another_can_and_is_eligible_again_once_space_is_free() {
    let mut world = TransactionCluster::new();
    let full = world.leader(0);
    world.set_condition(full, NodeCondition::DiskLow);
    world.run(LONG_MS);
    let stopped = world.leader(0);
    let last = (0..NODES)
        .find(|node| ![full, stopped].contains(node))
        .unwrap();
    world.stop(stopped);
    world.run(LONG_MS);
    for shard in 0..SHARDS {
        assert_eq!(world.leader_seen_by(last, shard), Some(last));
    }
    world.set_condition(full, NodeCondition::Healthy);
    world.set_condition(last, NodeCondition::DiskLow);
    world.run(LONG_MS);
    for shard in 0..SHARDS {
        assert_eq!(world.leader_seen_by(last, shard), Some(full));
    }
}

#[test]
fn with_all_disks_low_leaders_stay_and_deletes_are_accepted_until_the_disks_are_full() {
    let mut world = TransactionCluster::new();
    let leaders = world.leaders();
    let set_all = |world: &mut TransactionCluster, condition| {
        (0..NODES).for_each(|node| world.set_condition(node, condition));
        world.run(LONG_MS);
    };
    set_all(&mut world, NodeCondition::DiskLow);
    assert_eq!(world.leaders(), leaders);
    assert_eq!(world.try_put(0), Err(Error::DiskFull));
    let put = world.transact(&[0, 1], "new");
    assert_eq!(world.take_response(put), Some(Err(Error::DiskFull)));
    assert_eq!(world.common_value(&[0, 1, 2, 3]), "old");
    assert!(world.try_delete(&[0]).is_ok() && world.try_delete(&[1, 2]).is_ok());

    set_all(&mut world, NodeCondition::DiskFull);
    assert_eq!(world.try_delete(&[3]), Err(Error::DiskFull));
    assert_eq!(world.common_value(&[3]), "old");

    set_all(&mut world, NodeCondition::Healthy);
    assert!(world.try_put(0).is_ok());
}

#[test]
fn leader_with_free_space_rejects_puts_if_a_majority_is_low_on_space() {
    let mut world = TransactionCluster::new();
    for node in [0, 1] {
        world.set_condition(node, NodeCondition::DiskLow);
    }
    world.run(LONG_MS);
    assert_eq!(world.leaders(), vec![2; usize::from(SHARDS)]);
    assert_eq!(world.try_put(0), Err(Error::DiskFull));
    assert!(world.try_delete(&[0]).is_ok());
    world.set_condition(0, NodeCondition::Healthy);
    assert!(world.try_put(0).is_ok());
}

#[test]
fn stopping_node_transfers_leadership_and_accepts_puts_until_then() {
    let mut world = TransactionCluster::new();
    let stopping = world.leader(0);
    world.set_condition(stopping, NodeCondition::Stopping);
    world.run(4 * TICK_MS);
    assert!(!world.leaders().contains(&stopping));
    (0..NODES).for_each(|node| world.set_condition(node, NodeCondition::Stopping));
    assert!(world.try_put(0).is_ok(), "nobody is left to hand over to");
}

#[test]
fn follower_with_a_full_disk_stores_nothing_serves_reads_and_catches_up_later() {
    let mut world = TransactionCluster::new();
    let full = (0..NODES).find(|node| *node != world.leader(0)).unwrap();
    world.set_condition(full, NodeCondition::DiskFull);
    world.run(LONG_MS);
    let before = world.nodes[full].engine.size_bytes().unwrap();
    for _ in 0..100 {
        assert!(world.try_put(0).is_ok());
    }
    world.run(LONG_MS);
    assert_eq!(world.nodes[full].engine.size_bytes().unwrap(), before);
    let local_value = |world: &mut TransactionCluster| {
        let read = world.read(full, 0, ReadLevel::Eventual);
        world.expect_value(read).unwrap()
    };
    assert_eq!(local_value(&mut world), "old");
    let read = world.read(full, 0, ReadLevel::Linearizable);
    assert_eq!(world.expect_value(read).unwrap(), "new");
    world.set_condition(full, NodeCondition::Healthy);
    world.run(LONG_MS);
    assert_eq!(local_value(&mut world), "new");
}

#[test]
fn full_node_with_the_only_complete_log_leads_until_another_node_has_caught_up() {
    let mut world = TransactionCluster::new();
    let full = world.leader(0);
    let others: Vec<usize> = (0..NODES).filter(|node| *node != full).collect();
    world.script.raft_isolated = Some(others[0]);
    world.run(LONG_MS);
    assert!(world.try_put(0).is_ok());
    // Stop the only other node that has the last write.
    world.stop(others[1]);
    world.set_condition(full, NodeCondition::DiskLow);
    world.script.raft_isolated = None;
    world.run(LONG_MS);
    assert_eq!(world.leader_seen_by(others[0], 0), Some(others[0]));
    assert_eq!(world.common_value(&[0]), "new");
}
