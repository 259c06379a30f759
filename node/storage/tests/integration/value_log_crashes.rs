//! Tests of the value log: crash recovery, garbage collection, and the detection of injected bugs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use meridian_storage::{
    Batch, BugSwitch, Durability, Engine, FileBackend, InjectedValueBugs, Read, StorageError,
    ValueLogEngine, ValueLogOptions, View, prefix_end,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestCaseError, TestRunner};

use crate::value_log_fixture;
use crate::value_log_fixture::ValueLogDisk;

type StoreContents = BTreeMap<u8, Vec<u8>>;

#[derive(Clone, Debug)]
enum CrashTestStep {
    /// Writes a batch of keys and values, where `None` deletes the key. The flag specifies whether
    /// the write is synced.
    Write(Vec<(u8, Option<Vec<u8>>)>, bool),
    Collect(bool),
    /// Simulates a power loss that this many unsynced writes survive.
    Crash(usize),
}

fn arb_step() -> impl Strategy<Value = CrashTestStep> {
    let value = prop::option::weighted(0.8, prop::collection::vec(any::<u8>(), 0..12));
    let changes = prop::collection::vec((0..6_u8, value), 1..4);
    prop_oneof![
        6 => (changes, any::<bool>()).prop_map(|(changes, synced)| CrashTestStep::Write(changes, synced)),
        3 => any::<bool>().prop_map(CrashTestStep::Collect),
        1 => (0..6_usize).prop_map(CrashTestStep::Crash),
    ]
}

fn read_state(engine: &ValueLogEngine) -> Result<StoreContents, StorageError> {
    let mut state = StoreContents::new();
    engine.scan(&[], &prefix_end(&[]), &mut |key, value| {
        state.extend(key.first().map(|key| (*key, value.to_vec())));
        ControlFlow::Continue(())
    })?;
    Ok(state)
}

/// Runs `steps`, and checks that every crash recovers a state that existed at or after the last
/// sync, and that garbage collection never loses a live value.
fn run_steps(
    steps: &[CrashTestStep],
    injected_bugs: InjectedValueBugs,
) -> Result<(), TestCaseError> {
    let to_failure = |error: StorageError| TestCaseError::fail(error.to_string());
    let disk = ValueLogDisk::default();
    let mut engine = disk.open(injected_bugs);
    let mut states = vec![StoreContents::new()];
    for step in steps {
        match step {
            CrashTestStep::Write(changes, synced) => {
                let (mut batch, mut state) = (Batch::new(), states.last().cloned().unwrap());
                for (key, value) in changes {
                    if let Some(value) = value {
                        batch.put(vec![*key], value.clone());
                        state.insert(*key, value.clone());
                    } else {
                        batch.delete(vec![*key]);
                        state.remove(key);
                    }
                }
                let durability = if *synced {
                    Durability::Synced
                } else {
                    Durability::Buffered
                };
                engine.write(&batch, durability).map_err(to_failure)?;
                if *synced {
                    states.clear();
                }
                states.push(state);
            }
            CrashTestStep::Collect(is_low_on_space) => drop(
                engine
                    .collect_garbage(*is_low_on_space, &mut || {})
                    .map_err(to_failure)?,
            ),
            CrashTestStep::Crash(kept) => {
                disk.crash(*kept);
                engine = disk.open(injected_bugs);
                let state = read_state(&engine).map_err(to_failure)?;
                prop_assert!(states.contains(&state), "{state:?} of {states:?}");
                states = vec![state];
            }
        }
        let state = read_state(&engine).map_err(to_failure)?;
        prop_assert_eq!(Some(&state), states.last());
    }
    Ok(())
}

fn run_random_steps(injected_bugs: InjectedValueBugs) -> Result<(), impl std::fmt::Debug> {
    let config = Config {
        cases: 2_000,
        failure_persistence: None,
        ..Config::default()
    };
    let steps = prop::collection::vec(arb_step(), 0..40);
    TestRunner::new_with_rng(
        config,
        proptest::test_runner::TestRng::deterministic_rng(
            proptest::test_runner::RngAlgorithm::ChaCha,
        ),
    )
    .run(&steps, |steps| run_steps(&steps, injected_bugs))
}

#[test]
fn crash_loses_only_the_newest_writes_and_no_value_of_a_surviving_record() {
    run_random_steps(InjectedValueBugs::default()).unwrap();
}

#[test]
fn writing_a_record_before_its_values_is_detected() {
    let injected_bugs = InjectedValueBugs {
        record_before_value: BugSwitch::ON,
        ..InjectedValueBugs::default()
    };
    run_random_steps(injected_bugs).unwrap_err();
}

#[test]
fn deleting_a_file_that_records_point_to_is_detected() {
    let injected_bugs = InjectedValueBugs {
        skip_back_refs: BugSwitch::ON,
        ..InjectedValueBugs::default()
    };
    run_random_steps(injected_bugs).unwrap_err();
}

fn put(engine: &ValueLogEngine, keys: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    for key in keys {
        batch.put(vec![*key], value.to_vec());
    }
    engine.write(&batch, Durability::Synced).unwrap();
}

#[test]
fn value_shared_by_many_records_is_written_once() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    put(&engine, &[1, 2, 3], b"what is said");
    put(&engine, &[4], b"what is said");
    let files = disk.files.list().unwrap();
    assert_eq!(files.iter().map(|(_, bytes)| bytes).sum::<u64>(), 12);
}

#[test]
fn copies_of_one_value_go_to_a_value_file_only_if_their_total_size_justifies_it() {
    let disk = ValueLogDisk::default();
    let options = meridian_storage::ValueLogOptions {
        locate: value_log_fixture::locate,
        value_bytes_min: 2,
        write_bytes_min: 8,
        single_value_bytes_min: 24,
        file_bytes: 64,
        injected_bugs: InjectedValueBugs::default(),
    };
    let engine = ValueLogEngine::open(disk.records.clone(), disk.files.clone(), options).unwrap();
    engine.enable_value_log();
    let stored_bytes = |keys: &[u8]| -> u64 {
        put(&engine, keys, b"samesame");
        let files = disk.files.list().unwrap();
        files.iter().map(|(_, bytes)| bytes).sum()
    };
    assert_eq!(stored_bytes(&[1, 2]), 0);
    assert_eq!(stored_bytes(&[1, 2, 3]), 4);
    assert_eq!(engine.get(&[3]).unwrap().unwrap(), "samesame");
}

#[test]
fn only_the_active_file_remains_after_all_records_are_deleted() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    for round in 0..20 {
        put(&engine, &[1], format!("{round:06}{round:06}").as_bytes());
    }
    let mut batch = Batch::new();
    batch.delete(vec![1]);
    engine.write(&batch, Durability::Synced).unwrap();
    assert!(disk.files.list().unwrap().len() > 4);
    while engine.collect_garbage(false, &mut || {}).unwrap() {}
    assert_eq!(disk.files.list().unwrap().len(), 1);
}

#[test]
fn garbage_in_a_large_log_is_found_without_a_pause_per_file() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    let write = |keys: std::ops::Range<u8>, round: u32| {
        keys.for_each(|key| {
            put(
                &engine,
                &[key],
                format!("{key:03}a{round:02}{key:03}b{round:02}").as_bytes(),
            );
        });
        while engine.collect_garbage(false, &mut || {}).unwrap() {}
        disk.files.list().unwrap().len()
    };
    let files = write(0..200, 0);
    assert!(files >= 50);

    // Only the newest files get garbage, and their estimates are the last to be renewed.
    for round in 1..10 {
        assert!(write(150..200, round) < files * 3 / 2);
    }
}

#[test]
fn scan_without_values_reads_no_value_file() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    put(&engine, &[1], b"what is said");
    put(&engine, &[2], b"");

    let mut seen = Vec::new();
    let mut visit = |key: &[u8], record: &[u8], is_partial| {
        seen.push((key[0], record.len(), record == b"what is said", is_partial));
        ControlFlow::Continue(())
    };
    engine
        .view()
        .unwrap()
        .scan_without_values(&[1], &[3], &mut visit)
        .unwrap();
    assert_eq!(seen, [(1, 12, false, true), (2, 0, false, false)]);
}

#[test]
fn record_with_the_empty_key_keeps_its_file_alive() {
    let engine = ValueLogDisk::default().open(InjectedValueBugs::default());
    let mut batch = Batch::new();
    batch.put(Vec::new(), b"what is said".to_vec());
    engine.write(&batch, Durability::Synced).unwrap();
    put(&engine, &[1], b"and all else");
    engine.collect_garbage(false, &mut || {}).unwrap();
    assert_eq!(engine.get(&[]).unwrap().unwrap(), "what is said");
}

#[test]
fn view_keeps_collected_files_readable_until_it_is_dropped() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    put(&engine, &[1], b"what is said");
    let view = engine.view().unwrap();
    for round in 0..20 {
        put(&engine, &[1], format!("{round:06}{round:06}").as_bytes());
        engine.collect_garbage(false, &mut || {}).unwrap();
    }
    let oldest_file = || disk.files.list().unwrap().first().copied().unwrap();
    assert_eq!(view.get(&[1]).unwrap().unwrap(), "what is said");
    assert_eq!(oldest_file().0, 0);
    drop(view);
    engine.collect_garbage(false, &mut || {}).unwrap();
    assert_ne!(oldest_file().0, 0);
}

/// Returns a view that alone keeps the files of 100 deleted records.
fn pin_collected_files(engine: &ValueLogEngine) -> Box<dyn View> {
    let mut deletions = Batch::new();
    for key in 0..100 {
        put(engine, &[key], format!("a{key:05}b{key:05}").as_bytes());
        deletions.delete(vec![key]);
    }

    let view = engine.view().unwrap();
    engine.write(&deletions, Durability::Synced).unwrap();
    while engine.collect_garbage(true, &mut || {}).unwrap() {}
    view
}

#[test]
fn files_of_a_dropped_view_are_deleted_by_the_collector_in_steps() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    let view = pin_collected_files(&engine);
    let files = || disk.files.list().unwrap().len();
    let pinned = files();

    drop(view);
    assert_eq!(files(), pinned, "the reader has deleted files");

    assert!(engine.collect_garbage(false, &mut || {}).unwrap());
    assert!((pinned / 2..pinned).contains(&files()));
    while engine.collect_garbage(false, &mut || {}).unwrap() {}
    assert_eq!(files(), 1);
}

#[test]
fn view_that_outlives_the_engine_keeps_its_files_and_leaves_none_behind() {
    let disk = ValueLogDisk::default();
    let view = pin_collected_files(&disk.open(InjectedValueBugs::default()));
    assert_eq!(view.get(&[0]).unwrap().unwrap(), "a00000b00000");

    drop(view);
    assert_eq!(disk.files.list().unwrap().len(), 1);
}

/// A record points into two value files, which hold two values each. After a restart, garbage
/// collection moves the record's value out of one file, and must still find the record when it
/// collects the other file.
#[test]
fn back_references_survive_a_restart_and_a_relocation() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    for (key, value) in [
        (1, b"aaaaaacccccc"),
        (2, b"bbbbbbdddddd"),
        (3, b"aaaaaabbbbbb"),
    ] {
        put(&engine, &[key], value);
    }
    put(&engine, &[1], b"");
    drop(engine);
    let engine = disk.open(InjectedValueBugs::default());
    for round in 0..30 {
        put(&engine, &[4], format!("{round:06}{round:06x}").as_bytes());
        engine.collect_garbage(true, &mut || {}).unwrap();
    }
    assert_eq!(engine.get(&[2]).unwrap().unwrap(), "bbbbbbdddddd");
    assert_eq!(engine.get(&[3]).unwrap().unwrap(), "aaaaaabbbbbb");
}

#[test]
fn reading_a_damaged_value_returns_corruption() {
    let disk = ValueLogDisk::default();
    let engine = disk.open(InjectedValueBugs::default());
    put(&engine, &[1], b"what is said");
    disk.files.corrupt(0, 3);
    let read = engine.get(&[1]);
    assert!(
        matches!(read, Err(StorageError::Corruption { .. })),
        "{read:?}"
    );
    assert!(read_state(&engine).is_err());
}

#[test]
fn values_stay_inline_until_the_value_log_is_enabled() {
    let disk = ValueLogDisk::default();
    let records = disk.records.clone();
    let before = disk.open(InjectedValueBugs::default());
    drop(before);
    let options = meridian_storage::ValueLogOptions {
        locate: value_log_fixture::locate,
        value_bytes_min: 2,
        write_bytes_min: 1,
        single_value_bytes_min: 1,
        file_bytes: 12,
        injected_bugs: InjectedValueBugs::default(),
    };
    let engine = ValueLogEngine::open(records, disk.files.clone(), options).unwrap();
    put(&engine, &[1], b"what is said");
    assert_eq!(disk.records.get(&[1]).unwrap().unwrap(), "what is said");
    engine.enable_value_log();
    put(&engine, &[1], b"what is meant");
    assert_ne!(disk.records.get(&[1]).unwrap().unwrap(), "what is meant");
    assert_eq!(engine.get(&[1]).unwrap().unwrap(), "what is meant");
}

#[test]
fn record_with_many_small_values_is_not_copied_by_every_write_and_survives_a_crash() {
    let disk = ValueLogDisk::default();
    let open = || {
        let options = ValueLogOptions {
            locate: |_, record, bytes_min, found| {
                let values = (0..record.len())
                    .step_by(3_000)
                    .map(|start| start..start + 3_000);
                values
                    .filter(|value| value.len() >= bytes_min)
                    .for_each(found);
            },
            value_bytes_min: 4 << 10,
            write_bytes_min: 32 << 10,
            single_value_bytes_min: 256 << 10,
            file_bytes: 1 << 20,
            injected_bugs: InjectedValueBugs::default(),
        };
        ValueLogEngine::open(disk.records.clone(), disk.files.clone(), options).unwrap()
    };
    let engine = open();
    engine.enable_value_log();

    let (mut record, mut stored) = (Vec::new(), Vec::new());
    for value in 0..40 {
        record.extend([value; 3_000]);
        let mut batch = Batch::new();
        batch.put(vec![1], record.clone());
        engine.write(&batch, Durability::Buffered).unwrap();
        stored.push(disk.records.get(&[1]).unwrap().unwrap().len());
    }
    assert_eq!(stored[2], 9_000, "a few values are not worth an fsync");
    assert!(stored.iter().all(|bytes| *bytes < 16 << 10), "{stored:?}");

    disk.crash(stored.len());
    assert_eq!(open().get(&[1]).unwrap().unwrap(), record);
}
