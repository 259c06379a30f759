//! Tests that a retry returns the result of its first attempt, also after an alter or a split.

use bytes::Bytes;
use meridian_causal::{
    AddCondition, CollectionKind, Content, FieldChange, ListEnd, MapChange, Member, MemberAction,
    MemberChange, MemberOp, MemberResult, OpId, Score, SiblingSet,
};
use meridian_core::Error;
use meridian_core::api::request::{AlterAction, Request, Response, Write};
use meridian_core::api::transaction::{ActionResult, Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::limits::TRANSACTION_STORED_READS_BYTES_MAX;

use crate::alter_handover::{all_mode_changes, cluster, to_mode};
use crate::three_zones::{SimulatedZones, TICK_MS, ZONES};

/// A request without its keyspace and op id.
#[derive(Clone, Debug)]
enum Operation {
    Write(&'static str, Content),
    Transaction(Vec<TransactionAction>),
}

/// The part of a response that depends on the state of the keys.
#[derive(Debug, PartialEq)]
enum Returned {
    Write(Option<i64>, Vec<MemberResult>),
    /// For each action of a transaction, the siblings that it read.
    Transaction(Vec<Option<SiblingSet>>),
}

fn field(change: FieldChange) -> Operation {
    let change = MapChange {
        fields: vec![("n".into(), change)],
        renews: false,
    };
    Operation::Write("map", Content::Fields(Box::new(change)))
}

fn members(key: &'static str, kind: CollectionKind, action: MemberAction) -> Operation {
    let change = MemberChange {
        ops: vec![MemberOp { kind, action }],
        renews: false,
    };
    Operation::Write(key, Content::Members(Box::new(change)))
}

/// Returns a transaction that reads and increments each key. `a` and `b` are in different shards.
fn read_and_increment(keys: &[&'static str]) -> Operation {
    let actions = keys.iter().flat_map(|key| {
        let write = TransactionAction::Write {
            key: (*key).into(),
            content: Content::Add(1),
            intent: WriteIntent::Blind,
            expires_at_ms: None,
        };
        [TransactionAction::Get { key: (*key).into() }, write]
    });
    Operation::Transaction(actions.collect())
}

/// Returns one operation of each kind that has a result. Their elements are named after `round`.
fn operations(round: u32) -> Vec<Operation> {
    let push = MemberAction::Push {
        end: ListEnd::Back,
        elements: vec![format!("{round}a").into(), format!("{round}b").into()],
        requires_list: false,
    };
    let member = Member {
        value: "m".into(),
        score: Score::new(0.5).unwrap(),
    };
    let increment = MemberAction::Increment(member, AddCondition::default());
    vec![
        Operation::Write("counter", Content::Add(1)),
        field(FieldChange::Put(round.to_string().into())),
        field(FieldChange::Add(1)),
        members("list", CollectionKind::List, push),
        members(
            "list",
            CollectionKind::List,
            MemberAction::Pop(ListEnd::Front, 1),
        ),
        members("scores", CollectionKind::SortedSet, increment),
        read_and_increment(&["a"]),
        read_and_increment(&["a", "b"]),
    ]
}

impl SimulatedZones {
    /// Sends `operation` through `node`. Returns whether it was a retry, and its result.
    fn execute(
        &mut self,
        node: usize,
        op_id: OpId,
        operation: &Operation,
    ) -> Result<(bool, Returned), Error> {
        let keyspace = self.keyspace(node);
        let request = match operation.clone() {
            Operation::Write(key, content) => Request::from(Write {
                keyspace,
                key: key.into(),
                content,
                intent: WriteIntent::Blind,
                op_id,
                expires_at_ms: None,
            }),
            Operation::Transaction(then) => Request::from(Transaction {
                keyspace,
                op_id,
                compare: Vec::new(),
                then,
                otherwise: Vec::new(),
            }),
        };
        let response = self.request_at_home(node, request)?;
        if let Response::Written(receipt) = response {
            return Ok((
                receipt.repeated,
                Returned::Write(receipt.number, receipt.results),
            ));
        }
        let Response::Transacted(done) = response else {
            panic!("unexpected response: {response:?}")
        };
        let reads = done.results.into_iter().map(|result| match result {
            ActionResult::Read(set) => Some(set),
            ActionResult::Written(_) => None,
        });
        Ok((done.repeated, Returned::Transaction(reads.collect())))
    }
}

/// Runs operations before and during `alter`, and retries each of them before and after the switch.
fn expect_first_results(mode: Mode, alter: &AlterAction) {
    let mut world = cluster(mode);
    let (old, mut done) = (world.keyspace(0), Vec::new());
    for round in 0..400 {
        if round == 2 {
            world.start_alter(alter.clone());
        }
        for (id, operation) in (u128::from(round) << 8..).zip(operations(round)) {
            let op_id = world.op_id(id);
            match world.execute(0, op_id, &operation) {
                Ok((false, first)) => done.push((op_id, operation, first)),
                other => assert_eq!(other, Err(Error::KeyspaceMoving)),
            }
        }
        if round == 1 {
            for (op_id, operation, first) in &done {
                let (is_retry, again) = world.execute(0, *op_id, operation).unwrap();
                assert_eq!((is_retry, &again), (true, first), "{mode:?}, {operation:?}");
            }
        }
        world.run(4 * TICK_MS);
        if (0..ZONES).all(|node| world.keyspace(node) != old) {
            break;
        }
    }
    assert_ne!(world.keyspace(0), old, "{mode:?}, {alter:?}");

    world.run(1_000);
    for (op_id, operation, first) in done {
        let again = world.execute(0, op_id, &operation);
        assert_eq!(
            again,
            Ok((true, first)),
            "{mode:?}, {alter:?}, {operation:?}"
        );
    }
}

#[test]
fn retry_returns_the_first_result_after_a_mode_change() {
    for (from, to) in all_mode_changes() {
        expect_first_results(from, &AlterAction::Change(to_mode(to)));
    }
}

#[test]
fn retry_returns_the_first_result_after_a_split() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        expect_first_results(mode, &AlterAction::Split { shards: 4 });
    }
}

#[test]
fn retry_in_another_async_zone_returns_the_first_result_or_none() {
    let mut world = cluster(Mode::Async);
    let counter = Operation::Write("counter", Content::Add(1));
    let cases = [
        (counter, Some(1)),
        (field(FieldChange::Add(7)), Some(7)),
        (field(FieldChange::Delete), None),
    ];
    for (id, (operation, expected)) in (0..).step_by(2).zip(cases) {
        let op_id = world.op_id(id);
        world.execute(0, op_id, &operation).unwrap();
        world.execute(0, world.op_id(id + 1), &operation).unwrap();
        world.run(1_000);
        let again = world.execute(1, op_id, &operation);
        assert_eq!(again, Ok((true, Returned::Write(expected, Vec::new()))));
    }
}

#[test]
fn transaction_with_a_reused_op_id_receives_no_reads_of_other_keys() {
    let mut world = cluster(Mode::Sync);
    let op_id = world.op_id(1);
    world
        .execute(0, op_id, &read_and_increment(&["a", "b"]))
        .unwrap();
    let other = world.execute(0, op_id, &read_and_increment(&["a", "c"]));
    assert_eq!(other, Ok((true, Returned::Transaction(Vec::new()))));
}

#[test]
fn retried_transaction_has_no_results_if_its_reads_are_too_large_to_store() {
    let mut world = cluster(Mode::Sync);
    let value = Bytes::from(vec![0; TRANSACTION_STORED_READS_BYTES_MAX]);
    let put = Operation::Write("b", Content::Value(value));
    world.execute(0, world.op_id(1), &put).unwrap();
    let Operation::Transaction(mut actions) = read_and_increment(&["a"]) else {
        panic!("not a transaction")
    };
    actions.push(TransactionAction::Get { key: "b".into() });

    let (op_id, transaction) = (world.op_id(2), Operation::Transaction(actions));
    world.execute(0, op_id, &transaction).unwrap();
    let again = world.execute(0, op_id, &transaction);
    assert_eq!(again, Ok((true, Returned::Transaction(Vec::new()))));
}
