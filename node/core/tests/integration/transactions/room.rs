//! Tests for nodes whose disks fill up or that are shutting down: which node leads, and which
//! writes are accepted.

use meridian_core::api::fitness::Fitness;

use super::*;

impl World {
    /// Sets the condition of a node and notifies all nodes of it.
    fn is(&mut self, node: usize, fitness: Fitness) {
        let id = NodeId(u64::try_from(node).unwrap() + 1);
        for core in 0..NODES {
            self.input(core, Input::Fitness { node: id, fitness });
        }
        self.settle();
    }

    fn leaders(&self) -> Vec<usize> {
        (0..SHARDS).map(|shard| self.leader(shard)).collect()
    }

    fn written(&mut self, shard: u16) -> Outcome {
        let id = self.put(&key(shard), "new");
        self.answer(id).unwrap()
    }

    /// Deletes the key of each of `shards`, with a plain delete for one shard and with a
    /// transaction for several.
    fn deleted(&mut self, shards: &[u16]) -> Outcome {
        let node = self.leader(shards[0]);
        let delete = |shard: &u16| Action::Write {
            key: text(&key(*shard)),
            content: Content::Tombstone,
            intent: WriteIntent::Blind,
            expires_at_ms: None,
        };
        let request = if let [shard] = shards {
            Request::Write(Write {
                keyspace: KeyspaceId::DEFAULT,
                key: text(&key(*shard)),
                content: Content::Tombstone,
                intent: WriteIntent::Blind,
                op_id: self.op_id(),
                expires_at_ms: None,
            })
        } else {
            Request::Transact(Box::new(Transaction {
                keyspace: KeyspaceId::DEFAULT,
                op_id: self.op_id(),
                compare: Vec::new(),
                then: shards.iter().map(delete).collect(),
                otherwise: Vec::new(),
            }))
        };
        let id = self.ask(node, request);
        self.answer(id).unwrap()
    }
}

#[test]
fn a_node_whose_disk_fills_hands_over_and_puts_go_on_after_a_retry() {
    let mut world = World::new();
    let full = world.leader(0);
    world.is(full, Fitness::Low);
    let refused = world.written(0).unwrap_err();
    assert!(
        matches!(refused, Error::NotLeader { leader: Some(_) }),
        "{refused:?}"
    );
    world.run(4 * TICK_MS);
    assert!(!world.leaders().contains(&full), "{:?}", world.leaders());
    for shard in 0..SHARDS {
        assert!(world.written(shard).is_ok());
    }
}

#[test]
fn what_is_under_way_when_a_disk_fills_is_answered() {
    let mut world = World::new();
    let full = world.leader(0);
    world.stop = Some(|world, _, to, message| {
        matches!(message, PeerMessage::Raft { .. }) && to == world.leader(0)
    });
    let put = world.put(&key(0), "new");
    world.is(full, Fitness::Low);
    world.run(2 * TICK_MS);
    assert!(world.answer(put).is_none(), "nobody has confirmed it");
    world.go_on();
    assert!(matches!(world.answer(put), Some(Ok(Response::Written(_)))));
    world.run(4 * TICK_MS);
    assert_ne!(world.leader(0), full);
}

#[test]
fn a_full_node_leads_nothing_while_another_can_and_may_again_once_it_has_room() {
    let mut world = World::new();
    let full = world.leader(0);
    world.is(full, Fitness::Low);
    world.run(LONG_MS);
    let gone = world.leader(0);
    let last = (0..NODES)
        .find(|node| ![full, gone].contains(node))
        .unwrap();
    world.cores[gone] = None;
    world.run(LONG_MS);
    for shard in 0..SHARDS {
        assert_eq!(world.leader_seen_by(last, shard), Some(last));
    }
    world.is(full, Fitness::Fit);
    world.is(last, Fitness::Low);
    world.run(LONG_MS);
    for shard in 0..SHARDS {
        assert_eq!(world.leader_seen_by(last, shard), Some(full));
    }
}

#[test]
fn where_all_disks_are_full_leaders_stay_and_deletes_are_taken_until_the_last_reserve() {
    let mut world = World::new();
    let leaders = world.leaders();
    let all_are = |world: &mut World, fitness| {
        (0..NODES).for_each(|node| world.is(node, fitness));
        world.run(LONG_MS);
    };
    all_are(&mut world, Fitness::Low);
    assert_eq!(world.leaders(), leaders);
    assert_eq!(world.written(0), Err(Error::DiskFull));
    let put = world.transact(&[0, 1], "new");
    assert_eq!(world.answer(put), Some(Err(Error::DiskFull)));
    assert_eq!(world.one_value(&[0, 1, 2, 3]), "old");
    assert!(world.deleted(&[0]).is_ok() && world.deleted(&[1, 2]).is_ok());

    all_are(&mut world, Fitness::Full);
    assert_eq!(world.deleted(&[3]), Err(Error::DiskFull));
    assert_eq!(world.one_value(&[3]), "old");

    all_are(&mut world, Fitness::Fit);
    assert!(world.written(0).is_ok());
}

#[test]
fn a_leader_with_room_refuses_puts_that_most_disks_have_no_room_for() {
    let mut world = World::new();
    for node in [0, 1] {
        world.is(node, Fitness::Low);
    }
    world.run(LONG_MS);
    assert_eq!(world.leaders(), vec![2; usize::from(SHARDS)]);
    assert_eq!(world.written(0), Err(Error::DiskFull));
    assert!(world.deleted(&[0]).is_ok());
    world.is(0, Fitness::Fit);
    assert!(world.written(0).is_ok());
}

#[test]
fn a_node_that_is_stopping_hands_over_and_takes_puts_until_then() {
    let mut world = World::new();
    let ends = world.leader(0);
    world.is(ends, Fitness::Stopping);
    world.run(4 * TICK_MS);
    assert!(!world.leaders().contains(&ends));
    (0..NODES).for_each(|node| world.is(node, Fitness::Stopping));
    assert!(world.written(0).is_ok(), "nobody is left to hand over to");
}

#[test]
fn a_follower_without_any_room_takes_nothing_in_goes_on_reading_and_catches_up() {
    let mut world = World::new();
    let full = (0..NODES).find(|node| *node != world.leader(0)).unwrap();
    world.is(full, Fitness::Full);
    world.run(LONG_MS);
    let before = world.engines[full].size_bytes().unwrap();
    for _ in 0..100 {
        assert!(world.written(0).is_ok());
    }
    world.run(LONG_MS);
    assert_eq!(world.engines[full].size_bytes().unwrap(), before);
    let held = |world: &mut World| {
        let read = world.read(full, 0, ReadLevel::Eventual);
        world.value_read(read).unwrap()
    };
    assert_eq!(held(&mut world), "old");
    let read = world.read(full, 0, ReadLevel::Linearizable);
    assert_eq!(world.value_read(read).unwrap(), "new");
    world.is(full, Fitness::Fit);
    world.run(LONG_MS);
    assert_eq!(held(&mut world), "new");
}

#[test]
fn a_full_node_that_alone_has_the_whole_log_is_elected_and_hands_over_once_another_has_it() {
    let mut world = World::new();
    let full = world.leader(0);
    let others: Vec<usize> = (0..NODES).filter(|node| *node != full).collect();
    world.deaf = Some(others[0]);
    world.run(LONG_MS);
    assert!(world.written(0).is_ok());
    // Stop the only other node that has the last write.
    world.cores[others[1]] = None;
    world.is(full, Fitness::Low);
    world.deaf = None;
    world.run(LONG_MS);
    assert_eq!(world.leader_seen_by(others[0], 0), Some(others[0]));
    assert_eq!(world.one_value(&[0]), "new");
}
