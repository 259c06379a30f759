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
const SYNCED: u8 = 5;
const SECTOR: usize = 512;

fn options() -> RocksOptions {
    RocksOptions {
        block_cache_bytes: 1 << 20,
        ..RocksOptions::default()
    }
}

/// Writes a batch to both column families. The value in the log family has `bytes` bytes.
fn write(engine: &RocksEngine, at: u8, bytes: usize, durability: Durability) {
    let mut batch = Batch::new();
    batch.put(vec![b'k', at], vec![at + 1; 600]);
    batch.put(vec![0x80, at], vec![at + 1; bytes]);
    engine.write(&batch, durability).unwrap();
}

/// Returns a copy of an open store with ten batches of 1.2 kB, of which the first five are synced.
fn crashed() -> TempDir {
    let origin = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(origin.path(), &options()).unwrap();
    for at in 0..BATCHES {
        let durability = if at < SYNCED {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        write(&engine, at, 600, durability);
    }
    copy_of(origin.path())
}

fn copy_of(origin: &Path) -> TempDir {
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
fn logs(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    let mut logs: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    logs.retain(|path| {
        path.extension().is_some_and(|end| end == "log") && fs::metadata(path).unwrap().len() > 0
    });
    logs.sort();
    logs
}

/// Returns 0, followed by the end offset of each record, for a WAL that fits into one block. A
/// record consists of checksum u32, length u16, kind u8 and the payload.
fn ends(log: &[u8]) -> Vec<usize> {
    let mut ends = vec![0];
    while let Some(&[_, _, _, _, low, high, _]) = log[*ends.last().unwrap()..].first_chunk() {
        ends.push(ends.last().unwrap() + 7 + usize::from(u16::from_le_bytes([low, high])));
    }
    ends
}

/// Returns how many of the `total` batches survived. Asserts that the survivors form a prefix, and
/// that each is complete.
fn kept(engine: &RocksEngine, of: u8) -> u8 {
    let has = |key: [u8; 2]| engine.get(&key).unwrap().is_some();
    let whole: Vec<bool> = (0..of)
        .map(|at| {
            assert_eq!(has([b'k', at]), has([0x80, at]), "batch {at} is torn");
            has([b'k', at])
        })
        .collect();
    let kept = whole.iter().take_while(|whole| **whole).count();
    assert!(!whole[kept..].contains(&true), "there is a hole: {whole:?}");
    u8::try_from(kept).unwrap()
}

#[derive(Debug, PartialEq)]
enum Start {
    /// The engine opens with this many batches.
    Kept(u8),
    /// The engine opens only with `accept_torn_log`, and then has this many batches.
    Unsure(u8),
    /// The engine fails to open with a corruption error.
    Damaged,
}

fn start(folder: &Path, of: u8) -> Start {
    match RocksEngine::open(folder, &options()) {
        Ok(engine) => {
            let found = kept(&engine, of);
            write(&engine, of, 10, Durability::Synced);
            drop(engine);
            let again = RocksEngine::open(folder, &options()).unwrap();
            assert!(
                again.get(&[b'k', of]).unwrap().is_some(),
                "not writable afterwards"
            );
            Start::Kept(found)
        }
        Err(StorageError::Torn { .. }) => {
            let accepting = RocksOptions {
                accept_torn_log: true,
                ..options()
            };
            Start::Unsure(kept(&RocksEngine::open(folder, &accepting).unwrap(), of))
        }
        Err(StorageError::Corruption { .. }) => Start::Damaged,
        Err(error) => panic!("{error}"),
    }
}

/// A function that modifies the bytes of a WAL file, given the offsets at which its batches end.
type Shape = fn(&mut Vec<u8>, &[usize]);

fn zero_sector_in(log: &mut [u8], batch: usize, ends: &[usize]) {
    let sector = (ends[batch] / SECTOR + 1) * SECTOR;
    assert!(sector + SECTOR <= ends[batch + 1]);
    log[sector..sector + SECTOR].fill(0);
}

const SHAPES: &[(&str, Shape, Start)] = &[
    ("untouched", |_, _| {}, Start::Kept(10)),
    (
        "cut between records",
        |log, ends| log.truncate(ends[7]),
        Start::Kept(7),
    ),
    (
        "cut in a head",
        |log, ends| log.truncate(ends[7] + 3),
        Start::Kept(7),
    ),
    (
        "cut in a record",
        |log, ends| log.truncate(ends[7] + 99),
        Start::Kept(7),
    ),
    (
        "last byte missing",
        |log, ends| log.truncate(ends[10] - 1),
        Start::Kept(9),
    ),
    (
        "longer than what was written",
        |log, _| log.resize(9 * SECTOR * 8, 0),
        Start::Kept(10),
    ),
    (
        "zeros from a sector on",
        |log, ends| log[ends[7].next_multiple_of(SECTOR)..].fill(0),
        Start::Kept(7),
    ),
    (
        "a sector missing, and whole records behind it",
        |log, ends| zero_sector_in(log, 6, ends),
        Start::Kept(6),
    ),
    (
        "other bytes behind the end",
        |log, _| log.extend([0xa7; 600]),
        Start::Unsure(10),
    ),
    (
        "a flipped byte in the last record",
        |log, ends| log[ends[9] + 50] ^= 1,
        Start::Unsure(9),
    ),
    (
        "a wrong length of the last record",
        |log, ends| log[ends[9] + 5] ^= 8,
        Start::Unsure(9),
    ),
    (
        "a flipped byte in a synced record",
        |log, ends| log[ends[2] + 50] ^= 1,
        Start::Damaged,
    ),
    (
        "a wrong length of a synced record",
        |log, ends| log[ends[2] + 5] ^= 8,
        Start::Damaged,
    ),
    (
        "a sector of a synced record missing",
        |log, ends| zero_sector_in(log, 4, ends),
        Start::Damaged,
    ),
];

#[test]
fn a_crash_costs_the_last_unsynced_batches_and_damage_is_an_error() {
    for (name, change, expected) in SHAPES {
        let folder = crashed();
        let path = logs(folder.path()).pop().unwrap();
        let mut log = fs::read(&path).unwrap();
        let ends = ends(&log);
        assert_eq!(ends.len(), usize::from(BATCHES) + 1);
        change(&mut log, &ends);
        fs::write(&path, &log).unwrap();
        assert_eq!(start(folder.path(), BATCHES), *expected, "{name}");
        if *expected == Start::Damaged {
            assert_eq!(
                fs::read(&path).unwrap(),
                log,
                "{name}: looking has changed something"
            );
        }
    }
}

/// A store whose WAL consists of two files.
struct TwoLogs {
    folder: TempDir,
    batches: u8,
    older: PathBuf,
    /// The offset at which the last batch of the older file begins.
    last: u64,
}

/// Returns a store with two WAL files, by filling one write buffer of the log family. RocksDB syncs
/// the older file only when it flushes the second buffer.
fn two_logs(durability: Durability) -> TwoLogs {
    let origin = tempfile::tempdir().unwrap();
    let small = RocksOptions {
        write_buffer_bytes: 1 << 16,
        ..options()
    };
    let engine = RocksEngine::open(origin.path(), &small).unwrap();
    let (mut batches, mut lengths) = (0, vec![]);
    while logs(origin.path()).len() < 2 {
        lengths.push(logs(origin.path()).first().map_or(0, |log| length(log)));
        write(&engine, batches, 10_000, durability);
        batches += 1;
    }
    let folder = copy_of(origin.path());
    TwoLogs {
        older: logs(folder.path()).remove(0),
        folder,
        batches,
        last: lengths[lengths.len() - 2],
    }
}

fn length(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}

fn cut(path: &Path, length: u64) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

#[test]
fn an_older_log_that_lacks_its_end_takes_the_newer_one_with_it() {
    // The first case truncates between two records, which no checksum can detect.
    for more in [0, 3, 5000] {
        let log = two_logs(Durability::Buffered);
        cut(&log.older, log.last + more);
        let found = start(log.folder.path(), log.batches);
        assert_eq!(
            found,
            Start::Kept(log.batches - 2),
            "{more} bytes of the last batch"
        );
    }
}

#[test]
fn an_older_log_that_was_synced_and_lacks_its_end_is_damaged() {
    for more in [0, 3, 5000] {
        let log = two_logs(Durability::Synced);
        cut(&log.older, log.last + more);
        let found = start(log.folder.path(), log.batches);
        assert_eq!(found, Start::Damaged, "{more} bytes of the last batch");
    }
}

#[test]
fn an_edit_of_the_manifest_that_is_torn_has_never_counted() {
    for lost in [1, 2 * SECTOR] {
        let folder = crashed();
        let name = fs::read_to_string(folder.path().join("CURRENT")).unwrap();
        let path = folder.path().join(name.trim_end());
        let mut manifest = fs::read(&path).unwrap();
        // Append the header of a 1,000-byte edit, whose payload is either missing or zeroed.
        manifest.extend([1, 2, 3, 4, 0xe8, 3, 1]);
        manifest.resize(manifest.len() + lost, 0);
        fs::write(&path, manifest).unwrap();
        assert_eq!(
            start(folder.path(), BATCHES),
            Start::Kept(BATCHES),
            "lost {lost}"
        );
    }
}

/// The previous release wrote no sync marks. Its WAL still opens, and a torn tail is truncated, but
/// the cause of any other fault is ambiguous.
#[test]
fn a_log_of_the_release_before_opens() {
    let shapes: &[(Shape, Start)] = &[
        (|_, _| {}, Start::Kept(10)),
        (|log, ends| log.truncate(ends[7] + 99), Start::Kept(7)),
        (|log, ends| log[ends[2] + 50] ^= 1, Start::Unsure(2)),
        (|log, ends| zero_sector_in(log, 4, ends), Start::Unsure(4)),
    ];
    for (at, (change, expected)) in shapes.iter().enumerate() {
        let origin = tempfile::tempdir().unwrap();
        drop(RocksEngine::open(origin.path(), &options()).unwrap());
        let before = rocksdb::DBWithThreadMode::<rocksdb::SingleThreaded>::open_cf(
            &rocksdb::Options::default(),
            origin.path(),
            ["default", "state", "log"],
        )
        .unwrap();
        for at in 0..BATCHES {
            let mut batch = rocksdb::WriteBatch::default();
            batch.put_cf(
                before.cf_handle("state").unwrap(),
                [b'k', at],
                [at + 1; 600],
            );
            batch.put_cf(before.cf_handle("log").unwrap(), [0x80, at], [at + 1; 600]);
            before.write(batch).unwrap();
        }
        let folder = copy_of(origin.path());
        let path = logs(folder.path()).pop().unwrap();
        let mut log = fs::read(&path).unwrap();
        let ends = ends(&log);
        change(&mut log, &ends);
        fs::write(&path, &log).unwrap();
        assert_eq!(start(folder.path(), BATCHES), *expected, "shape {at}");
    }
}
