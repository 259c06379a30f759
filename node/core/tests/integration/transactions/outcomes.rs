//! Tests for the outcome of a transaction when a node crashes, and for concurrent reads and writes
//! of the transaction's keys.

use meridian_causal::ZoneId;
use meridian_core::api::request::KeyspaceCreate;

use super::*;

#[test]
fn crash_at_any_stage_keeps_a_transaction_atomic_and_leaves_no_lock() {
    let stages = [
        Mark::TxnBegan,
        Mark::TxnPrepared,
        Mark::TxnVoted,
        Mark::TxnDeciding,
        Mark::TxnDecided,
        Mark::TxnAnnounced,
        Mark::TxnResolved,
        Mark::TxnResolvedEverywhere,
        Mark::TxnDecisionDeleted,
    ];
    for stage in stages {
        let mut world = TransactionCluster::new();
        world.crash_at = Some(stage);
        let id = world.transact(&[0, 1, 2], "new");
        world.run(500);
        let crashed = world
            .crashed
            .unwrap_or_else(|| panic!("nobody came to {stage:?}"));
        world.run(LONG_MS);
        let value = world.common_value(&[0, 1, 2]);
        if let Some(Ok(Response::Transacted(_))) = world.take_response(id) {
            assert_eq!(value, "new", "{stage:?}");
        }
        let decided = [
            Mark::TxnAnnounced,
            Mark::TxnResolved,
            Mark::TxnResolvedEverywhere,
            Mark::TxnDecisionDeleted,
        ];
        if decided.contains(&stage) {
            assert_eq!(value, "new", "{stage:?}");
        }
        if [Mark::TxnBegan, Mark::TxnVoted, Mark::TxnDeciding].contains(&stage) {
            assert_eq!(value, "old", "{stage:?}");
        }
        world.assert_unlocked(&[0, 1, 2]);
        world.start(crashed);
        world.run(LONG_MS);
        assert_eq!(world.common_value(&[0, 1, 2]), "after", "{stage:?}");
    }
}

#[test]
fn transaction_without_failures_takes_effect_in_every_shard() {
    let mut world = TransactionCluster::new();
    let id = world.transact(&[0, 1, 2, 3], "new");
    let Some(Ok(Response::Transacted(result))) = world.take_response(id) else {
        panic!("not answered")
    };
    assert!(result.succeeded && !result.repeated);
    assert_eq!((result.parts, result.results.len()), (4, 4));
    assert_eq!(world.common_value(&[0, 1, 2, 3]), "new");
    world.assert_unlocked(&[0, 1, 2, 3]);
}

// Reads and writes of keys that a prepared transaction has locked.

#[test]
fn read_of_a_prepared_key_waits_and_returns_the_committed_value() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(is_resolve);
    let transaction = world.transact(&[0, 1], "new");
    assert!(matches!(
        world.take_response(transaction),
        Some(Ok(Response::Transacted(_)))
    ));
    let participant = world.leader(1);
    let read = world.read(participant, 1, ReadLevel::Linearizable);
    let eventual = world.read(participant, 1, ReadLevel::Eventual);
    assert!(world.take_response(read).is_none(), "it waits");
    assert_eq!(
        world.expect_value(eventual).unwrap(),
        "old",
        "at this level nobody waits"
    );
    world.release_delayed();
    assert_eq!(world.expect_value(read).unwrap(), "new");
}

#[test]
fn read_of_a_prepared_key_returns_the_old_value_if_the_transaction_aborts() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(is_forward_response);
    let transaction = world.transact(&[0, 1], "new");
    assert!(world.take_response(transaction).is_none());
    let participant = world.leader(1);
    let read = world.read(participant, 1, ReadLevel::Linearizable);
    assert!(world.take_response(read).is_none(), "it waits");
    world.run(2_500);
    assert!(matches!(
        world.take_response(transaction),
        Some(Err(Error::Conflict { .. }))
    ));
    assert_eq!(world.expect_value(read).unwrap(), "old");
    world.release_delayed();
    world.run(1_000);
    assert_eq!(world.common_value(&[0, 1]), "old");
    world.assert_unlocked(&[0, 1]);
}

#[test]
fn plain_write_of_a_prepared_key_waits_and_is_applied_after_the_transaction() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(is_resolve);
    world.transact(&[0, 1], "new");
    let write = world.put(&shard_key(1), "plain");
    assert!(world.take_response(write).is_none(), "it waits");
    world.release_delayed();
    assert!(matches!(
        world.take_response(write),
        Some(Ok(Response::Written(_)))
    ));
    let node = world.leader(1);
    let read = world.read(node, 1, ReadLevel::Linearizable);
    assert_eq!(world.expect_value(read).unwrap(), "plain");
}

#[test]
fn retry_of_a_committed_transaction_is_reported_as_repeated() {
    let mut world = TransactionCluster::new();
    let first = world.transact(&[0, 1], "new");
    assert!(matches!(
        world.take_response(first),
        Some(Ok(Response::Transacted(_)))
    ));
    world.run(1_000);
    // Reuse the previous op id, which is derived from the request counter.
    world.requests -= 1;
    let retry = world.transact(&[0, 1], "new");
    let Some(Ok(Response::Transacted(repeated))) = world.take_response(retry) else {
        panic!("not answered")
    };
    assert!(repeated.repeated && repeated.succeeded);
    world.assert_unlocked(&[0, 1]);
}

#[test]
fn retry_of_a_forgotten_transaction_has_an_unknown_outcome() {
    let mut world = TransactionCluster::new();
    let op_id = world.op_id();
    let request = Request::from(Transaction {
        keyspace: KeyspaceId::DEFAULT,
        op_id,
        compare: Vec::new(),
        then: [0, 1].map(|shard| put(&shard_key(shard), "new")).into(),
        otherwise: Vec::new(),
    });
    world.call(0, request.clone()).unwrap();
    for _ in 0..4 {
        world.now_ms += world.script.bounds.op_id_age_ms;
        world.run(LONG_MS);
        world.assert_unlocked(&[0, 1]);
    }

    assert_eq!(world.call(0, request), Err(Error::OutcomeUnknown { op_id }));
}

/// A new shard's log is below the cluster's feature level until it has applied its first entry.
#[test]
fn first_transaction_of_a_new_keyspace_counts_only_the_shards_that_it_writes() {
    let mut world = TransactionCluster::bootstrap(1, 0);
    let create = KeyspaceCreate {
        name: "shop".to_owned(),
        shards: Some(SHARDS),
        policy: Policy::default(),
        local_zone: ZoneId(1),
    };
    let id = world.send(0, Request::from(create));
    let Some(Ok(Response::KeyspaceCreated(keyspace))) = world.take_response(id) else {
        panic!("not created without a tick")
    };

    let (written, key) = (shard_key(0), to_bytes(&shard_key(1)));
    let transaction = Transaction {
        keyspace,
        op_id: world.op_id(),
        compare: Vec::new(),
        then: vec![put(&written, "new"), TransactionAction::Get { key }],
        otherwise: Vec::new(),
    };
    let id = world.send(0, Request::from(transaction));
    let response = world.take_response(id);
    assert!(
        matches!(response, Some(Ok(Response::Transacted(_)))),
        "{response:?}"
    );

    let read = Read {
        keyspace,
        level: ReadLevel::Linearizable,
        query: Query::Get {
            key: to_bytes(&written),
        },
        session: None,
    };
    let id = world.send(0, Request::from(read));
    let Some(Ok(Response::Read(ReadResult::Key(set)))) = world.take_response(id) else {
        panic!("not read")
    };
    assert_eq!(set.siblings()[0].transaction.unwrap().parts, 1);
}

/// Commits a transaction on shards 0 and 1 as a node below level 14 does, and returns the response to a retry on `retried` at `anchor`.
fn retry_at_another_anchor(retried: [u16; 2], anchor: u16) -> Option<RequestResult> {
    let mut world = TransactionCluster::new();
    let op_id = world.op_id();
    let writing = |shards: [u16; 2], value, compare| Transaction {
        keyspace: KeyspaceId::DEFAULT,
        op_id,
        compare,
        then: shards.map(|shard| put(&shard_key(shard), value)).into(),
        otherwise: Vec::new(),
    };
    world
        .call(0, Request::from(writing([0, 1], "new", Vec::new())))
        .unwrap();

    let compare = vec![TransactionComparison::Anchor {
        shard: ShardId(anchor),
    }];
    let id = world.send(0, Request::from(writing(retried, "again", compare)));
    world.run(LONG_MS);
    assert_eq!(world.common_value(&[0, 1]), "new");
    world.take_response(id)
}

#[test]
fn retry_after_the_anchor_has_moved_gets_its_first_result() {
    for anchor in 1..SHARDS {
        let response = retry_at_another_anchor([0, 1], anchor);
        assert!(
            matches!(&response, Some(Ok(Response::Transacted(done))) if done.repeated),
            "{response:?}"
        );
    }
}

#[test]
fn retry_with_another_first_key_after_the_anchor_has_moved_is_not_applied() {
    let response = retry_at_another_anchor([1, 0], 2);
    assert!(
        matches!(response, Some(Err(Error::OutcomeUnknown { .. }))),
        "{response:?}"
    );
}
