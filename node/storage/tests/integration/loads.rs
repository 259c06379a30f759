//! Tests loads, on a journal above the in-memory engine and above RocksDB.

use std::ops::Range;
use std::sync::Arc;

use meridian_storage::{
    BackgroundLoad, Batch, BugSwitch, Durability, Engine, LoadOptions, Loader, RocksEngine,
    RocksOptions, StorageError,
};

use crate::journal_fixture::{Contents, JournalDisk, OPTIONS, contents, open_journal};

const SIZES: LoadOptions = LoadOptions {
    batch_bytes: 100,
    table_bytes: 1_000,
    ingest_before_sync: BugSwitch::OFF,
};

type Load = BackgroundLoad<Result<(), StorageError>>;

/// Returns records of both column families.
fn records(numbers: Range<u8>) -> Contents {
    let of_kind = |kind| numbers.clone().map(move |n| (vec![kind, n], vec![n; 10]));
    [1, 2, 0x81].into_iter().flat_map(of_kind).collect()
}

fn load_all(records: Contents) -> impl FnOnce(&mut Loader) -> Result<(), StorageError> {
    move |loader| {
        let mut records = records.iter();
        records.try_for_each(|(key, record)| loader.put(key, record))?;
        loader.finish()
    }
}

fn load(engine: &Arc<dyn Engine>, options: LoadOptions, records: Contents) {
    let mut load = Load::new(engine, options);
    load.start_step(load_all(records));
    assert_eq!(load.take(), Some(Ok(())));
}

/// Erases old records with a batch that is not synced, and loads new ones.
fn replace_records(engine: &Arc<dyn Engine>, options: LoadOptions) {
    load(engine, options, records(100..250));
    let mut erase = Batch::new();
    erase.delete_range(vec![0], vec![0x82]);
    engine.write(&erase, Durability::Buffered).unwrap();
    load(engine, options, records(0..200));
}

#[test]
fn finished_load_survives_a_crash_together_with_the_earlier_batches() {
    for (ingest_before_sync, is_intact) in [(BugSwitch::OFF, true), (BugSwitch::ON, false)] {
        let disk = JournalDisk::default();
        let engine: Arc<dyn Engine> = Arc::new(disk.open(OPTIONS).unwrap());
        let options = LoadOptions {
            ingest_before_sync,
            ..SIZES
        };
        replace_records(&engine, options);

        let reopened = disk.copy().open(OPTIONS).unwrap();
        assert_eq!(contents(&reopened).unwrap() == records(0..200), is_intact);
    }
}

#[test]
fn rocksdb_keeps_ingested_tables_when_the_journal_is_replayed() {
    let (dir, files) = (tempfile::tempdir().unwrap(), Arc::default());
    let open = || -> Arc<dyn Engine> {
        let tables = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        Arc::new(open_journal(Arc::new(tables), Arc::clone(&files), OPTIONS).unwrap())
    };
    let engine = open();
    let view = engine.view().unwrap();
    replace_records(&engine, SIZES);
    assert_eq!(contents(&*engine).unwrap(), records(0..200));
    drop((view, engine));

    let loads = dir.path().join("loads");
    assert_eq!(std::fs::read_dir(&loads).unwrap().count(), 0);
    std::fs::write(loads.join("000007.sst"), "unfinished").unwrap();
    assert_eq!(contents(&*open()).unwrap(), records(0..200));
    assert!(!loads.exists());
}

#[test]
fn long_runs_bypass_the_journal() {
    let disk = JournalDisk::default();
    let engine: Arc<dyn Engine> = Arc::new(disk.open(OPTIONS).unwrap());
    let before = disk.journal_bytes();
    load(&engine, SIZES, records(0..200));
    assert_eq!(disk.journal_bytes(), before);
}

#[test]
fn engine_without_a_journal_loads_in_batches() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
    let engine: Arc<dyn Engine> = Arc::new(engine);
    replace_records(&engine, SIZES);
    assert_eq!(contents(&*engine).unwrap(), records(0..200));
}

#[test]
fn load_that_is_dropped_during_a_step_writes_nothing_more() {
    let disk = JournalDisk::default();
    let engine: Arc<dyn Engine> = Arc::new(disk.open(OPTIONS).unwrap());
    let handle = Arc::new(std::sync::Mutex::new(Some(Load::new(&engine, SIZES))));
    let (own_handle, (report, outcome)) = (Arc::clone(&handle), std::sync::mpsc::channel());

    disk.tables.hold_background_reads(true);
    let step = move |loader: &mut Loader| {
        *own_handle.lock().unwrap() = None;
        report.send(load_all(records(0..200))(loader)).unwrap();
        Ok(())
    };
    handle.lock().unwrap().as_mut().unwrap().start_step(step);
    disk.tables.hold_background_reads(false);

    assert!(outcome.try_recv().unwrap().is_err());
    assert_eq!(engine.get(&[1, 0]), Ok(None));
}

#[test]
fn load_fails_on_a_full_disk_or_with_unsorted_keys() {
    let disk = JournalDisk::default();
    let engine: Arc<dyn Engine> = Arc::new(disk.open(OPTIONS).unwrap());
    let mut unsorted = Load::new(&engine, SIZES);
    unsorted.start_step(|loader| {
        (0..50)
            .rev()
            .try_for_each(|n| loader.put(&[1, n], b"value"))
    });
    assert!(unsorted.take().unwrap().is_err());

    disk.tables.fill_disk(true);
    let mut load = Load::new(&engine, SIZES);
    load.start_step(load_all(records(0..200)));
    assert!(load.take().unwrap().unwrap_err().has_no_effect());
}
