//! Tests that a synced write to the RocksDB engine fsyncs only one file.

use std::fs;
use std::path::Path;

use meridian_storage::{Batch, Durability, Engine, RocksEngine, RocksOptions};

const WRITE_BUFFER_BYTES: u64 = 1 << 20;

fn write(engine: &RocksEngine, index: u32, value_bytes: usize) {
    let mut batch = Batch::new();
    batch.put(
        [&[0x80], &index.to_be_bytes()[..]].concat(),
        vec![7; value_bytes],
    );
    engine.write(&batch, Durability::Synced).unwrap();
}

/// Returns the number of WAL files and the total size of all manifests.
fn wal_count_and_manifest_bytes(dir: &Path) -> (usize, u64) {
    let (mut wal_count, mut manifest_bytes) = (0, 0);
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        wal_count += usize::from(
            Path::new(&name)
                .extension()
                .is_some_and(|extension| extension == "log"),
        );
        if name.starts_with("MANIFEST-") {
            manifest_bytes += entry.metadata().unwrap().len();
        }
    }
    (wal_count, manifest_bytes)
}

/// Writes must not each sync the previous WAL file and record that sync in the manifest. RocksDB
/// starts a new WAL file with each write buffer, and the `log` column family flushes two buffers at
/// a time, so the previous file stays for a long time.
#[test]
fn full_wal_file_is_synced_once_and_not_with_every_write() {
    let dir = tempfile::tempdir().unwrap();
    let options = RocksOptions {
        write_buffer_bytes: WRITE_BUFFER_BYTES,
        ..RocksOptions::default()
    };
    let engine = RocksEngine::open(dir.path(), &options).unwrap();
    let (wal_count_before, _) = wal_count_and_manifest_bytes(dir.path());
    let mut index = 0;
    while wal_count_and_manifest_bytes(dir.path()).0 == wal_count_before {
        assert!(index < 100, "a write buffer is never full");
        write(&engine, index, 64 << 10);
        index += 1;
    }
    write(&engine, index, 10);
    let (_, manifest_bytes) = wal_count_and_manifest_bytes(dir.path());
    (index..index + 10).for_each(|index| write(&engine, index, 10));
    assert_eq!(
        wal_count_and_manifest_bytes(dir.path()),
        (wal_count_before + 1, manifest_bytes)
    );
}
