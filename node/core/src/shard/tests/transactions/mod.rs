//! Tests of applying transactions, and the helpers that these tests share.
//!
//! This file tests single-shard transactions, which are applied in one entry. `two_phase_commit`
//! tests transactions in which another shard decides the outcome.

mod cache_invalidation;
mod expiry;
mod two_phase_commit;

use meridian_storage::Read as _;

use super::*;
use crate::api::internal_requests::InternalResponse;
use crate::api::request::{ReadResult, Response};
use crate::api::transaction::{
    ActionResult, PrepareVote, TransactionAction, TransactionComparison, TransactionId,
    TransactionPart, TransactionResult, TxnDecision,
};
use crate::limits::PREPARED_TRANSACTIONS_MAX;
use crate::log::two_phase::{DecideOp, PrepareOp, ResolveOp, TransactOp};
use crate::shard::transactions::range_reads;
use crate::store::keys::IntentKey;

const COMMITTED: TxnDecision = TxnDecision::Committed {
    succeeded: true,
    index: 1,
};

fn get(key: &str) -> TransactionAction {
    TransactionAction::Get { key: bytes(key) }
}

fn put_if(key: &str, text: &str, intent: WriteIntent) -> TransactionAction {
    TransactionAction::Write {
        key: bytes(key),
        content: value(text),
        intent,
        expires_at_ms: None,
    }
}

fn put(key: &str, text: &str) -> TransactionAction {
    put_if(key, text, WriteIntent::Blind)
}

fn delete(key: &str) -> TransactionAction {
    TransactionAction::Write {
        key: bytes(key),
        content: Content::Tombstone,
        intent: WriteIntent::Blind,
        expires_at_ms: None,
    }
}

fn part(compare: Vec<TransactionComparison>, then: Vec<TransactionAction>) -> TransactionPart {
    TransactionPart {
        compare,
        then,
        otherwise: Vec::new(),
    }
}

fn absent(key: &str) -> TransactionComparison {
    TransactionComparison::Absent { key: bytes(key) }
}

fn exists(key: &str) -> TransactionComparison {
    TransactionComparison::Exists { key: bytes(key) }
}

fn value_equals(key: &str, text: &str) -> TransactionComparison {
    TransactionComparison::Value {
        key: bytes(key),
        value: bytes(text),
    }
}

impl TestZone {
    fn transact_with_op_id(
        &mut self,
        op_id: OpId,
        part: TransactionPart,
    ) -> Result<TransactionResult, Error> {
        let op = Op::Transact(Box::new(TransactOp {
            op_id,
            part,
            waiter: ProposalWaiter::default(),
        }));
        into_txn_result(self.apply_txn_op(op))
    }

    fn transact(&mut self, part: TransactionPart) -> Result<TransactionResult, Error> {
        let op_id = self.new_op_id();
        self.transact_with_op_id(op_id, part)
    }

    fn apply_txn_op(&mut self, op: Op) -> Result<Response, Error> {
        let mut applied = self.apply(vec![op]);
        assert_eq!(applied.transactions.len(), 1);
        applied.transactions.remove(0).1
    }

    fn prepare_op(&mut self, id: u128, part: TransactionPart) -> PrepareOp {
        PrepareOp {
            id: TransactionId(id),
            op_id: self.new_op_id(),
            anchor: ShardId(1),
            parts: 2,
            abort_on_mismatch: part.otherwise.is_empty(),
            part,
            waiter: ProposalWaiter::default(),
        }
    }

    fn try_prepare(&mut self, id: u128, part: TransactionPart) -> Result<PrepareVote, Error> {
        let op = self.prepare_op(id, part);
        self.apply_prepare(op)
    }

    fn apply_prepare(&mut self, op: PrepareOp) -> Result<PrepareVote, Error> {
        let Response::Internal(inner) = self.apply_txn_op(Op::Prepare(Box::new(op)))? else {
            panic!("not a vote")
        };
        let InternalResponse::Voted(vote) = *inner else {
            panic!("not a vote")
        };
        Ok(vote)
    }

    fn prepare(&mut self, id: u128, part: TransactionPart) {
        assert!(self.try_prepare(id, part).unwrap().holds);
    }

    fn resolve(&mut self, id: u128, verdict: TxnDecision) -> EntryResults {
        let applied = self.apply(vec![Op::Resolve(ResolveOp {
            id: TransactionId(id),
            verdict,
            waiter: ProposalWaiter::default(),
        })]);
        let resolved = Ok(InternalResponse::Resolved.into());
        assert_eq!(
            applied.transactions,
            [(ProposalWaiter::default(), resolved)]
        );
        applied
    }

    fn decide(
        &mut self,
        id: u128,
        op_id: OpId,
        part: TransactionPart,
    ) -> Result<TransactionResult, Error> {
        into_txn_result(self.apply_txn_op(Op::Decide(Box::new(DecideOp {
            id: TransactionId(id),
            op_id,
            abort_on_mismatch: part.otherwise.is_empty(),
            part,
            others: vec![ShardId(3), ShardId(5)],
            others_hold: true,
            waiter: ProposalWaiter::default(),
        }))))
    }

    fn is_locked(&mut self, key: &str) -> bool {
        let op = self.write_op(key);
        let applied = self.apply(vec![Op::Write(op)]);
        assert_eq!(applied.outcomes.len() + applied.blocked_writes.len(), 1);
        applied.outcomes.is_empty()
    }

    fn write_op(&mut self, key: &str) -> WriteOp {
        WriteOp {
            key: bytes(key),
            content: value("plain"),
            intent: WriteIntent::Blind,
            op_id: self.new_op_id(),
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        }
    }

    fn unchanged(&self, key: &str) -> TransactionComparison {
        let stamp =
            versions::last_change_index(&self.engine, SHARD_PREFIX, key.as_bytes()).unwrap();
        let key = bytes(key);
        TransactionComparison::Unchanged { key, stamp }
    }

    fn range_unchanged(&self, from: &str, to: &str) -> TransactionComparison {
        let (from, to) = (bytes(from), bytes(to));
        let bounds = (&from[..], Some(&to[..]));
        let read = range_reads::read_page(&self.engine, SHARD_PREFIX, bounds, 1000).unwrap();
        let ReadResult::Range { stamp, more, .. } = read else {
            panic!("another answer")
        };
        assert!(!more);
        let shard = SHARD_PREFIX.shard;
        TransactionComparison::RangeUnchanged {
            shard,
            from,
            to,
            stamp,
        }
    }

    /// Asserts that no key is locked, either in memory or in the store.
    fn expect_unlocked(&self) {
        assert!(self.shard.locks().is_empty());
        let reloaded = Shard::load(self.shard.group(), &self.engine, InjectedBugs::default());
        assert!(reloaded.unwrap().unwrap().locks().is_empty());
    }
}

fn into_txn_result(response: Result<Response, Error>) -> Result<TransactionResult, Error> {
    let response = response?;
    let Response::Transacted(transacted) = response else {
        panic!("not transacted: {response:?}")
    };
    Ok(*transacted)
}

fn is_conflict<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Conflict { .. }))
}

// Single-shard transactions.

#[test]
fn transaction_writes_are_applied_in_one_entry_with_consecutive_dots() {
    let mut zone = TestZone::new(1);
    zone.put("b", "old");
    let before = zone.received().get(incarnation(1));
    let actions = vec![get("b"), put("a", "1"), delete("b"), put("c", "3")];
    let response = zone.transact(part(vec![exists("b")], actions)).unwrap();
    assert!(response.succeeded && !response.repeated && response.parts == 1);
    let dots: Vec<u64> = response
        .results
        .iter()
        .filter_map(|result| match result {
            ActionResult::Read(_) => None,
            ActionResult::Written(written) => Some(written.as_ref().unwrap().0.counter),
        })
        .collect();
    assert_eq!(dots, [before + 1, before + 2, before + 3]);
    let ActionResult::Read(read) = &response.results[0] else {
        panic!("the first action reads")
    };
    assert_eq!(read.siblings().len(), 1, "it shows what was before");
    assert_eq!(zone.values("a"), ["1"]);
    assert_eq!(zone.values("b"), ["-"]);
    zone.check();
}

#[test]
fn rejected_transaction_has_no_effect() {
    let mut zone = TestZone::new(1);
    zone.put("taken", "x");
    let before = zone.received().clone();
    let writes = vec![
        put("a", "1"),
        put_if("taken", "2", WriteIntent::IfAbsent),
        put("b", "3"),
    ];
    let rejected = zone.transact(part(vec![], writes));
    assert!(matches!(rejected, Err(Error::VersionMismatch { .. })));
    let rejected = zone.transact(part(vec![absent("taken")], vec![put("a", "1")]));
    assert!(is_conflict(&rejected));
    assert_eq!(zone.received(), &before);
    assert_eq!(zone.sibling_set("a"), SiblingSet::new());
    let writes = vec![put("a", "1"), put_if("b", "3", WriteIntent::IfAbsent)];
    assert!(zone.transact(part(vec![], writes)).is_ok());
    assert_eq!(zone.values("b"), ["3"]);
}

#[test]
fn each_comparison_holds_exactly_when_its_condition_is_true() {
    let mut zone = TestZone::new(1);
    let (_, first) = zone.put("k", "1");
    let stale = zone.unchanged("k");
    let (_, second) = zone.put("k", "2");
    let context = |context: &CausalContext| TransactionComparison::Context {
        key: bytes("k"),
        context: context.clone(),
    };
    zone.delete("gone");
    let cases = [
        (zone.unchanged("k"), stale),
        (
            zone.unchanged("gone"),
            TransactionComparison::Unchanged {
                key: bytes("gone"),
                stamp: None,
            },
        ),
        (
            zone.unchanged("never"),
            TransactionComparison::Unchanged {
                key: bytes("never"),
                stamp: Some(1),
            },
        ),
        (absent("never"), absent("k")),
        (absent("gone"), exists("gone")),
        (exists("k"), exists("never")),
        (value_equals("k", "2"), value_equals("k", "1")),
        (context(&second), context(&first)),
    ];
    for (holds, fails) in cases {
        let response = zone.transact(part(vec![holds.clone()], vec![get("k")]));
        assert!(response.is_ok(), "{holds:?}");
        let rejected = zone.transact(part(vec![fails.clone()], vec![get("k")]));
        assert!(is_conflict(&rejected), "{fails:?}");
    }
}

#[test]
fn value_comparison_fails_for_a_key_in_conflict() {
    let [mut a, mut b] = [TestZone::new(1), TestZone::new(2)];
    a.put("k", "a");
    b.put("k", "b");
    a.pull_all(&b);
    for text in ["a", "b"] {
        let rejected = a.transact(part(vec![value_equals("k", text)], vec![put("x", "1")]));
        assert!(is_conflict(&rejected));
    }
    let both = a.sibling_set("k").read_context();
    let resolve = vec![put_if("k", "ab", WriteIntent::IfContext(both))];
    assert!(a.transact(part(vec![exists("k")], resolve)).is_ok());
    assert_eq!(a.values("k"), ["ab"]);
}

#[test]
fn range_comparison_fails_only_for_changes_inside_the_range() {
    type ZoneMutation = fn(&mut TestZone);
    let changes: [(&str, ZoneMutation); 4] = [
        ("a changed key", |zone| drop(zone.put("m1", "x"))),
        ("a new key", |zone| drop(zone.put("m2", "x"))),
        ("a key that went", |zone| drop(zone.delete("m1"))),
        ("the first key", |zone| drop(zone.put("m", "x"))),
    ];
    for (case, change) in changes {
        let mut zone = TestZone::new(1);
        zone.put("m1", "1");
        let range = zone.range_unchanged("m", "n");
        change(&mut zone);
        let rejected = zone.transact(part(vec![range], vec![put("out", "1")]));
        assert!(is_conflict(&rejected), "{case}");
    }
    let mut zone = TestZone::new(1);
    zone.put("m1", "1");
    let range = zone.range_unchanged("m", "n");
    zone.put("n", "the end is not part of it");
    zone.put("l", "nor what is before");
    assert!(
        zone.transact(part(vec![range], vec![put("out", "1")]))
            .is_ok()
    );
}

#[test]
fn range_comparison_fails_if_a_key_was_created_and_deleted() {
    let mut zone = TestZone::new(1);
    zone.put("m1", "1");
    let range = zone.range_unchanged("m", "n");
    zone.put("m2", "came");
    zone.delete("m2");
    let rejected = zone.transact(part(vec![range], vec![put("out", "1")]));
    assert!(is_conflict(&rejected));
}

#[test]
fn failed_comparison_runs_the_otherwise_branch() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let two_branches = |expected: &str| TransactionPart {
        compare: vec![value_equals("k", expected)],
        then: vec![put("k", "then")],
        otherwise: vec![get("k"), put("log", "else")],
    };
    let response = zone.transact(two_branches("2")).unwrap();
    assert!(!response.succeeded);
    assert_eq!(response.results.len(), 2);
    assert_eq!(
        (zone.values("k"), zone.values("log")),
        (vec!["1".to_owned()], vec!["else".to_owned()])
    );
    let response = zone.transact(two_branches("1")).unwrap();
    assert!(response.succeeded);
    assert_eq!(zone.values("k"), ["then"]);
}

#[test]
fn retried_transaction_has_no_effect_and_reports_the_branch_that_ran() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    let request = TransactionPart {
        compare: vec![exists("k")],
        then: vec![put("k", "then")],
        otherwise: vec![put("k", "else")],
    };
    assert!(
        !zone
            .transact_with_op_id(op_id, request.clone())
            .unwrap()
            .succeeded
    );
    let before = zone.received().clone();
    zone.restart(InjectedBugs::default());
    let retry = zone.transact_with_op_id(op_id, request.clone()).unwrap();
    assert!(retry.repeated && !retry.succeeded && retry.results.is_empty());
    assert_eq!(zone.received(), &before);
    assert_eq!(zone.values("k"), ["else"]);
    let fresh = zone.transact(request).unwrap();
    assert!(fresh.succeeded && !fresh.repeated);
}

#[test]
fn op_id_cannot_be_reused_between_a_write_and_a_transaction() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    let reused = zone.transact_with_op_id(op_id, part(vec![], vec![put("k", "2")]));
    assert_eq!(reused, Err(Error::OpIdReused { op_id }));
    let op_id = zone.new_op_id();
    zone.transact_with_op_id(op_id, part(vec![], vec![put("k", "2")]))
        .unwrap();
    let outcome = zone.write_with_op_id(op_id, "k", value("3"), WriteIntent::Blind);
    assert_eq!(outcome, WriteOutcome::OpIdReused);
}

#[test]
fn transaction_effects_carry_its_tag_and_are_replicated_together() {
    let [mut a, mut b] = [TestZone::new(1), TestZone::new(2)];
    let op_id = a.new_op_id();
    a.put("before", "1");
    a.transact_with_op_id(op_id, part(vec![], vec![put("x", "1"), put("y", "1")]))
        .unwrap();
    a.put("after", "1");
    let tags: Vec<_> = a
        .outbox(incarnation(1), 0)
        .iter()
        .map(|effect| effect.transaction)
        .collect();
    let tag = Some(meridian_causal::TransactionTag {
        id: op_id.id,
        parts: 1,
    });
    assert_eq!(tags, [None, tag, tag, None]);
    let group = a.shard.group();
    let counts: Vec<usize> = (0..4)
        .map(|after| {
            outbox::read_effects(&a.engine, group, incarnation(1), after, 1)
                .unwrap()
                .len()
        })
        .collect();
    assert_eq!(
        counts,
        [1, 2, 1, 1],
        "not parted, however small a message is"
    );
    b.pull_all(&a);
    for key in ["x", "y"] {
        assert_eq!(b.sibling_set(key).siblings()[0].transaction, tag);
    }
}
