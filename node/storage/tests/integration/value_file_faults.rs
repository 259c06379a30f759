//! Tests of value files that are missing, damaged, or on a failing disk.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use meridian_storage::{
    Batch, Durability, Engine, FileBackend, InjectedValueBugs, MemoryFiles, Op, PartialRecord,
    Read, StorageError, ValueLogEngine, checksum, prefix_end,
};

use crate::value_log_fixture::ValueLogDisk;

fn open(disk: &ValueLogDisk) -> ValueLogEngine {
    disk.open(InjectedValueBugs::default())
}

fn try_put(engine: &ValueLogEngine, key: u8, value: &[u8]) -> Result<(), StorageError> {
    let mut batch = Batch::new();
    batch.put(vec![key], value.to_vec());
    engine.write(&batch, Durability::Synced)
}

/// Writes and syncs a record. With a 12-byte `value`, it fills exactly one value file.
fn put(engine: &ValueLogEngine, key: u8, value: &[u8]) {
    try_put(engine, key, value).unwrap();
}

fn put_partial(engine: &ValueLogEngine, key: u8, record: PartialRecord) {
    let (key, record) = (Bytes::from(vec![key]), Box::new(record));
    let mut batch = Batch::new();
    batch.push(Op::PutPartial { key, record });
    engine.write(&batch, Durability::Synced).unwrap();
}

/// Overwrites a few keys many times, and runs garbage collection to completion after each write.
fn churn(engine: &ValueLogEngine) {
    for round in 0..40 {
        put(
            engine,
            10 + round % 4,
            format!("{round:06}{round:>6x}").as_bytes(),
        );
        while engine.collect_garbage(true, &mut || {}).unwrap() {}
    }
}

fn stored_records(disk: &ValueLogDisk) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    let mut add = |key: &[u8], record: &[u8]| {
        all.push((key.to_vec(), record.to_vec()));
        ControlFlow::Continue(())
    };
    disk.records.scan(&[], &prefix_end(&[]), &mut add).unwrap();
    all
}

fn file_numbers(disk: &ValueLogDisk) -> Vec<u32> {
    let files = disk.files.list().unwrap();
    files.into_iter().map(|(number, _)| number).collect()
}

fn damaged_keys(engine: &ValueLogEngine) -> Vec<Bytes> {
    let records = engine.damaged_records().unwrap();
    records.into_iter().map(|record| record.key).collect()
}

#[test]
fn open_fails_without_writing_if_a_referenced_file_is_missing() {
    let disk = ValueLogDisk::default();
    let engine = open(&disk);
    put(&engine, 1, b"first value!");
    put(&engine, 1, b"second entry");
    let before = stored_records(&disk);
    let without_files = disk.open_with_files(Arc::new(MemoryFiles::default()));
    let missing = StorageError::MissingValueFiles { files: vec![1] };
    assert_eq!(without_files.err(), Some(missing));
    assert_eq!(stored_records(&disk), before);

    let engine = open(&disk);
    churn(&engine);
    assert_eq!(engine.get(&[1]).unwrap().unwrap(), "second entry");
}

#[test]
fn back_references_of_a_file_collected_before_a_crash_are_dropped() {
    let disk = ValueLogDisk::default();
    let engine = open(&disk);
    put(&engine, 1, b"first value!");
    put(&engine, 1, b"second entry");
    engine.collect_garbage(false, &mut || {}).unwrap();
    disk.crash(0);
    assert_eq!(file_numbers(&disk), [1]);
    let before = stored_records(&disk).len();
    assert_eq!(open(&disk).get(&[1]).unwrap().unwrap(), "second entry");
    assert_eq!(stored_records(&disk).len(), before - 1);
}

#[test]
fn damaged_value_is_repaired_only_with_its_original_bytes() {
    let disk = ValueLogDisk::default();
    let engine = open(&disk);
    put(&engine, 1, b"aaaaaabbbbbb");
    disk.files.corrupt(0, 0);
    let record = engine.get_partial(&[1]).unwrap().unwrap();
    let damaged = &record.damaged[0];
    assert_eq!(damaged.repair(b"cccccc"), Ok(false));
    assert_eq!(damaged.repair(b"aaaaaaa"), Ok(false));
    assert!(engine.get(&[1]).is_err());
    assert_eq!(damaged.repair(b"aaaaaa"), Ok(true));
    engine.collect_garbage(false, &mut || {}).unwrap();
    assert!(damaged_keys(&engine).is_empty());
    disk.crash(0);
    assert_eq!(open(&disk).get(&[1]).unwrap().unwrap(), "aaaaaabbbbbb");
}

#[test]
fn gc_skips_and_reports_a_damaged_file_until_the_record_is_replaced() {
    let disk = ValueLogDisk::default();
    let engine = open(&disk);
    put(&engine, 1, b"aaaaaabbbbbb");
    put(&engine, 2, b"aaaaaacccccc");
    put(&engine, 1, b"");
    disk.files.corrupt(0, 0);
    disk.files.corrupt(0, 6);
    churn(&engine);
    assert_eq!(damaged_keys(&engine), [&[2_u8][..]]);
    let files = file_numbers(&disk);
    assert!(files.contains(&0) && files.len() < 10, "{files:?}");

    put(&engine, 2, b"");
    churn(&engine);
    assert!(damaged_keys(&engine).is_empty());
    assert!(!file_numbers(&disk).contains(&0));
}

/// Returns a store in which the first half of the record of key 1 is damaged, together with that
/// record as read with placeholder bytes for the damaged half.
fn half_damaged_store() -> (ValueLogDisk, ValueLogEngine, PartialRecord) {
    let disk = ValueLogDisk::default();
    let engine = open(&disk);
    put(&engine, 1, b"aaaaaabbbbbb");
    let mut first = [0];
    disk.files.read(0, 0, &mut first).unwrap();
    disk.files.corrupt(0, if first == *b"a" { 0 } else { 6 });
    let record = engine.get_partial(&[1]).unwrap().unwrap();
    (disk, engine, record)
}

#[test]
fn partial_record_has_intact_values_and_checksums_of_damaged_ones() {
    let (_, engine, record) = half_damaged_store();
    assert_eq!(record.bytes.slice(6..), "bbbbbb");
    assert_eq!(record.checksum(), checksum(b"aaaaaabbbbbb"));
    let [damaged] = &record.damaged[..] else {
        panic!("{record:?}");
    };
    assert_eq!(damaged.range(), 0..6);
    assert!(damaged.matches(b"aaaaaa") && !damaged.matches(b"aaaaab"));
    assert_eq!(damaged_keys(&engine), [&[1_u8][..]]);
}

#[test]
fn damaged_value_written_back_stays_damaged_until_its_file_is_restored() {
    let (disk, engine, record) = half_damaged_store();
    let changed = PartialRecord {
        bytes: [b"cccccc", &record.bytes[..6]].concat().into(),
        damaged: vec![record.damaged[0].moved_to(6)],
    };
    put_partial(&engine, 1, changed);
    let engine = open(&disk);
    churn(&engine);
    let read = engine.get(&[1]);
    assert!(matches!(read, Err(StorageError::Corruption { .. })));
    disk.files.restore();
    assert_eq!(engine.get(&[1]).unwrap().unwrap(), "ccccccaaaaaa");
}

#[test]
fn value_restored_and_relocated_before_its_write_back_is_kept() {
    let (disk, engine, record) = half_damaged_store();
    disk.files.restore();
    put(&engine, 1, b"");
    churn(&engine);
    put_partial(&engine, 1, record);
    assert_eq!(engine.get(&[1]).unwrap().unwrap(), "aaaaaabbbbbb");
}

type FileOperationHook = Mutex<Option<Box<dyn FnOnce() -> Result<(), StorageError> + Send>>>;

/// In-memory value files that run a one-shot hook before the next `create`, `append` or `sync`.
#[derive(Default)]
struct HookedFiles {
    files: MemoryFiles,
    on_create: FileOperationHook,
    on_append: FileOperationHook,
    on_sync: FileOperationHook,
}

fn run_hook(hook: &FileOperationHook) -> Result<(), StorageError> {
    let hook = hook.lock().unwrap().take();
    hook.map_or(Ok(()), |hook| hook())
}

fn set_hook(
    hook: &FileOperationHook,
    run: impl FnOnce() -> Result<(), StorageError> + Send + 'static,
) {
    *hook.lock().unwrap() = Some(Box::new(run));
}

impl FileBackend for HookedFiles {
    fn truncate(&self, number: u32, len: u64) -> Result<(), StorageError> {
        self.files.truncate(number, len)
    }

    fn path(&self, number: u32) -> std::path::PathBuf {
        self.files.path(number)
    }

    fn list(&self) -> Result<Vec<(u32, u64)>, StorageError> {
        self.files.list()
    }

    fn create(&self, number: u32) -> Result<(), StorageError> {
        run_hook(&self.on_create).and_then(|()| self.files.create(number))
    }

    fn append(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        run_hook(&self.on_append).and_then(|()| self.files.append(number, offset, bytes))
    }

    fn overwrite(&self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.files.overwrite(number, offset, bytes)
    }

    fn sync(&self, number: u32) -> Result<(), StorageError> {
        run_hook(&self.on_sync).and_then(|()| self.files.sync(number))
    }

    fn read(&self, number: u32, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        self.files.read(number, offset, into)
    }

    fn remove(&self, number: u32) {
        self.files.remove(number);
    }
}

#[test]
fn write_that_overlaps_a_failed_fsync_is_not_acknowledged() {
    let (disk, files) = (ValueLogDisk::default(), Arc::new(HookedFiles::default()));
    let engine = Arc::new(disk.open_with_files(files.clone()).unwrap());
    let (started, second) = std::sync::mpsc::channel();
    let (hooked, other) = (Arc::clone(&files), Arc::clone(&engine));
    // As on Linux, only the first fsync reports the error. It fails after a second writer has
    // appended to the same file.
    set_hook(&files.on_sync, move || {
        let (appending, appended) = std::sync::mpsc::channel();
        set_hook(&hooked.on_append, move || {
            appending.send(()).unwrap();
            Ok(())
        });
        let writer = std::thread::spawn(move || try_put(&other, 2, b"bbbb"));
        started.send(writer).unwrap();
        appended.recv().unwrap();
        // If the second fsync were not serialized with this one, this delay would let it finish
        // first.
        (0..1000).for_each(|_| std::thread::yield_now());
        let detail = "writeback failed".to_owned();
        Err(StorageError::Io { detail })
    });
    try_put(&engine, 1, b"aaaa").unwrap_err();
    second.recv().unwrap().join().unwrap().unwrap_err();
    assert_eq!(stored_records(&disk), []);
    assert_eq!(engine.damaged_records(), Err(StorageError::Poisoned));
}

#[test]
fn write_to_a_full_disk_can_be_retried_and_wastes_no_file() {
    let (disk, files) = (ValueLogDisk::default(), Arc::new(HookedFiles::default()));
    let engine = disk.open_with_files(files.clone()).unwrap();
    let full = StorageError::DiskFull {
        free_bytes: 0,
        reserve_bytes: 1,
    };
    for hook in [&files.on_create, &files.on_append, &files.on_append] {
        let error = full.clone();
        set_hook(hook, move || Err(error));
        assert_eq!(try_put(&engine, 1, b"aaaaaabbbbbb"), Err(full.clone()));
    }
    put(&engine, 1, b"aaaaaabbbbbb");
    assert_eq!(engine.get(&[1]).unwrap().unwrap(), "aaaaaabbbbbb");
    assert_eq!(files.list().unwrap(), [(0, 12)]);
}

#[test]
fn size_estimate_counts_only_the_live_values_of_each_range() {
    let engine = open(&ValueLogDisk::default());
    for key in 0..200_u8 {
        put(&engine, key, format!("{key:06}{key:>6x}").as_bytes());
    }
    let mut batch = Batch::new();
    batch.delete_range(vec![150], vec![200]);
    engine.write(&batch, Durability::Synced).unwrap();

    let ranges =
        [(0, 100), (100, 200), (200, 250), (9, 1)].map(|(from, to)| (vec![from], vec![to]));
    let sizes = engine.estimate_bytes(&ranges).unwrap();

    assert!(
        sizes[0].abs_diff(1_200) < 120 && sizes[1].abs_diff(600) < 120,
        "{sizes:?}"
    );
    assert_eq!(sizes[2..], [0, 0]);
}
