//! Tests that a purge removes deleted records from every file of a real store, and nothing else.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use meridian_storage::{
    Batch, DiskEngine, Durability, Engine as _, Purge, PurgeStatus, RocksOptions, StorageError,
    prefix_end,
};

use crate::journal_fixture::{LAYOUT, contents};

/// The markers have no repeated bytes, so that compression leaves their first occurrence intact.
const ERASED: &[u8] = b"Qz7xKp3WvB9m";
const KEPT: &[u8] = b"Hd5rTy8NcL2f";

fn open(path: &Path) -> DiskEngine {
    let engine = DiskEngine::open(path, &RocksOptions::default(), LAYOUT, || Ok(())).unwrap();
    engine.enable_value_log();
    engine.enable_journal();
    engine
}

fn key(marker: &[u8], number: u8) -> Vec<u8> {
    [&[1], marker, &[number]].concat()
}

/// Writes small values, and values that are large enough for the value files.
fn fill(engine: &DiskEngine, marker: &[u8]) {
    let mut batch = Batch::new();
    for number in 0..20 {
        let repeats = if number % 2 == 0 { 1 } else { 20_000 };
        batch.put(
            key(marker, number),
            [&[number, 0], &marker.repeat(repeats)[..]].concat(),
        );
    }
    engine.write(&batch, Durability::Synced).unwrap();
}

fn delete(engine: &DiskEngine, marker: &[u8]) {
    let mut batch = Batch::new();
    for number in 0..20 {
        batch.delete(key(marker, number));
    }
    engine.write(&batch, Durability::Synced).unwrap();
}

fn start_purge(engine: &DiskEngine, marker: &[u8]) -> Purge {
    let from = [&[1], marker].concat();
    engine.purge(vec![(from.clone(), prefix_end(&from))])
}

fn await_status(purge: &Purge, is_expected: impl Fn(&PurgeStatus) -> bool) -> PurgeStatus {
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        let status = purge.status();
        if is_expected(&status) {
            return status;
        }
        assert!(Instant::now() < deadline, "{status:?}");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

fn await_end(purge: &Purge) -> PurgeStatus {
    await_status(purge, |status| matches!(status, PurgeStatus::Ended(_)))
}

/// The journal starts in the background, and a purge fails until then.
fn purge(engine: &DiskEngine, marker: &[u8]) {
    let deadline = Instant::now() + Duration::from_mins(1);
    while let PurgeStatus::Ended(Err(error)) = await_end(&start_purge(engine, marker)) {
        assert!(
            error.to_string().contains("starting") && Instant::now() < deadline,
            "{error}"
        );
    }
}

fn files_with(path: &Path, marker: &[u8]) -> Vec<PathBuf> {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).unwrap();
        return entries
            .flat_map(|entry| files_with(&entry.unwrap().path(), marker))
            .collect();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    let has_marker = bytes.windows(marker.len()).any(|part| part == marker);
    has_marker.then(|| path.to_owned()).into_iter().collect()
}

#[test]
fn deleted_records_leave_the_journal_the_tables_the_manifest_and_the_value_files() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    fill(&engine, KEPT);
    let kept = contents(&engine).unwrap();
    fill(&engine, ERASED);
    purge(&engine, ERASED);
    fill(&engine, ERASED);
    delete(&engine, ERASED);

    let before = format!("{:?}", files_with(dir.path(), ERASED));
    for kind in ["journal", ".sst", "MANIFEST", "values"] {
        assert!(before.contains(kind), "{kind} is not among {before}");
    }
    purge(&engine, ERASED);
    assert_eq!(files_with(dir.path(), ERASED), Vec::<PathBuf>::new());

    drop(engine);
    assert_eq!(contents(&open(dir.path())).unwrap(), kept);
}

#[test]
fn purge_waits_for_a_view_which_still_reads_the_deleted_records() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    purge(&engine, KEPT);
    fill(&engine, ERASED);
    let (written, view) = (contents(&engine).unwrap(), engine.view().unwrap());
    delete(&engine, ERASED);

    let purge = start_purge(&engine, ERASED);
    await_status(&purge, |status| *status == PurgeStatus::AwaitingViews);
    assert_eq!(contents(&*view).unwrap(), written);
    assert!(engine.is_purge_delayed());

    drop(view);
    assert_eq!(await_end(&purge), PurgeStatus::Ended(Ok(())));
    assert!(!engine.is_purge_delayed());
    assert_eq!(files_with(dir.path(), ERASED), Vec::<PathBuf>::new());
}

#[test]
fn purge_fails_in_a_store_that_cannot_rewrite_its_tables() {
    let dir = tempfile::tempdir().unwrap();
    let options = RocksOptions {
        compactions: false,
        ..RocksOptions::default()
    };
    let engine = DiskEngine::open(dir.path(), &options, LAYOUT, || Ok(())).unwrap();

    let status = await_end(&start_purge(&engine, ERASED));
    assert!(
        matches!(status, PurgeStatus::Ended(Err(StorageError::Io { .. }))),
        "{status:?}"
    );
}
