//! Tests that a replica serves no local read of a successor keyspace until it knows that it has all
//! the copied data.

use meridian_causal::{Incarnation, ZoneId};
use meridian_core::Error;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::read_levels::{OnReplicaBehind, ShardSession};
use meridian_core::api::request::{AlterAction, Query, Read, ReadLevel, Request};
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{GroupId, ShardId};
use raft::eraftpb::MessageType;

use crate::alter::{change_to, request_alter};
use crate::slow_copies::{resume, with_keys, with_policy_and_keys};

const LAGGING: usize = 2;

#[test]
fn replica_that_missed_the_switchover_serves_no_read_of_the_successor() {
    let policy = Policy {
        mode: Mode::Sync,
        ..Policy::default()
    };
    let mut world = with_policy_and_keys(policy, 1, 1);
    // The node creates the successor's replicas, and receives nothing after that.
    world.script.delay_if = Some(|nodes, envelope| {
        let catalog = nodes[LAGGING].core.as_ref().unwrap().catalog();
        envelope.to == LAGGING && catalog.keyspace_named("default").unwrap().alter.is_some()
    });
    request_alter(&mut world, AlterAction::Split { shards: 2 }).unwrap();
    world.run(30_000);
    let successor = world.keyspace(0);
    assert_ne!(world.keyspace(LAGGING), successor);

    for level in [ReadLevel::Eventual, ReadLevel::Session] {
        let read = Read {
            keyspace: successor,
            level,
            query: Query::Get { key: "k0".into() },
            session: None,
        };
        let response = world.request(LAGGING, read.into());
        assert!(!matches!(response, Some(Ok(_))), "{level:?}: {response:?}");
    }

    resume(&mut world);
    world.isolated[LAGGING] = true;
    assert_eq!(world.keyspace(LAGGING), successor);
    assert_eq!(
        world.get(LAGGING, "k0", ReadLevel::Eventual).unwrap(),
        ["v"]
    );
}

#[test]
fn leader_that_may_be_deposed_serves_no_read_after_the_switchover() {
    let mut world = with_keys(1, 1);
    let old = world.keyspace(0);
    // The successor's group commits nothing after the switchover.
    world.script.delay_if = Some(|nodes, envelope| {
        let catalog = nodes[envelope.from].core.as_ref().unwrap().catalog();
        catalog.keyspace_named("default").unwrap().policy.mode == Mode::Sync
            && matches!(envelope.message, PeerMessage::Raft { group, .. } if group != GroupId::CONTROL)
    });
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    assert!((0..300).any(|_| {
        world.run(100);
        (0..3).all(|node| world.keyspace(node) != old)
    }));
    let leader = world.leader(0, world.keyspace(0), ShardId(0)).unwrap();

    assert!(world.get(leader, "k0", ReadLevel::Eventual).is_err());

    resume(&mut world);
    assert_eq!(world.get(leader, "k0", ReadLevel::Eventual).unwrap(), ["v"]);
}

#[test]
fn new_leader_of_a_successor_serves_no_read_that_is_older_than_its_session() {
    let mut world = with_keys(1, 1);
    let old = world.keyspace(0);
    // The successor's group can elect a leader after the switchover, but commits nothing.
    world.script.delay_if = Some(|nodes, envelope| {
        let catalog = nodes[envelope.from].core.as_ref().unwrap().catalog();
        catalog.keyspace_named("default").unwrap().policy.mode == Mode::Sync
            && matches!(&envelope.message, PeerMessage::Raft { group, message }
                if *group != GroupId::CONTROL && message.get_msg_type() == MessageType::MsgAppend)
    });
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    assert!((0..300).any(|_| {
        world.run(100);
        (0..3).all(|node| world.keyspace(node) != old)
    }));
    let keyspace = world.keyspace(0);
    let first = world.leader(0, keyspace, ShardId(0)).unwrap();
    world.restart(first);
    world.run(5_000);
    let leader = world.leader(0, keyspace, ShardId(0)).unwrap();

    let session = ShardSession {
        after: [(Incarnation::new(ZoneId(1), 7), 1)].into_iter().collect(),
        on_behind: OnReplicaBehind::Wait,
    };
    let read = Read {
        keyspace,
        level: ReadLevel::Eventual,
        query: Query::Get { key: "k0".into() },
        session: Some(Box::new(session)),
    };
    let id = world.send(leader, Request::from(read));
    resume(&mut world);

    let response = world.await_response(id, 60_000);
    assert!(
        matches!(response, Some(Err(Error::Stale { .. }))),
        "{response:?}"
    );
}
