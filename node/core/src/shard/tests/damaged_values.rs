//! Tests of a replica whose value files, which store large values apart from their records, are
//! damaged. It must apply entries exactly like an intact replica, and fail only when it needs the
//! content of a damaged value.

use crate::catalog::shard_split::KeyFilter;
use std::ops::ControlFlow;
use std::sync::Arc;

use meridian_causal::{FieldChange, MapChange};
use meridian_storage::{InjectedValueBugs, MemoryFiles, Read, ValueLogEngine, ValueLogOptions};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;
use crate::api::transaction::{TransactionAction, TransactionComparison, TransactionPart};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::log::two_phase::TransactOp;
use crate::log::value_locator;
use crate::store::keys::RecordKind;

/// The size of the test values. It exceeds that of every other byte string in a record, so only
/// values are stored in value files.
const VALUE_BYTES: usize = 200;

fn large_value(fill: u8) -> Bytes {
    Bytes::from(vec![b'a' + fill; VALUE_BYTES])
}

/// A test replica in zone 1 that stores large values in separate files, which the tests can
/// corrupt.
struct ValueLogReplica {
    engine: ValueLogEngine,
    files: Arc<MemoryFiles>,
    shard: Shard,
    /// The file and offset of each value that is already damaged.
    damaged: Vec<(u32, u32)>,
}

impl ValueLogReplica {
    fn new() -> Self {
        let files = Arc::new(MemoryFiles::default());
        let options = ValueLogOptions {
            locate: value_locator::locate,
            value_bytes_min: VALUE_BYTES,
            write_bytes_min: 1,
            single_value_bytes_min: 1,
            file_bytes: 1 << 10,
            injected_bugs: InjectedValueBugs::default(),
        };
        let records = Arc::new(MemoryEngine::new());
        let engine = ValueLogEngine::open(records, files.clone(), options).unwrap();
        engine.enable_value_log();
        Self {
            engine,
            files,
            shard: TestZone::new(1).shard,
            damaged: Vec::new(),
        }
    }

    fn apply(&mut self, op: Op) -> Result<EntryResults, Error> {
        let index = self.shard.meta().applied + 1;
        let now_ms = 1_000 + 10 * index;
        let command = Command {
            hlc: Hlc::new(now_ms, 0),
            agreed_ms: Some(now_ms),
            ops: vec![op],
        };
        let mut work = WriteWorkspace::new(&self.engine, false);
        let applied = self.shard.apply(index, command, &mut work)?;
        self.shard.save(&mut work);
        let batch = work.into_batch();
        self.engine.write(&batch, Durability::Synced).unwrap();
        self.engine.collect_garbage(true, &mut || {}).unwrap();
        Ok(applied)
    }

    /// Corrupts one byte in the value of every version.
    fn damage_all(&mut self) {
        let (from, to) = (
            [RecordKind::Version.number()],
            [RecordKind::Version.number() + 1],
        );
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8], _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        };
        self.engine.scan_partial(&from, &to, &mut visit).unwrap();
        for key in keys {
            for (file, range) in self.engine.value_locations(&key).unwrap() {
                if !self.damaged.contains(&(file, range.start)) {
                    self.damaged.push((file, range.start));
                    self.files.corrupt(file, range.start.try_into().unwrap());
                }
            }
        }
    }

    fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        let mut visit = |key: &[u8], record: &[u8]| {
            all.push((key.to_vec(), record.to_vec()));
            ControlFlow::Continue(())
        };
        self.engine.scan(&[], &[0xff], &mut visit).unwrap();
        all
    }

    fn get(&self, key: &str) -> Result<SiblingSet, Error> {
        versions::load(&self.engine, SHARD_PREFIX, key.as_bytes())
    }
}

fn op_id(number: u64) -> OpId {
    OpId {
        stamp_ms: 1_000,
        id: number.into(),
    }
}

fn write(number: u64, content: Content, intent: WriteIntent) -> WriteOp {
    WriteOp {
        key: bytes("k"),
        content,
        intent,
        op_id: op_id(number),
        expires_at_ms: None,
        waiter: ProposalWaiter::default(),
    }
}

fn put(number: u64, fill: u8) -> Op {
    Op::Write(write(
        number,
        Content::Value(large_value(fill)),
        WriteIntent::Blind,
    ))
}

fn transact(number: u64, compare: TransactionComparison, action: TransactionAction) -> Op {
    let part = TransactionPart {
        compare: vec![compare],
        then: vec![action],
        otherwise: Vec::new(),
    };
    Op::Transact(Box::new(TransactOp {
        op_id: op_id(number),
        part,
        waiter: ProposalWaiter::default(),
    }))
}

/// Returns an operation that merges the next write of another zone. That write replaces the
/// versions that `replaced` covers.
fn merge(
    intact: &ValueLogReplica,
    zone: u16,
    fill: u8,
    op_id: OpId,
    replaced: CausalContext,
) -> Op {
    let first = intact.shard.meta().received.get(incarnation(zone)) + 1;
    let effect = Effect {
        key: bytes("k"),
        content: Content::Value(large_value(fill)),
        replaced,
        written_at: Hlc::new(1_000 + 10 * first, 0),
        expires_at_ms: None,
        op_id: Some(op_id),
        transaction: None,
    };
    Op::Merge {
        incarnation: incarnation(zone),
        first,
        effects: vec![effect],
    }
}

/// Returns an operation that does not need the content of an existing value.
///
/// It uses only a few distinct values and op ids, so that siblings are often equal or come from
/// retries of one write.
fn generate_op(intact: &ValueLogReplica, number: u64, (kind, fill): (u8, u8)) -> Op {
    let (key, seen) = (bytes("k"), intact.get("k").unwrap().read_context());
    let plain = |content, intent| Op::Write(write(number, content, intent));
    let field = |change| {
        let fields = vec![(Bytes::from(vec![b'f', fill % 2]), change)];
        let renews = false;
        Content::Fields(Box::new(MapChange { fields, renews }))
    };
    let (value, empty) = (Content::Value(large_value(fill)), CausalContext::new());
    match kind {
        0 | 1 => put(number, fill),
        2 => plain(Content::Tombstone, WriteIntent::Blind),
        3 => plain(value, WriteIntent::Context(empty)),
        4 => plain(value, WriteIntent::IfContext(seen)),
        5 => plain(value, WriteIntent::IfAbsent),
        6 => plain(Content::Add(1), WriteIntent::Blind),
        7 => plain(
            field(FieldChange::Put(large_value(fill))),
            WriteIntent::Blind,
        ),
        8 => plain(field(FieldChange::Delete), WriteIntent::Blind),
        9 => Op::Write(WriteOp {
            expires_at_ms: Some(1_020 + 10 * number),
            ..write(number, value, WriteIntent::Blind)
        }),
        10 => merge(intact, 2, fill, op_id(number), seen),
        11 => merge(intact, 2, fill, op_id(number), empty),
        12 => merge(intact, 3, fill, op_id(number - 1), empty),
        13 => Op::TrimOutbox {
            through: intact.shard.meta().received.clone(),
        },
        14 => {
            let action = TransactionAction::Write {
                key: key.clone(),
                content: value,
                intent: WriteIntent::Overwrite,
                expires_at_ms: None,
            };
            transact(
                number,
                TransactionComparison::Context { key, context: seen },
                action,
            )
        }
        15 => Op::DropLwwLosers {
            keys: vec![(key, versions::dots(&intact.get("k").unwrap()).collect())],
        },
        _ => Op::SetConflictPolicy(ConflictPolicy::Newest { keep_ms: 10 }),
    }
}

#[test]
fn damaged_replica_applies_writes_like_an_intact_one() {
    let config = Config {
        cases: 200,
        failure_persistence: None,
        ..Config::default()
    };
    let steps = prop::collection::vec(((0..17_u8, 0..3_u8), any::<bool>()), 1..30);
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let outcome = TestRunner::new_with_rng(config, rng).run(&steps, |steps| {
        let (mut intact, mut damaged) = (ValueLogReplica::new(), ValueLogReplica::new());
        for replica in [&mut intact, &mut damaged] {
            let level = FeatureLevel::AGREED_TIME;
            replica.apply(Op::RaiseLevel { level }).unwrap();
        }
        for (number, (step, should_damage)) in (2..).zip(steps) {
            let op = generate_op(&intact, number, step);
            prop_assert_eq!(damaged.apply(op.clone()), intact.apply(op));
            if let Ok(set) = damaged.get("k") {
                prop_assert_eq!(Ok(set), intact.get("k"));
            }
            if should_damage {
                damaged.damage_all();
            }
        }
        damaged.files.restore();
        prop_assert!(damaged.records() == intact.records());
        Ok(())
    });
    outcome.unwrap();
}

fn replica_with_damaged_value() -> ValueLogReplica {
    let mut replica = ValueLogReplica::new();
    replica.apply(put(1, 0)).unwrap();
    replica.damage_all();
    assert!(matches!(replica.get("k"), Err(Error::Corruption { .. })));
    replica
}

#[test]
fn put_repairs_a_damaged_key_but_a_concurrent_write_does_not() {
    let mut replica = replica_with_damaged_value();
    let concurrent = merge(&replica, 2, 1, op_id(2), CausalContext::new());
    replica.apply(concurrent).unwrap();
    assert!(matches!(replica.get("k"), Err(Error::Corruption { .. })));
    replica.apply(put(3, 2)).unwrap();
    let set = replica.get("k").unwrap();
    let values: Vec<_> = set
        .siblings()
        .iter()
        .map(|sibling| sibling.content.value())
        .collect();
    assert_eq!(values, [Some(&large_value(2)), Some(&large_value(1))]);
}

#[test]
fn anti_entropy_repairs_a_damaged_value_from_the_other_zone() {
    let (mut source, mut replica) = (ValueLogReplica::new(), replica_with_damaged_value());
    source.apply(put(1, 0)).unwrap();
    let concurrent = merge(&source, 2, 1, op_id(2), CausalContext::new());
    source.apply(concurrent).unwrap();
    let snapshot = source.shard.meta().received.clone();
    let (states, _) = anti_entropy::read_states(
        &source.engine,
        SHARD_PREFIX,
        KeyFilter::All,
        &[],
        &[],
        usize::MAX,
    )
    .unwrap();
    let begin = Op::AntiEntropyBegin {
        source: ZoneId(2),
        snapshot: snapshot.clone(),
    };
    replica.apply(begin).unwrap();
    let join = Op::AntiEntropyJoin {
        snapshot,
        from: Bytes::new(),
        to: Bytes::new(),
        states,
    };
    replica.apply(join).unwrap();
    assert_eq!(replica.get("k"), source.get("k"));
}

#[test]
fn operation_that_needs_a_damaged_value_fails() {
    let (key, value) = (bytes("k"), large_value(0));
    let exists = TransactionComparison::Exists { key: key.clone() };
    let delete = TransactionAction::Write {
        key: key.clone(),
        content: Content::Tombstone,
        intent: WriteIntent::Blind,
        expires_at_ms: None,
    };
    let ops = [
        Op::Write(write(2, Content::SetExpiry, WriteIntent::Blind)),
        Op::Write(write(
            2,
            Content::Tombstone,
            WriteIntent::IfValue(large_value(0)),
        )),
        transact(2, exists, TransactionAction::Get { key: key.clone() }),
        transact(2, TransactionComparison::Value { key, value }, delete),
    ];
    for op in ops {
        let applied = replica_with_damaged_value().apply(op);
        assert!(
            matches!(applied, Err(Error::Corruption { .. })),
            "{applied:?}"
        );
    }
}

fn indexed_replica() -> ValueLogReplica {
    let mut replica = ValueLogReplica::new();
    for op in indexes::create("") {
        replica.apply(op).unwrap();
    }
    replica
}

#[test]
fn erasure_removes_the_index_entry_of_a_value_that_was_deleted_while_damaged() {
    let mut replica = indexed_replica();
    let json = format!(
        r#"{{"s":"secret","padding":"{}"}}"#,
        " ".repeat(VALUE_BYTES)
    );
    replica
        .apply(Op::Write(write(1, value(&json), WriteIntent::Blind)))
        .unwrap();
    replica.damage_all();
    replica
        .apply(Op::Write(write(2, Content::Tombstone, WriteIntent::Blind)))
        .unwrap();
    let keys = vec![(bytes("k"), vec![Dot::new(incarnation(1), 2)])];
    replica.apply(Op::DropTombstones { keys }).unwrap();

    let found = indexes::run(&replica.engine, indexes::query("", "secret"), None);
    assert_eq!(found, Ok((Vec::new(), 1)));

    let stage = crate::erasure::ErasureStage::Keys;
    let survey = |replica: &ValueLogReplica| {
        crate::erasure::survey_shard(&replica.engine, SHARD_PREFIX, b"k", stage).unwrap()
    };
    let [request] = &survey(&replica).take_requests(SHARD_PREFIX, &bytes("k"), stage, false)[..]
    else {
        panic!("a follower must send the entry");
    };
    replica
        .apply(Op::Erase(
            Box::new(request.removal.clone()),
            ProposalWaiter::default(),
        ))
        .unwrap();
    assert!(survey(&replica).is_clean());
}

/// Replaces a sibling that shares its term with a damaged one, and queries that term.
fn query_term_of_damaged_sibling(bugs: InjectedBugs) -> Result<(Vec<String>, usize), Error> {
    let json = |term: &str, fill| {
        value(&format!(
            r#"{{"s":"{term}","p":"{}"}}"#,
            str::repeat(fill, VALUE_BYTES)
        ))
    };
    let mut replica = indexed_replica();
    replica.shard = Shard::load(replica.shard.group(), &replica.engine, bugs)?.unwrap();
    replica.apply(Op::Write(write(1, json("x", "a"), WriteIntent::Blind)))?;
    replica.damage_all();

    let mut replaced = CausalContext::default();
    for (number, term) in [(1, "x"), (2, "y")] {
        let mut op = merge(&replica, 2, 0, op_id(1 + number), replaced.clone());
        if let Op::Merge { effects, .. } = &mut op {
            effects[0].content = json(term, "b");
        }
        replica.apply(op)?;
        replaced.insert(Dot::new(incarnation(2), number));
    }
    indexes::run(&replica.engine, indexes::query("", "x"), None)
}

#[test]
fn query_fails_instead_of_missing_a_damaged_sibling() {
    let mut bugs = InjectedBugs::default();
    assert_eq!(
        query_term_of_damaged_sibling(bugs).unwrap_err().reason(),
        "CORRUPTION"
    );

    bugs.indexes.delete_despite_damage = meridian_storage::BugSwitch::ON;
    assert_eq!(query_term_of_damaged_sibling(bugs), Ok((Vec::new(), 1)));
}

#[test]
fn build_is_not_proposed_over_a_damaged_value() {
    let mut replica = ValueLogReplica::new();
    replica.apply(put(1, 0)).unwrap();
    for op in indexes::create("") {
        replica.apply(op).unwrap();
    }
    let plan = |replica: &ValueLogReplica| {
        let state = replica.shard.meta().indexes.unfinished().unwrap();
        crate::shard::indexes::build::plan_step(&replica.engine, SHARD_PREFIX, state, &mut 10)
    };

    assert!(plan(&replica).is_ok());
    replica.damage_all();
    assert_eq!(plan(&replica).unwrap_err().reason(), "CORRUPTION");
}
