//! Tests of the value log: crash recovery, garbage collection, and the detection of injected bugs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use meridian_storage::{
    ApartEngine, Batch, BugSwitch, Durability, Engine, Files, PlantedValueBugs, Read, StorageError,
    prefix_end,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestCaseError, TestRunner};

use crate::halves;
use crate::halves::Disk;

type State = BTreeMap<u8, Vec<u8>>;

#[derive(Clone, Debug)]
enum Step {
    /// Writes a batch of keys and values, where `None` deletes the key. The flag specifies whether
    /// the write is synced.
    Write(Vec<(u8, Option<Vec<u8>>)>, bool),
    Collect(bool),
    /// Crashes the disk, keeping this many unsynced writes.
    Crash(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let value = prop::option::weighted(0.8, prop::collection::vec(any::<u8>(), 0..12));
    let changes = prop::collection::vec((0..6_u8, value), 1..4);
    prop_oneof![
        6 => (changes, any::<bool>()).prop_map(|(changes, synced)| Step::Write(changes, synced)),
        3 => any::<bool>().prop_map(Step::Collect),
        1 => (0..6_usize).prop_map(Step::Crash),
    ]
}

fn state_of(engine: &ApartEngine) -> Result<State, StorageError> {
    let mut state = State::new();
    engine.scan(&[], &prefix_end(&[]), &mut |key, value| {
        state.extend(key.first().map(|key| (*key, value.to_vec())));
        ControlFlow::Continue(())
    })?;
    Ok(state)
}

/// Runs `steps`, and checks that every crash recovers a state that existed at or after the last
/// sync, and that garbage collection never loses a live value.
fn run(steps: &[Step], planted: PlantedValueBugs) -> Result<(), TestCaseError> {
    let fails = |error: StorageError| TestCaseError::fail(error.to_string());
    let disk = Disk::default();
    let mut engine = disk.open(planted);
    let mut states = vec![State::new()];
    for step in steps {
        match step {
            Step::Write(changes, synced) => {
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
                engine.write(&batch, durability).map_err(fails)?;
                if *synced {
                    states.clear();
                }
                states.push(state);
            }
            Step::Collect(is_short) => drop(engine.collect(*is_short, &mut || {}).map_err(fails)?),
            Step::Crash(kept) => {
                disk.crash(*kept);
                engine = disk.open(planted);
                let state = state_of(&engine).map_err(fails)?;
                prop_assert!(states.contains(&state), "{state:?} of {states:?}");
                states = vec![state];
            }
        }
        let state = state_of(&engine).map_err(fails)?;
        prop_assert_eq!(Some(&state), states.last());
    }
    Ok(())
}

fn tried(planted: PlantedValueBugs) -> Result<(), impl std::fmt::Debug> {
    let config = Config {
        cases: 2_000,
        failure_persistence: None,
        ..Config::default()
    };
    let steps = prop::collection::vec(step(), 0..40);
    TestRunner::new_with_rng(
        config,
        proptest::test_runner::TestRng::deterministic_rng(
            proptest::test_runner::RngAlgorithm::ChaCha,
        ),
    )
    .run(&steps, |steps| run(&steps, planted))
}

#[test]
fn a_crash_loses_the_newest_writes_alone_and_no_value_of_what_is_left() {
    tried(PlantedValueBugs::default()).unwrap();
}

#[test]
fn a_record_that_is_written_before_its_values_is_found() {
    let planted = PlantedValueBugs {
        early_record: BugSwitch::ON,
        ..PlantedValueBugs::default()
    };
    tried(planted).unwrap_err();
}

#[test]
fn a_file_that_goes_while_records_name_it_is_found() {
    let planted = PlantedValueBugs {
        forgets_owners: BugSwitch::ON,
        ..PlantedValueBugs::default()
    };
    tried(planted).unwrap_err();
}

fn put(engine: &ApartEngine, keys: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    for key in keys {
        batch.put(vec![*key], value.to_vec());
    }
    engine.write(&batch, Durability::Synced).unwrap();
}

#[test]
fn a_value_that_many_records_hold_is_written_once() {
    let disk = Disk::default();
    let engine = disk.open(PlantedValueBugs::default());
    put(&engine, &[1, 2, 3], b"what is said");
    put(&engine, &[4], b"what is said");
    let files = disk.files.list().unwrap();
    assert_eq!(files.iter().map(|(_, bytes)| bytes).sum::<u64>(), 12);
}

#[test]
fn when_all_is_deleted_only_the_file_that_is_appended_to_stays() {
    let disk = Disk::default();
    let engine = disk.open(PlantedValueBugs::default());
    for round in 0..20 {
        put(&engine, &[1], format!("{round:06}{round:06}").as_bytes());
    }
    let mut batch = Batch::new();
    batch.delete(vec![1]);
    engine.write(&batch, Durability::Synced).unwrap();
    assert!(disk.files.list().unwrap().len() > 4);
    while engine.collect(false, &mut || {}).unwrap() {}
    assert_eq!(disk.files.list().unwrap().len(), 1);
}

#[test]
fn the_record_of_the_empty_key_keeps_its_file() {
    let engine = Disk::default().open(PlantedValueBugs::default());
    let mut batch = Batch::new();
    batch.put(Vec::new(), b"what is said".to_vec());
    engine.write(&batch, Durability::Synced).unwrap();
    put(&engine, &[1], b"and all else");
    engine.collect(false, &mut || {}).unwrap();
    assert_eq!(engine.get(&[]).unwrap().unwrap(), "what is said");
}

#[test]
fn a_view_reads_from_files_that_are_gone_for_everybody_else() {
    let disk = Disk::default();
    let engine = disk.open(PlantedValueBugs::default());
    put(&engine, &[1], b"what is said");
    let view = engine.view().unwrap();
    for round in 0..20 {
        put(&engine, &[1], format!("{round:06}{round:06}").as_bytes());
        engine.collect(false, &mut || {}).unwrap();
    }
    let there = || disk.files.list().unwrap().first().copied().unwrap();
    assert_eq!(view.get(&[1]).unwrap().unwrap(), "what is said");
    assert_eq!(there().0, 0);
    drop(view);
    assert_ne!(there().0, 0);
}

/// Files 0 and 1 hold two values each, and one record points into both. After a restart, garbage
/// collection moves the record's value out of one file, and then collects the other file.
#[test]
fn who_names_a_file_is_known_after_a_restart_and_a_move() {
    let disk = Disk::default();
    let engine = disk.open(PlantedValueBugs::default());
    for (key, value) in [
        (1, b"aaaaaacccccc"),
        (2, b"bbbbbbdddddd"),
        (3, b"aaaaaabbbbbb"),
    ] {
        put(&engine, &[key], value);
    }
    put(&engine, &[1], b"");
    drop(engine);
    let engine = disk.open(PlantedValueBugs::default());
    for round in 0..30 {
        put(&engine, &[4], format!("{round:06}{round:06x}").as_bytes());
        engine.collect(true, &mut || {}).unwrap();
    }
    assert_eq!(engine.get(&[2]).unwrap().unwrap(), "bbbbbbdddddd");
    assert_eq!(engine.get(&[3]).unwrap().unwrap(), "aaaaaabbbbbb");
}

#[test]
fn damage_of_a_value_is_an_error_of_who_reads_it() {
    let disk = Disk::default();
    let engine = disk.open(PlantedValueBugs::default());
    put(&engine, &[1], b"what is said");
    disk.files.corrupt(0, 3);
    let read = engine.get(&[1]);
    assert!(
        matches!(read, Err(StorageError::Corruption { .. })),
        "{read:?}"
    );
    assert!(state_of(&engine).is_err());
}

#[test]
fn nothing_lies_apart_before_it_may() {
    let disk = Disk::default();
    let records = disk.records.clone();
    let before = disk.open(PlantedValueBugs::default());
    drop(before);
    let options = meridian_storage::ValueOptions {
        locate: halves::locate,
        value_bytes_min: 2,
        write_bytes_min: 1,
        alone_bytes_min: 1,
        file_bytes: 12,
        planted: PlantedValueBugs::default(),
    };
    let engine = ApartEngine::open(records, disk.files.clone(), options).unwrap();
    put(&engine, &[1], b"what is said");
    assert_eq!(disk.records.get(&[1]).unwrap().unwrap(), "what is said");
    engine.keep_values_apart();
    put(&engine, &[1], b"what is meant");
    assert_ne!(disk.records.get(&[1]).unwrap().unwrap(), "what is meant");
    assert_eq!(engine.get(&[1]).unwrap().unwrap(), "what is meant");
}
