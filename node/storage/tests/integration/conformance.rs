//! A conformance suite that checks the `Engine` contract for every engine, through `&dyn Engine`.
//!
//! Every case runs on RocksDB and on the memory engine, each with and without the value log and the journal. The
//! property tests at the end compare the engines with a plain ordered map, using random batches,
//! scans and views.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use meridian_storage::{
    Batch, DiskEngine, Durability, Engine, MemoryEngine, Read, RocksEngine, RocksOptions,
    prefix_end,
};
use proptest::prelude::*;

use crate::journal_fixture::{JournalDisk, LAYOUT, OPTIONS, open_journal};
use crate::value_log_fixture;

type KeyValuePairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Runs `case` on a fresh engine of each kind.
fn on_each_engine(case: impl Fn(&dyn Engine)) {
    case(&MemoryEngine::new());
    let dir = tempfile::tempdir().unwrap();
    case(&RocksEngine::open(dir.path(), &small_options()).unwrap());
    case(&value_log_fixture::new_engine());
    let dir = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(dir.path(), &small_options(), LAYOUT, || Ok(())).unwrap();
    engine.enable_value_log();
    case(&engine);
    case(&JournalDisk::default().open(OPTIONS).unwrap());
    let dir = tempfile::tempdir().unwrap();
    let tables = Arc::new(RocksEngine::open(dir.path(), &small_options()).unwrap());
    case(&open_journal(tables, Arc::default(), OPTIONS).unwrap());
}

fn small_options() -> RocksOptions {
    RocksOptions {
        block_cache_bytes: 1 << 20,
        write_buffer_bytes: 1 << 16,
        ..RocksOptions::default()
    }
}

fn batch_of_puts(pairs: &[(&'static str, &'static str)]) -> Batch {
    let mut batch = Batch::new();
    for (key, value) in pairs {
        batch.put(*key, *value);
    }
    batch
}

fn scan_forward(source: &(impl Read + ?Sized), from: &[u8], to: &[u8]) -> KeyValuePairs {
    let mut found = KeyValuePairs::new();
    source
        .scan(from, to, &mut collect_into(&mut found, usize::MAX))
        .unwrap();
    found
}

fn scan_backward(source: &(impl Read + ?Sized), from: &[u8], to: &[u8]) -> KeyValuePairs {
    let mut found = KeyValuePairs::new();
    source
        .scan_back(from, to, &mut collect_into(&mut found, usize::MAX))
        .unwrap();
    found
}

fn collect_into(
    found: &mut KeyValuePairs,
    limit: usize,
) -> impl FnMut(&[u8], &[u8]) -> ControlFlow<()> {
    move |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        if found.len() == limit {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

fn keys(pairs: &KeyValuePairs) -> Vec<&[u8]> {
    pairs.iter().map(|(key, _)| key.as_slice()).collect()
}

#[test]
fn synced_to_advances_only_with_synced_writes() {
    on_each_engine(|engine| {
        let first = engine.synced_to();
        let batch = batch_of_puts(&[("a", "1")]);
        engine.write(&batch, Durability::Buffered).unwrap();
        assert_eq!(engine.synced_to(), first, "a crash would undo it");
        engine.write(&batch, Durability::Synced).unwrap();
        assert!(engine.synced_to() > first);
    });
}

#[test]
fn get_returns_written_values_and_none_for_absent_keys() {
    on_each_engine(|engine| {
        engine
            .write(&batch_of_puts(&[("a", "1"), ("b", "")]), Durability::Synced)
            .unwrap();
        assert_eq!(engine.get(b"a").unwrap().unwrap(), "1");
        assert_eq!(engine.get(b"b").unwrap().unwrap(), "");
        assert_eq!(engine.get(b"c").unwrap(), None);
        assert_eq!(engine.get(b"").unwrap(), None);
    });
}

#[test]
fn later_changes_of_a_batch_win_over_earlier_ones() {
    on_each_engine(|engine| {
        let mut batch = batch_of_puts(&[("a", "1"), ("a", "2"), ("b", "1"), ("c", "1")]);
        batch.delete("b");
        batch.delete_range("c", "d");
        batch.put("cc", "3");
        engine.write(&batch, Durability::Buffered).unwrap();
        assert_eq!(
            scan_forward(engine, b"a", b"z"),
            [
                (b"a".to_vec(), b"2".to_vec()),
                (b"cc".to_vec(), b"3".to_vec())
            ]
        );
    });
}

#[test]
fn scans_are_ordered_half_open_and_stop_where_the_visitor_breaks() {
    on_each_engine(|engine| {
        engine
            .write(
                &batch_of_puts(&[("b", "2"), ("a", "1"), ("d", "4"), ("c", "3")]),
                Durability::Buffered,
            )
            .unwrap();
        assert_eq!(keys(&scan_forward(engine, b"a", b"d")), [b"a", b"b", b"c"]);
        assert_eq!(keys(&scan_backward(engine, b"a", b"d")), [b"c", b"b", b"a"]);
        let mut found = KeyValuePairs::new();
        engine
            .scan(b"b", b"z", &mut collect_into(&mut found, 2))
            .unwrap();
        assert_eq!(keys(&found), [b"b", b"c"]);
        let mut found = KeyValuePairs::new();
        engine
            .scan_back(b"a", b"z", &mut collect_into(&mut found, 1))
            .unwrap();
        assert_eq!(keys(&found), [b"d"]);
    });
}

#[test]
fn empty_and_inverted_ranges_return_nothing_and_delete_nothing() {
    on_each_engine(|engine| {
        let mut batch = batch_of_puts(&[("a", "1"), ("b", "2")]);
        batch.delete_range("b", "a");
        batch.delete_range("a", "a");
        engine.write(&batch, Durability::Synced).unwrap();
        assert_eq!(keys(&scan_forward(engine, b"", b"z")), [b"a", b"b"]);
        assert!(scan_forward(engine, b"b", b"a").is_empty());
        assert!(scan_backward(engine, b"b", b"b").is_empty());
    });
}

#[test]
fn scans_and_range_deletes_span_both_column_families() {
    on_each_engine(|engine| {
        let mut batch = Batch::new();
        for first in [0x01, 0x7f, 0x80, 0x81] {
            batch.put(vec![first, 1], vec![first]);
        }
        engine.write(&batch, Durability::Synced).unwrap();
        let all: [&[u8]; 4] = [&[0x01, 1], &[0x7f, 1], &[0x80, 1], &[0x81, 1]];
        assert_eq!(keys(&scan_forward(engine, &[], &prefix_end(&[]))), all);
        let view = engine.view().unwrap();
        let mut reversed = all;
        reversed.reverse();
        assert_eq!(
            keys(&scan_backward(&*view, &[], &prefix_end(&[]))),
            reversed
        );

        let mut batch = Batch::new();
        batch.delete_range(vec![0x7f], vec![0x81]);
        engine.write(&batch, Durability::Synced).unwrap();
        assert_eq!(
            keys(&scan_forward(engine, &[], &prefix_end(&[]))),
            [all[0], all[3]]
        );
    });
}

#[test]
fn view_is_unaffected_by_later_writes_and_deletes() {
    on_each_engine(|engine| {
        engine
            .write(
                &batch_of_puts(&[("a", "1"), ("b", "2")]),
                Durability::Synced,
            )
            .unwrap();
        let view = engine.view().unwrap();
        let mut batch = batch_of_puts(&[("a", "9"), ("c", "3")]);
        batch.delete("b");
        engine.write(&batch, Durability::Synced).unwrap();

        assert_eq!(view.get(b"a").unwrap().unwrap(), "1");
        assert_eq!(keys(&scan_forward(&*view, b"", b"z")), [b"a", b"b"]);
        assert_eq!(keys(&scan_backward(&*view, b"", b"z")), [b"b", b"a"]);
        assert_eq!(keys(&scan_forward(engine, b"", b"z")), [b"a", b"c"]);
    });
}

#[test]
fn visitor_can_use_the_engine_without_affecting_its_scan() {
    on_each_engine(|engine| {
        engine
            .write(
                &batch_of_puts(&[("a", "1"), ("b", "2")]),
                Durability::Synced,
            )
            .unwrap();
        let mut seen = 0;
        let visit = &mut |key: &[u8], _: &[u8]| {
            seen += 1;
            assert!(engine.get(key).unwrap().is_some());
            engine
                .write(&batch_of_puts(&[("c", "3")]), Durability::Buffered)
                .unwrap();
            ControlFlow::Continue(())
        };
        engine.scan(b"a", b"z", visit).unwrap();
        assert_eq!(seen, 2);
        assert_eq!(engine.get(b"c").unwrap().unwrap(), "3");
    });
}

#[test]
fn empty_batch_only_syncs_and_changes_nothing() {
    on_each_engine(|engine| {
        engine
            .write(&batch_of_puts(&[("a", "1")]), Durability::Buffered)
            .unwrap();
        engine.write(&Batch::new(), Durability::Buffered).unwrap();
        engine.write(&Batch::new(), Durability::Synced).unwrap();
        assert_eq!(keys(&scan_forward(engine, b"", b"z")), [b"a"]);
    });
}

#[test]
fn size_grows_with_the_written_data() {
    on_each_engine(|engine| {
        let before = engine.size_bytes().unwrap();
        let mut batch = Batch::new();
        batch.put("big", (0..=250).cycle().take(100_000).collect::<Vec<u8>>());
        engine.write(&batch, Durability::Synced).unwrap();
        assert!(engine.size_bytes().unwrap() >= before + 100_000);
    });
}

/// One step of the property tests that compare an engine with a plain ordered map.
#[derive(Debug, Clone)]
enum EngineTestStep {
    Write(Vec<BatchChange>, bool),
    Scan(Vec<u8>, Vec<u8>, usize),
    TakeView,
    ReadView,
}

#[derive(Debug, Clone)]
enum BatchChange {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Vec<u8>),
}

/// Generates keys from a small set, so that they often collide. The keys fall into both of the
/// RocksDB engine's column families.
fn arb_key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(
        prop::sample::select(vec![0x00, 0x41, 0x7f, 0x80, 0x81, 0xfe]),
        0..4,
    )
}

fn arb_change() -> impl Strategy<Value = BatchChange> {
    prop_oneof![
        6 => (arb_key(), prop::collection::vec(any::<u8>(), 0..6)).prop_map(|(key, value)| BatchChange::Put(key, value)),
        2 => arb_key().prop_map(BatchChange::Delete),
        1 => (arb_key(), arb_key()).prop_map(|(from, to)| BatchChange::DeleteRange(from, to)),
    ]
}

fn arb_step() -> impl Strategy<Value = EngineTestStep> {
    prop_oneof![
        4 => (prop::collection::vec(arb_change(), 0..8), any::<bool>()).prop_map(|(ops, sync)| EngineTestStep::Write(ops, sync)),
        3 => (arb_key(), arb_key(), 1_usize..6).prop_map(|(from, to, limit)| EngineTestStep::Scan(from, to, limit)),
        1 => Just(EngineTestStep::TakeView),
        1 => Just(EngineTestStep::ReadView),
    ]
}

type OrderedMapModel = BTreeMap<Vec<u8>, Vec<u8>>;

fn model_range(model: &OrderedMapModel, from: &[u8], to: &[u8]) -> KeyValuePairs {
    let inside = |key: &[u8]| from <= key && key < to;
    model
        .iter()
        .filter(|(key, _)| inside(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn apply(changes: &[BatchChange], model: &mut OrderedMapModel) -> Batch {
    let mut batch = Batch::new();
    for change in changes {
        match change.clone() {
            BatchChange::Put(key, value) => {
                model.insert(key.clone(), value.clone());
                batch.put(key, value);
            }
            BatchChange::Delete(key) => {
                model.remove(&key);
                batch.delete(key);
            }
            BatchChange::DeleteRange(from, to) => {
                model.retain(|key, _| !(from <= *key && *key < to));
                batch.delete_range(from, to);
            }
        }
    }
    batch
}

fn assert_matches_model(source: &(impl Read + ?Sized), model: &OrderedMapModel) {
    let mut expected = model_range(model, &[], &prefix_end(&[]));
    assert_eq!(scan_forward(source, &[], &prefix_end(&[])), expected);
    for (key, value) in &expected {
        assert_eq!(source.get(key).unwrap().unwrap(), value);
    }
    expected.reverse();
    assert_eq!(scan_backward(source, &[], &prefix_end(&[])), expected);
}

/// Runs `steps` on the engine and on a model, and asserts that they agree. `before_step` runs the
/// engine's background work before each step.
fn compare_with_model(engine: &dyn Engine, steps: &[EngineTestStep], before_step: &dyn Fn()) {
    let mut model = OrderedMapModel::new();
    let mut view = (engine.view().unwrap(), model.clone());
    for step in steps {
        before_step();
        match step {
            EngineTestStep::Write(changes, sync) => {
                let durability = if *sync {
                    Durability::Synced
                } else {
                    Durability::Buffered
                };
                engine
                    .write(&apply(changes, &mut model), durability)
                    .unwrap();
            }
            EngineTestStep::Scan(from, to, limit) => {
                let mut expected = model_range(&model, from, to);
                expected.truncate(*limit);
                let mut found = KeyValuePairs::new();
                engine
                    .scan(from, to, &mut collect_into(&mut found, *limit))
                    .unwrap();
                assert_eq!(found, expected);
            }
            EngineTestStep::TakeView => view = (engine.view().unwrap(), model.clone()),
            EngineTestStep::ReadView => assert_matches_model(&*view.0, &view.1),
        }
    }
    assert_matches_model(engine, &model);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn memory_engine_behaves_like_an_ordered_map(steps in prop::collection::vec(arb_step(), 0..40)) {
        compare_with_model(&MemoryEngine::new(), &steps, &|| {});
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn rocksdb_behaves_like_an_ordered_map(steps in prop::collection::vec(arb_step(), 0..40)) {
        let folder = tempfile::tempdir().unwrap();
        compare_with_model(&RocksEngine::open(folder.path(), &small_options()).unwrap(), &steps, &|| {});
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]
    #[test]
    fn value_log_behaves_like_an_ordered_map_during_gc(
        steps in prop::collection::vec(arb_step(), 0..60), is_short: bool,
    ) {
        let engine = value_log_fixture::new_engine();
        let collect = || { engine.collect_garbage(is_short, &mut || {}).unwrap(); };
        compare_with_model(&engine, &steps, &collect);
    }
}
