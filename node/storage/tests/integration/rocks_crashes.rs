//! Tests that WAL recovery distinguishes crashes from corruption, using WAL files that the engine
//! has written.
//!
//! A crash is simulated by copying the files while the engine is open, and then modifying the copy
//! as a power loss or a faulty disk would.

use std::fs;
use std::path::{Path, PathBuf};

use meridian_storage::{Batch, Durability, Engine, Read, RocksEngine, RocksOptions, StorageError};
use tempfile::TempDir;

const BATCHES: u8 = 10;
const SYNCED_BATCHES: u8 = 5;
const SECTOR_BYTES: usize = 512;

fn options() -> RocksOptions {
    RocksOptions {
        block_cache_bytes: 1 << 20,
        ..RocksOptions::default()
    }
}

/// Writes a batch with one key in each column family. The value in the `log` column family has
/// `bytes` bytes.
fn write(engine: &RocksEngine, index: u8, bytes: usize, durability: Durability) {
    let mut batch = Batch::new();
    batch.put(vec![b'k', index], vec![index + 1; 600]);
    batch.put(vec![0x80, index], vec![index + 1; bytes]);
    engine.write(&batch, durability).unwrap();
}

/// Returns a copy of an open store with ten batches of 1.2 kB, of which the first five are synced.
fn crashed_store() -> TempDir {
    let origin = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(origin.path(), &options()).unwrap();
    for index in 0..BATCHES {
        let durability = if index < SYNCED_BATCHES {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        write(&engine, index, 600, durability);
    }
    copy_store(origin.path())
}

fn copy_store(origin: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(origin).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_file() {
            fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
        }
    }
    copy
}

/// Returns the non-empty WAL files, oldest first.
fn wal_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    let mut logs: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    logs.retain(|path| {
        path.extension().is_some_and(|extension| extension == "log")
            && fs::metadata(path).unwrap().len() > 0
    });
    logs.sort();
    logs
}

/// Returns 0, followed by the end offset of each record, for a WAL that fits into one block. A
/// record consists of checksum u32, length u16, kind u8 and the payload.
fn record_ends(log: &[u8]) -> Vec<usize> {
    let mut ends = vec![0];
    while let Some(&[_, _, _, _, low, high, _]) = log[*ends.last().unwrap()..].first_chunk() {
        ends.push(ends.last().unwrap() + 7 + usize::from(u16::from_le_bytes([low, high])));
    }
    ends
}

/// Returns how many of the `total` batches survived. Asserts that the survivors form a prefix, and
/// that each is complete.
fn count_recovered(engine: &RocksEngine, total: u8) -> u8 {
    let has = |key: [u8; 2]| engine.get(&key).unwrap().is_some();
    let present: Vec<bool> = (0..total)
        .map(|index| {
            assert_eq!(
                has([b'k', index]),
                has([0x80, index]),
                "batch {index} is torn"
            );
            has([b'k', index])
        })
        .collect();
    let kept = present.iter().take_while(|present| **present).count();
    assert!(
        !present[kept..].contains(&true),
        "there is a hole: {present:?}"
    );
    u8::try_from(kept).unwrap()
}

#[derive(Debug, PartialEq)]
enum RecoveryResult {
    /// The engine opens, and has recovered this many batches.
    Recovered(u8),
    /// The engine opens only with the option `accept_torn_log`, and has then recovered this many
    /// batches.
    Ambiguous(u8),
    /// The engine fails to open with a corruption error.
    Corrupt,
}

fn try_open(dir: &Path, total: u8) -> RecoveryResult {
    match RocksEngine::open(dir, &options()) {
        Ok(engine) => {
            let found = count_recovered(&engine, total);
            write(&engine, total, 10, Durability::Synced);
            drop(engine);
            let reopened = RocksEngine::open(dir, &options()).unwrap();
            assert!(
                reopened.get(&[b'k', total]).unwrap().is_some(),
                "not writable afterwards"
            );
            RecoveryResult::Recovered(found)
        }
        Err(StorageError::Torn { .. }) => {
            let accepting = RocksOptions {
                accept_torn_log: true,
                ..options()
            };
            RecoveryResult::Ambiguous(count_recovered(
                &RocksEngine::open(dir, &accepting).unwrap(),
                total,
            ))
        }
        Err(StorageError::Corruption { .. }) => RecoveryResult::Corrupt,
        Err(error) => panic!("{error}"),
    }
}

/// A function that modifies the bytes of a WAL file, given the offsets at which its batches end.
type WalMutation = fn(&mut Vec<u8>, &[usize]);

fn zero_sector_in(log: &mut [u8], batch: usize, ends: &[usize]) {
    let sector = (ends[batch] / SECTOR_BYTES + 1) * SECTOR_BYTES;
    assert!(sector + SECTOR_BYTES <= ends[batch + 1]);
    log[sector..sector + SECTOR_BYTES].fill(0);
}

const CASES: &[(&str, WalMutation, RecoveryResult)] = &[
    ("untouched", |_, _| {}, RecoveryResult::Recovered(10)),
    (
        "cut between records",
        |log, ends| log.truncate(ends[7]),
        RecoveryResult::Recovered(7),
    ),
    (
        "cut in a head",
        |log, ends| log.truncate(ends[7] + 3),
        RecoveryResult::Recovered(7),
    ),
    (
        "cut in a record",
        |log, ends| log.truncate(ends[7] + 99),
        RecoveryResult::Recovered(7),
    ),
    (
        "last byte missing",
        |log, ends| log.truncate(ends[10] - 1),
        RecoveryResult::Recovered(9),
    ),
    (
        "longer than what was written",
        |log, _| log.resize(9 * SECTOR_BYTES * 8, 0),
        RecoveryResult::Recovered(10),
    ),
    (
        "zeros from a sector on",
        |log, ends| log[ends[7].next_multiple_of(SECTOR_BYTES)..].fill(0),
        RecoveryResult::Recovered(7),
    ),
    (
        "a sector missing, and whole records behind it",
        |log, ends| zero_sector_in(log, 6, ends),
        RecoveryResult::Recovered(6),
    ),
    (
        "other bytes behind the end",
        |log, _| log.extend([0xa7; 600]),
        RecoveryResult::Ambiguous(10),
    ),
    (
        "a flipped byte in the last record",
        |log, ends| log[ends[9] + 50] ^= 1,
        RecoveryResult::Ambiguous(9),
    ),
    (
        "a wrong length of the last record",
        |log, ends| log[ends[9] + 5] ^= 8,
        RecoveryResult::Ambiguous(9),
    ),
    (
        "a flipped byte in a synced record",
        |log, ends| log[ends[2] + 50] ^= 1,
        RecoveryResult::Corrupt,
    ),
    (
        "a wrong length of a synced record",
        |log, ends| log[ends[2] + 5] ^= 8,
        RecoveryResult::Corrupt,
    ),
    (
        "a sector of a synced record missing",
        |log, ends| zero_sector_in(log, 4, ends),
        RecoveryResult::Corrupt,
    ),
];

#[test]
fn crash_loses_the_last_unsynced_batches_and_corruption_is_an_error() {
    for (name, mutate, expected) in CASES {
        let dir = crashed_store();
        let path = wal_files(dir.path()).pop().unwrap();
        let mut log = fs::read(&path).unwrap();
        let ends = record_ends(&log);
        assert_eq!(ends.len(), usize::from(BATCHES) + 1);
        mutate(&mut log, &ends);
        fs::write(&path, &log).unwrap();
        assert_eq!(try_open(dir.path(), BATCHES), *expected, "{name}");
        if *expected == RecoveryResult::Corrupt {
            assert_eq!(
                fs::read(&path).unwrap(),
                log,
                "{name}: looking has changed something"
            );
        }
    }
}

/// A store whose WAL consists of two files.
struct TwoWalStore {
    dir: TempDir,
    batches: u8,
    older_wal: PathBuf,
    /// The offset at which the last batch of the older WAL file begins.
    last_batch_offset: u64,
}

/// Returns a store with two WAL files, as a crash leaves it after RocksDB has started a new file and before it
/// has flushed. That moment is too short to copy, so one file is split between two of its blocks.
fn two_wal_store(durability: Durability) -> TwoWalStore {
    const BLOCK_BYTES: usize = 32 << 10;
    let origin = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(origin.path(), &options()).unwrap();
    let wal_bytes = || usize::try_from(file_length(&wal_files(origin.path())[0])).unwrap();
    write(&engine, 0, 10_000, durability);
    let overhead = wal_bytes() - 10_000;
    write(&engine, 1, 10_000, durability);
    let last_batch_offset = wal_bytes();
    let rest = BLOCK_BYTES - last_batch_offset - overhead;
    write(&engine, 2, rest, durability);
    assert_eq!(wal_bytes(), BLOCK_BYTES);
    write(&engine, 3, 10_000, durability);

    let dir = copy_store(origin.path());
    let older_wal = wal_files(dir.path()).remove(0);
    let log = fs::read(&older_wal).unwrap();
    fs::write(&older_wal, &log[..BLOCK_BYTES]).unwrap();
    fs::write(dir.path().join("000099.log"), &log[BLOCK_BYTES..]).unwrap();
    TwoWalStore {
        dir,
        batches: 4,
        older_wal,
        last_batch_offset: u64::try_from(last_batch_offset).unwrap(),
    }
}

#[test]
fn wal_of_two_intact_files_is_recovered_completely() {
    let store = two_wal_store(Durability::Buffered);
    let found = try_open(store.dir.path(), store.batches);
    assert_eq!(found, RecoveryResult::Recovered(store.batches));
}

fn file_length(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}

fn truncate_file(path: &Path, length: u64) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

#[test]
fn truncated_older_wal_file_also_discards_the_newer_file() {
    // The first case truncates between two records, which no checksum can detect.
    for extra_bytes in [0, 3, 5000] {
        let store = two_wal_store(Durability::Buffered);
        truncate_file(&store.older_wal, store.last_batch_offset + extra_bytes);
        let found = try_open(store.dir.path(), store.batches);
        assert_eq!(
            found,
            RecoveryResult::Recovered(store.batches - 2),
            "{extra_bytes} bytes of the last batch"
        );
    }
}

#[test]
fn truncated_older_wal_file_is_corruption_if_it_was_synced() {
    for extra_bytes in [0, 3, 5000] {
        let store = two_wal_store(Durability::Synced);
        truncate_file(&store.older_wal, store.last_batch_offset + extra_bytes);
        let found = try_open(store.dir.path(), store.batches);
        assert_eq!(
            found,
            RecoveryResult::Corrupt,
            "{extra_bytes} bytes of the last batch"
        );
    }
}

#[test]
fn torn_manifest_edit_is_discarded() {
    for payload_bytes in [1, 2 * SECTOR_BYTES] {
        let dir = crashed_store();
        let name = fs::read_to_string(dir.path().join("CURRENT")).unwrap();
        let path = dir.path().join(name.trim_end());
        let mut manifest = fs::read(&path).unwrap();
        // Append the header of a 1,000-byte edit, whose payload is either missing or zeroed.
        manifest.extend([1, 2, 3, 4, 0xe8, 3, 1]);
        manifest.resize(manifest.len() + payload_bytes, 0);
        fs::write(&path, manifest).unwrap();
        assert_eq!(
            try_open(dir.path(), BATCHES),
            RecoveryResult::Recovered(BATCHES),
            "lost {payload_bytes}"
        );
    }
}

/// Applies `damage` to the manifest and the WAL of a crashed store, and asserts that it then fails to
/// open and that both files are unchanged.
fn assert_rejected_without_changes(damage: fn(&mut Vec<u8>, &mut Vec<u8>)) {
    let dir = crashed_store();
    let name = fs::read_to_string(dir.path().join("CURRENT")).unwrap();
    let paths = [
        dir.path().join(name.trim_end()),
        wal_files(dir.path()).pop().unwrap(),
    ];
    let read = || paths.each_ref().map(|path| fs::read(path).unwrap());
    let [mut manifest, mut log] = read();
    damage(&mut manifest, &mut log);
    fs::write(&paths[0], &manifest).unwrap();
    fs::write(&paths[1], &log).unwrap();

    assert_eq!(try_open(dir.path(), BATCHES), RecoveryResult::Corrupt);

    assert!(read() == [manifest, log], "a file was modified");
}

#[test]
fn torn_manifest_is_kept_if_the_wal_is_corrupt() {
    assert_rejected_without_changes(|manifest, log| {
        manifest.extend([1, 2, 3, 4, 0xe8, 3, 1, 0]);
        log[100] ^= 1;
    });
}

#[test]
fn torn_wal_is_kept_if_the_manifest_is_corrupt() {
    assert_rejected_without_changes(|manifest, log| {
        manifest[10] ^= 1;
        log.truncate(log.len() - 10);
    });
}

/// The previous release did not record in each batch how far the WAL had been synced. Its WAL still
/// opens, and a torn tail is truncated, but any other damage could be either a crash or corruption.
#[test]
fn wal_without_sync_marks_from_the_previous_release_opens() {
    let cases: &[(WalMutation, RecoveryResult)] = &[
        (|_, _| {}, RecoveryResult::Recovered(10)),
        (
            |log, ends| log.truncate(ends[7] + 99),
            RecoveryResult::Recovered(7),
        ),
        (
            |log, ends| log[ends[2] + 50] ^= 1,
            RecoveryResult::Ambiguous(2),
        ),
        (
            |log, ends| zero_sector_in(log, 4, ends),
            RecoveryResult::Ambiguous(4),
        ),
    ];
    for (index, (mutate, expected)) in cases.iter().enumerate() {
        let origin = tempfile::tempdir().unwrap();
        drop(RocksEngine::open(origin.path(), &options()).unwrap());
        let plain_db = rocksdb::DBWithThreadMode::<rocksdb::SingleThreaded>::open_cf(
            &rocksdb::Options::default(),
            origin.path(),
            ["default", "state", "log"],
        )
        .unwrap();
        for index in 0..BATCHES {
            let mut batch = rocksdb::WriteBatch::default();
            batch.put_cf(
                plain_db.cf_handle("state").unwrap(),
                [b'k', index],
                [index + 1; 600],
            );
            batch.put_cf(
                plain_db.cf_handle("log").unwrap(),
                [0x80, index],
                [index + 1; 600],
            );
            plain_db.write(batch).unwrap();
        }
        let dir = copy_store(origin.path());
        let path = wal_files(dir.path()).pop().unwrap();
        let mut log = fs::read(&path).unwrap();
        let ends = record_ends(&log);
        mutate(&mut log, &ends);
        fs::write(&path, &log).unwrap();
        assert_eq!(try_open(dir.path(), BATCHES), *expected, "shape {index}");
    }
}
