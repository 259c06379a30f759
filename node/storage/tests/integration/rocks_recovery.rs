//! Tests of opening a RocksDB directory after a crash, after corruption, and when it is locked or
//! belongs to another program.
//!
//! A crash is simulated by copying the files while the engine is open, which gives the state that a
//! killed process leaves. The copy is then truncated or damaged as by a power failure or a faulty
//! disk.

use std::fs;
use std::path::{Path, PathBuf};

use meridian_storage::{Batch, Durability, Engine, Read, RocksEngine, RocksOptions, StorageError};
use tempfile::TempDir;

fn open(path: &Path) -> Result<RocksEngine, StorageError> {
    RocksEngine::open(
        path,
        &RocksOptions {
            block_cache_bytes: 1 << 20,
            ..RocksOptions::default()
        },
    )
}

fn key(index: u8) -> Vec<u8> {
    vec![b'k', index]
}

fn write(engine: &RocksEngine, index: u8, durability: Durability) {
    let mut batch = Batch::new();
    batch.put(key(index), vec![index; 200]);
    batch.put(vec![0x80, index], vec![index; 200]);
    engine.write(&batch, durability).unwrap();
}

/// Returns a copy of an open store with ten batches, of which the first five are synced.
fn crashed_store() -> TempDir {
    let origin = tempfile::tempdir().unwrap();
    let engine = open(origin.path()).unwrap();
    for index in 0..10 {
        write(
            &engine,
            index,
            if index < 5 {
                Durability::Synced
            } else {
                Durability::Buffered
            },
        );
    }
    copy_store(origin.path())
}

/// Copies the current files of a store to a new directory. Subdirectories are skipped, because they
/// contain only hard links to the store's files.
fn copy_store(origin: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(origin).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            continue;
        }
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    copy
}

/// Returns the non-empty files that match `predicate`, oldest first.
fn list_files(dir: &Path, predicate: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    found.retain(|path| predicate(path) && fs::metadata(path).unwrap().len() > 0);
    found.sort();
    found
}

fn is_wal_file(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "log")
}

fn is_sst_file(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "sst")
}

fn corrupt_byte(file: &Path, offset: usize) {
    let mut bytes = fs::read(file).unwrap();
    *bytes.get_mut(offset).unwrap() ^= 0x5a;
    fs::write(file, bytes).unwrap();
}

fn has_batch(engine: &RocksEngine, index: u8) -> bool {
    let present = [
        engine.get(&key(index)).unwrap().is_some(),
        engine.get(&[0x80, index]).unwrap().is_some(),
    ];
    assert_eq!(present[0], present[1], "batch {index} is torn");
    present[0]
}

#[test]
fn synced_to_survives_a_crash_and_is_lower_in_an_old_copy() {
    let origin = tempfile::tempdir().unwrap();
    let engine = open(origin.path()).unwrap();
    write(&engine, 0, Durability::Synced);
    let (before, old) = (engine.synced_to(), copy_store(origin.path()));
    write(&engine, 1, Durability::Synced);
    let (after, newest) = (engine.synced_to(), copy_store(origin.path()));
    assert!(open(newest.path()).unwrap().synced_to() >= after);
    let old = open(old.path()).unwrap().synced_to();
    assert!((before..after).contains(&old), "{before} {old} {after}");
}

#[test]
fn killed_process_loses_no_writes() {
    let dir = crashed_store();
    let engine = open(dir.path()).unwrap();
    assert!((0..10).all(|index| has_batch(&engine, index)));
}

#[test]
fn damaged_sst_block_is_reported_as_corruption() {
    let dir = crashed_store();
    // Opening flushes the replayed WAL to SST files, which the test then damages.
    drop(open(dir.path()).unwrap());
    let tables = list_files(dir.path(), is_sst_file);
    assert!(!tables.is_empty());
    for table in &tables {
        corrupt_byte(table, 40);
    }
    match open(dir.path()) {
        Ok(engine) => assert!(matches!(
            engine.get(&key(0)),
            Err(StorageError::Corruption { .. })
        )),
        Err(error) => assert!(matches!(error, StorageError::Corruption { .. }), "{error}"),
    }
}

#[test]
fn directory_stays_locked_until_the_engine_and_its_views_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    let locked = StorageError::Locked {
        path: dir.path().to_path_buf(),
    };
    assert_eq!(open(dir.path()).err(), Some(locked.clone()));
    let view = engine.view().unwrap();
    drop(engine);
    assert_eq!(open(dir.path()).err(), Some(locked));
    drop(view);
    assert!(open(dir.path()).is_ok());
}

#[test]
fn directory_without_its_current_file_is_not_reinitialized() {
    let dir = crashed_store();
    fs::remove_file(dir.path().join("CURRENT")).unwrap();
    assert!(matches!(
        open(dir.path()),
        Err(StorageError::Corruption { .. })
    ));
}

#[test]
fn missing_synced_wal_file_is_corruption() {
    let origin = tempfile::tempdir().unwrap();
    drop(open(origin.path()).unwrap());
    // Earlier releases flushed each family alone. That starts a new WAL file, and the first one stays
    // for the unflushed record of the other family.
    let mut options = rocksdb::Options::default();
    options.set_track_and_verify_wals_in_manifest(true);
    let db = rocksdb::DB::open_cf(&options, origin.path(), ["default", "state", "log"]).unwrap();
    let [state, log] = ["state", "log"].map(|name| db.cf_handle(name).unwrap());
    db.put_cf(&state, key(0), "value").unwrap();
    db.put_cf(&log, [0x80, 0], "value").unwrap();
    db.flush_cf(&log).unwrap();
    db.put_cf(&log, [0x80, 1], "value").unwrap();
    db.flush_wal(true).unwrap();
    assert!(open(copy_store(origin.path()).path()).is_ok());

    let dir = copy_store(origin.path());
    let first = list_files(dir.path(), is_wal_file).remove(0);
    assert!(first < list_files(dir.path(), is_wal_file).remove(1));
    fs::remove_file(first).unwrap();
    assert!(matches!(
        open(dir.path()),
        Err(StorageError::Corruption { .. })
    ));
}

#[test]
fn unknown_column_family_is_a_format_error() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    drop(rocksdb::DB::open_cf(&options, dir.path(), ["default", "strange"]).unwrap());
    assert!(matches!(open(dir.path()), Err(StorageError::Format { .. })));
}

#[test]
fn opening_a_regular_file_returns_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "not a folder").unwrap();
    assert!(matches!(open(&file), Err(StorageError::Io { .. })));
}

#[test]
fn uncompacted_tables_are_reported_before_writes_stall() {
    let dir = TempDir::new().unwrap();
    let options = RocksOptions {
        compactions: false,
        ..RocksOptions::default()
    };

    // Each restart flushes one table.
    let tables = (0..20).find(|index| {
        let engine = RocksEngine::open(dir.path(), &options).unwrap();
        write(&engine, *index, Durability::Synced);
        engine.stats().unwrap().is_compaction_behind
    });
    assert_eq!(tables, Some(12));
}
