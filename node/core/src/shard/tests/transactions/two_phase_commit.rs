//! Tests of a shard's steps in two-phase commit: preparing and locking its part of a transaction,
//! deciding the outcome as the anchor shard, and committing or aborting the part.

use super::*;
use crate::store::keys::VersionKey;

#[test]
fn prepared_write_locks_its_key_until_it_is_resolved() {
    for verdict in [COMMITTED, TxnDecision::Aborted] {
        let mut zone = TestZone::new(1);
        zone.put("k", "1");
        zone.prepare(7, part(vec![], vec![put("k", "2")]));
        assert!(zone.is_locked("k") && !zone.is_locked("other"));
        let other = zone.transact(part(vec![], vec![put("k", "3")]));
        assert!(is_conflict(&other));
        let reads = zone.transact(part(vec![], vec![get("k"), put("x", "1")]));
        assert!(is_conflict(&reads), "nobody reads it");
        assert!(is_conflict(
            &zone.try_prepare(8, part(vec![exists("k")], vec![]))
        ));
        let applied = zone.resolve(7, verdict);
        assert_eq!(applied.resolved_parts.len(), 1);
        assert_eq!(applied.resolved_parts[0].verdict, verdict);
        zone.expect_unlocked();
        let expected = if verdict == COMMITTED { "2" } else { "1" };
        assert_eq!(zone.values("k"), [expected]);
        assert!(!zone.is_locked("k"));
        zone.check();
    }
}

#[test]
fn read_between_two_changes_of_one_entry_fails_validation() {
    let stamp_after = |writes_again: bool| {
        let mut zone = TestZone::new(1);
        zone.prepare(7, part(vec![], vec![put("k", "between")]));
        let mut ops = vec![Op::Resolve(ResolveOp {
            id: TransactionId(7),
            verdict: COMMITTED,
            waiter: ProposalWaiter::default(),
        })];
        if writes_again {
            ops.push(Op::Write(zone.write_op("k")));
        }
        let applied = zone.apply(ops);
        let (store_key, record) = &applied.resolved_parts[0].records[0];
        let visible =
            versions::mark_if_overwritten(&zone.engine, store_key, record.as_ref().unwrap());
        let stamp = Some(VersionKey::header(store_key, &visible).unwrap().index);
        let key = bytes("k");
        let unchanged = part(
            vec![TransactionComparison::Unchanged { key, stamp }],
            vec![put("w", "1")],
        );
        zone.transact(unchanged)
            .is_ok_and(|response| response.succeeded)
    };
    assert!(stamp_after(false));
    assert!(!stamp_after(true));
}

#[test]
fn keys_compared_by_a_prepared_part_can_be_read_but_not_written() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let compared = || {
        part(
            vec![exists("k"), absent("none")],
            vec![get("read"), put("w", "1")],
        )
    };
    zone.prepare(7, compared());
    for key in ["k", "none", "read"] {
        assert!(zone.is_locked(key), "{key}");
        let only_reads = zone.transact(part(vec![], vec![get(key)]));
        assert!(only_reads.is_ok(), "{key}");
    }
    let shared = part(vec![exists("k")], vec![put("v", "1")]);
    zone.prepare(8, shared);
    zone.resolve(7, COMMITTED);
    assert!(zone.is_locked("k"), "the other one still reads it");
    assert!(!zone.is_locked("none"));
    zone.resolve(8, TxnDecision::Aborted);
    assert!(!zone.is_locked("k"));
    zone.expect_unlocked();
}

#[test]
fn range_lock_covers_keys_that_do_not_exist() {
    let mut zone = TestZone::new(1);
    let range = zone.range_unchanged("m", "n");
    zone.prepare(7, part(vec![range], vec![put("w", "1")]));
    assert!(zone.is_locked("m") && zone.is_locked("mm"));
    assert!(!zone.is_locked("n") && !zone.is_locked("l"));
    zone.resolve(7, COMMITTED);
    assert!(!zone.is_locked("mm"));
}

#[test]
fn range_comparison_conflicts_with_a_prepared_write_in_the_range() {
    let mut zone = TestZone::new(1);
    let (inside, outside) = (
        zone.range_unchanged("m", "n"),
        zone.range_unchanged("n", "o"),
    );
    zone.prepare(7, part(vec![], vec![put("mm", "1")]));
    assert!(is_conflict(&zone.transact(part(vec![inside], vec![]))));
    assert!(zone.transact(part(vec![outside], vec![])).is_ok());
}

#[test]
fn failed_comparison_rejects_a_prepare_unless_it_has_an_otherwise_branch() {
    let mut zone = TestZone::new(1);
    let rejected = zone.try_prepare(7, part(vec![exists("k")], vec![put("k", "1")]));
    assert!(is_conflict(&rejected));
    zone.expect_unlocked();
    let request = TransactionPart {
        compare: vec![exists("k")],
        then: vec![put("k", "then")],
        otherwise: vec![put("k", "else"), get("r")],
    };
    let vote = zone.try_prepare(8, request).unwrap();
    assert!(!vote.holds);
    assert_eq!(vote.otherwise.len(), 1);
    let verdict = TxnDecision::Committed {
        succeeded: false,
        index: 1,
    };
    zone.resolve(8, verdict);
    assert_eq!(zone.values("k"), ["else"]);
}

#[test]
fn write_conditions_are_checked_at_prepare() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let write = |text: &str| {
        part(
            vec![],
            vec![put_if("k", "2", WriteIntent::IfValue(bytes(text)))],
        )
    };
    let rejected = zone.try_prepare(7, write("0"));
    assert!(matches!(rejected, Err(Error::VersionMismatch { .. })));
    zone.expect_unlocked();
    zone.prepare(8, write("1"));
    zone.resolve(8, COMMITTED);
    assert_eq!(zone.values("k"), ["2"]);
}

#[test]
fn merge_ignores_locks_and_becomes_a_sibling_of_the_committed_write() {
    let [mut a, mut b] = [TestZone::new(1), TestZone::new(2)];
    a.put("k", "old");
    b.pull_all(&a);
    a.prepare(
        7,
        part(vec![value_equals("k", "old")], vec![put("k", "new")]),
    );
    b.put("k", "elsewhere");
    a.pull_all(&b);
    assert_eq!(a.values("k"), ["elsewhere"]);
    a.resolve(7, COMMITTED);
    let mut values = a.values("k");
    values.sort();
    assert_eq!(values, ["elsewhere", "new"]);
    b.pull_all(&a);
    assert_eq!(b.sibling_set("k").siblings(), a.sibling_set("k").siblings());
    a.check();
    b.check();
}

#[test]
fn resolving_an_unknown_or_resolved_transaction_has_no_effect() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let before = zone.received().clone();
    for verdict in [COMMITTED, TxnDecision::Aborted] {
        assert!(zone.resolve(7, verdict).resolved_parts.is_empty());
    }
    assert_eq!(zone.received(), &before);
    zone.prepare(8, part(vec![], vec![put("k", "2")]));
    zone.resolve(8, COMMITTED);
    let after_commit = zone.received().clone();
    zone.resolve(8, COMMITTED);
    zone.resolve(8, TxnDecision::Aborted);
    assert_eq!(zone.received(), &after_commit);
    assert_eq!(zone.values("k"), ["2"]);
}

#[test]
fn repeated_prepare_returns_the_same_vote_and_is_rejected_after_the_commit() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let op = zone.prepare_op(7, part(vec![exists("k")], vec![get("k"), put("k", "2")]));
    let vote = zone.apply_prepare(op.clone()).unwrap();
    assert_eq!(zone.apply_prepare(op.clone()).unwrap(), vote);
    zone.resolve(7, COMMITTED);
    zone.restart(InjectedBugs::default());
    assert!(is_conflict(&zone.apply_prepare(op.clone())));
    let through_index = zone.index;
    zone.apply(vec![Op::EvictOpIds {
        through_index,
        floor_ms: 0,
    }]);
    assert!(
        is_conflict(&zone.apply_prepare(op)),
        "its stamp is below the floor"
    );
    zone.expect_unlocked();
    assert_eq!(zone.values("k"), ["2"]);
}

#[test]
fn locks_and_decisions_are_reloaded_after_a_restart() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let range = zone.range_unchanged("m", "n");
    zone.prepare(7, part(vec![exists("k"), range], vec![put("w", "1")]));
    let op_id = zone.new_op_id();
    assert_eq!(
        zone.decide(9, op_id, part(vec![], vec![put("d", "1")]))
            .unwrap()
            .parts,
        3
    );
    let decided_at = zone.index;
    zone.restart(InjectedBugs::default());
    for key in ["k", "w", "mm"] {
        assert!(zone.is_locked(key), "{key}");
    }
    let decided = zone.shard.locks().commit_decisions();
    let (index, decision) = decided.get(&TransactionId(9)).unwrap();
    assert_eq!((*index, decision.succeeded), (decided_at, true));
    assert_eq!(decision.others, [ShardId(3), ShardId(5)]);
    zone.apply(vec![Op::ForgetDecisions {
        ids: vec![TransactionId(9)],
    }]);
    zone.restart(InjectedBugs::default());
    assert!(zone.shard.locks().commit_decisions().is_empty());
    zone.resolve(7, COMMITTED);
    zone.restart(InjectedBugs::default());
    zone.expect_unlocked();
    assert_eq!(zone.values("w"), ["1"]);
}

#[test]
fn injected_bug_loses_locks_on_restart() {
    let mut zone = TestZone::new(1);
    zone.prepare(7, part(vec![], vec![put("k", "1")]));
    let injected_bugs = InjectedBugs {
        forget_locks_at_restart: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    zone.restart(injected_bugs);
    assert!(!zone.is_locked("k"));
}

// Decisions in the anchor shard.

#[test]
fn op_id_is_decided_once_and_a_rejected_decision_has_no_effect() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    let rejected = zone.decide(1, op_id, part(vec![exists("k")], vec![put("k", "1")]));
    assert!(is_conflict(&rejected));
    assert!(zone.shard.locks().commit_decisions().is_empty());
    let response = zone
        .decide(2, op_id, part(vec![absent("k")], vec![put("k", "1")]))
        .unwrap();
    assert!(response.succeeded && !response.repeated);
    let retry = zone
        .decide(3, op_id, part(vec![absent("k")], vec![put("k", "2")]))
        .unwrap();
    assert!(retry.repeated && retry.succeeded);
    let attempts: Vec<_> = zone
        .shard
        .locks()
        .commit_decisions()
        .keys()
        .copied()
        .collect();
    assert_eq!(attempts, [TransactionId(2)]);
    assert_eq!(zone.values("k"), ["1"]);
    let tag = zone.sibling_set("k").siblings()[0].transaction.unwrap();
    assert_eq!((tag.id, tag.parts), (op_id.id, 3));
}

#[test]
fn decision_conflicts_with_locks_like_any_other_part() {
    let mut zone = TestZone::new(1);
    zone.prepare(7, part(vec![], vec![put("k", "1")]));
    let op_id = zone.new_op_id();
    assert!(is_conflict(&zone.decide(
        8,
        op_id,
        part(vec![], vec![put("k", "2")])
    )));
    zone.resolve(7, TxnDecision::Aborted);
    assert!(
        zone.decide(9, op_id, part(vec![], vec![put("k", "2")]))
            .is_ok()
    );
}

#[test]
fn decision_without_local_writes_still_records_its_op_id() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    assert!(
        !zone
            .decide(1, op_id, part(vec![absent("k")], vec![]))
            .unwrap()
            .repeated
    );
    zone.put("k", "1");
    assert!(
        zone.decide(2, op_id, part(vec![absent("k")], vec![]))
            .unwrap()
            .repeated
    );
}

// Interaction with limits, new incarnations and expiry.

#[test]
fn prepare_over_the_limit_is_rejected_until_a_part_is_resolved() {
    let mut zone = TestZone::new(1);
    let ids = 1..=u128::try_from(PREPARED_TRANSACTIONS_MAX).unwrap();
    let ops = ids.map(|id| {
        Op::Prepare(Box::new(
            zone.prepare_op(id, part(vec![], vec![put(&format!("k{id}"), "1")])),
        ))
    });
    let ops: Vec<Op> = ops.collect();
    let applied = zone.apply(ops);
    assert!(applied.transactions.iter().all(|(_, vote)| vote.is_ok()));
    let extra_part = || part(vec![], vec![put("more", "1")]);
    let rejected = zone.try_prepare(0, extra_part());
    assert!(matches!(rejected, Err(Error::Overloaded { .. })));
    zone.resolve(1, TxnDecision::Aborted);
    zone.prepare(0, extra_part());
}

#[test]
fn incarnation_switch_renames_the_context_of_a_prepared_write() {
    let mut zone = TestZone::new(1);
    let old = zone.meta().incarnation;
    zone.put("k", "kept");
    let resume = zone.received().get(old);
    let (restored_dot, _) = zone.put("k", "since");
    zone.prepare(7, part(vec![], vec![put("k", "new")]));
    let new = Incarnation::new(ZoneId(1), 99);
    zone.apply(vec![Op::Quarantine {
        incarnation: old,
        resume,
    }]);
    zone.apply(vec![Op::TakeIncarnation { old, new }]);
    let store_key = IntentKey::encode(SHARD_PREFIX, TransactionId(7));
    let record = zone.engine.get(&store_key).unwrap().unwrap();
    let (_, intent) = IntentKey::decode_record(&store_key, &record).unwrap();
    assert!(
        intent.then[0]
            .replaced
            .covers(Dot::new(new, restored_dot.counter - resume))
    );
    assert!(!intent.then[0].replaced.covers(restored_dot));
    zone.resolve(7, COMMITTED);
    assert_eq!(zone.values("k"), ["new"]);
    assert_eq!(zone.sibling_set("k").siblings()[0].dot.incarnation, new);
    zone.check();
}

#[test]
fn locked_version_does_not_expire_until_its_transaction_is_resolved() {
    let mut zone = TestZone::new(1);
    let op = WriteOp {
        expires_at_ms: Some(5_000),
        ..zone.write_op("k")
    };
    zone.apply(vec![Op::Write(op)]);
    zone.prepare(7, part(vec![exists("k")], vec![put("x", "1")]));
    zone.clock_ms = 6_000;
    let keys = zone.shard.due_keys(&zone.engine, 6_000, 10).unwrap();
    assert_eq!(keys.len(), 1);
    zone.apply(vec![Op::Expire { keys: keys.clone() }]);
    assert_eq!(zone.values("k"), ["plain"]);
    zone.resolve(7, COMMITTED);
    zone.apply(vec![Op::Expire { keys }]);
    assert_eq!(zone.values("k"), ["-"]);
}
