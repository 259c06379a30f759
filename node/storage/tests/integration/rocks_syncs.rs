//! Tests that a synced write to the RocksDB engine fsyncs only one file.

use std::fs;
use std::path::Path;

use meridian_storage::{Batch, Durability, Engine, RocksEngine, RocksOptions};

const WRITE_BUFFER_BYTES: u64 = 1 << 20;

fn write(engine: &RocksEngine, at: u32, value_bytes: usize) {
    let mut batch = Batch::new();
    batch.put(
        [&[0x80], &at.to_be_bytes()[..]].concat(),
        vec![7; value_bytes],
    );
    engine.write(&batch, Durability::Synced).unwrap();
}

/// Returns the number of WAL files and the total size of all manifests.
fn files(folder: &Path) -> (usize, u64) {
    let (mut logs, mut manifest_bytes) = (0, 0);
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        logs += usize::from(Path::new(&name).extension().is_some_and(|end| end == "log"));
        if name.starts_with("MANIFEST-") {
            manifest_bytes += entry.metadata().unwrap().len();
        }
    }
    (logs, manifest_bytes)
}

/// RocksDB starts a new WAL file with each write buffer. The log family flushes two buffers at a
/// time, so the previous WAL file stays for a long time. Writes during that time must not each sync
/// the previous file and record the sync in the manifest.
#[test]
fn a_log_that_is_full_is_synced_once_and_not_with_every_write() {
    let folder = tempfile::tempdir().unwrap();
    let options = RocksOptions {
        write_buffer_bytes: WRITE_BUFFER_BYTES,
        ..RocksOptions::default()
    };
    let engine = RocksEngine::open(folder.path(), &options).unwrap();
    let (logs_before, _) = files(folder.path());
    let mut at = 0;
    while files(folder.path()).0 == logs_before {
        assert!(at < 100, "a write buffer is never full");
        write(&engine, at, 64 << 10);
        at += 1;
    }
    write(&engine, at, 10);
    let (_, manifest_bytes) = files(folder.path());
    (at..at + 10).for_each(|at| write(&engine, at, 10));
    assert_eq!(files(folder.path()), (logs_before + 1, manifest_bytes));
}
