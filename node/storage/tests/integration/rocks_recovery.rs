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

fn key(at: u8) -> Vec<u8> {
    vec![b'k', at]
}

fn write(engine: &RocksEngine, at: u8, durability: Durability) {
    let mut batch = Batch::new();
    batch.put(key(at), vec![at; 200]);
    batch.put(vec![0x80, at], vec![at; 200]);
    engine.write(&batch, durability).unwrap();
}

/// Returns a copy of an open store with ten batches, of which the first five are synced.
fn crashed() -> TempDir {
    let origin = tempfile::tempdir().unwrap();
    let engine = open(origin.path()).unwrap();
    for at in 0..10 {
        write(
            &engine,
            at,
            if at < 5 {
                Durability::Synced
            } else {
                Durability::Buffered
            },
        );
    }
    copy_of(origin.path())
}

/// Copies the current files of a store to a new directory. Subdirectories are skipped, because they
/// contain only hard links to the store's files.
fn copy_of(origin: &Path) -> TempDir {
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
fn files(folder: &Path, wanted: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    found.retain(|path| wanted(path) && fs::metadata(path).unwrap().len() > 0);
    found.sort();
    found
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "log")
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "sst")
}

fn damage(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    *bytes.get_mut(at).unwrap() ^= 0x5a;
    fs::write(file, bytes).unwrap();
}

fn is_whole(engine: &RocksEngine, at: u8) -> bool {
    let parts = [
        engine.get(&key(at)).unwrap().is_some(),
        engine.get(&[0x80, at]).unwrap().is_some(),
    ];
    assert_eq!(parts[0], parts[1], "batch {at} is torn");
    parts[0]
}

#[test]
fn a_crash_undoes_nothing_that_was_counted_and_an_old_copy_has_its_own_count() {
    let origin = tempfile::tempdir().unwrap();
    let engine = open(origin.path()).unwrap();
    write(&engine, 0, Durability::Synced);
    let (before, old) = (engine.synced_to(), copy_of(origin.path()));
    write(&engine, 1, Durability::Synced);
    let (counted, newest) = (engine.synced_to(), copy_of(origin.path()));
    assert!(open(newest.path()).unwrap().synced_to() >= counted);
    let old = open(old.path()).unwrap().synced_to();
    assert!((before..counted).contains(&old), "{before} {old} {counted}");
}

#[test]
fn a_killed_process_loses_nothing_it_has_written() {
    let folder = crashed();
    let engine = open(folder.path()).unwrap();
    assert!((0..10).all(|at| is_whole(&engine, at)));
}

#[test]
fn a_damaged_block_on_disk_is_corruption_for_its_readers() {
    let folder = crashed();
    // Opening flushes the replayed WAL to SST files, which the test then damages.
    drop(open(folder.path()).unwrap());
    let tables = files(folder.path(), is_table);
    assert!(!tables.is_empty());
    for table in &tables {
        damage(table, 40);
    }
    match open(folder.path()) {
        Ok(engine) => assert!(matches!(
            engine.get(&key(0)),
            Err(StorageError::Corruption { .. })
        )),
        Err(error) => assert!(matches!(error, StorageError::Corruption { .. }), "{error}"),
    }
}

#[test]
fn a_second_engine_on_the_folder_is_refused_until_the_first_and_its_views_are_gone() {
    let folder = tempfile::tempdir().unwrap();
    let engine = open(folder.path()).unwrap();
    let locked = StorageError::Locked {
        path: folder.path().to_path_buf(),
    };
    assert_eq!(open(folder.path()).err(), Some(locked.clone()));
    let view = engine.view().unwrap();
    drop(engine);
    assert_eq!(open(folder.path()).err(), Some(locked));
    drop(view);
    assert!(open(folder.path()).is_ok());
}

#[test]
fn a_folder_without_its_current_file_is_not_filled_anew() {
    let folder = crashed();
    fs::remove_file(folder.path().join("CURRENT")).unwrap();
    assert!(matches!(
        open(folder.path()),
        Err(StorageError::Corruption { .. })
    ));
}

#[test]
fn a_synced_log_file_that_is_missing_is_corruption() {
    let origin = tempfile::tempdir().unwrap();
    let small = RocksOptions {
        write_buffer_bytes: 1 << 16,
        ..RocksOptions::default()
    };
    let engine = RocksEngine::open(origin.path(), &small).unwrap();
    write(&engine, 0, Durability::Synced);
    // Filling the log family's write buffers starts new WAL files. The first file stays, because it
    // holds an unflushed record of the state family.
    for at in 0..40 {
        let mut batch = Batch::new();
        batch.put(vec![0x80, at], vec![at; 10_000]);
        engine.write(&batch, Durability::Synced).unwrap();
    }
    let folder = copy_of(origin.path());
    let first = files(folder.path(), is_log).remove(0);
    assert!(first < files(folder.path(), is_log).remove(1));
    fs::remove_file(first).unwrap();
    assert!(matches!(
        open(folder.path()),
        Err(StorageError::Corruption { .. })
    ));
}

#[test]
fn a_folder_with_families_of_somebody_else_is_a_format_error() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    drop(rocksdb::DB::open_cf(&options, folder.path(), ["default", "strange"]).unwrap());
    assert!(matches!(
        open(folder.path()),
        Err(StorageError::Format { .. })
    ));
}

#[test]
fn a_path_that_is_a_file_is_an_error_and_not_a_panic() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "not a folder").unwrap();
    assert!(matches!(open(&file), Err(StorageError::Io { .. })));
}
