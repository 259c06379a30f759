//! The table of a load in RocksDB: an SST file that is written beside the database, and then ingested.
//!
//! RocksDB puts the file into the lowest level in which no other file spans its keys. A file that overlaps
//! no data gets no sequence number, and so is never rewritten for that alone. The price is that open
//! snapshots see its records.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use az::SaturatingAs;
use rocksdb::{ErrorKind, IngestExternalFileOptions, Options, SstFileWriter};

use super::column_family::ColumnFamilyId;
use super::{SharedDb, errors, options};
use crate::{NewTable, StorageError};

/// The directory of the files that are not ingested yet.
const LOADS_DIR: &str = "loads";

/// The bytes of records for which a table claims disk space at a time.
const CLAIM_BYTES: usize = 1 << 20;

static STATE_OPTIONS: LazyLock<Options> =
    LazyLock::new(|| options::loaded_table_options(ColumnFamilyId::State));
static LOG_OPTIONS: LazyLock<Options> =
    LazyLock::new(|| options::loaded_table_options(ColumnFamilyId::Log));

/// Deletes the files of the loads that a crash has interrupted.
pub(super) fn remove_unfinished(path: &Path) -> Result<(), StorageError> {
    let dir = path.join(LOADS_DIR);
    match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(errors::from_io("remove", &dir, &error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) struct SstTable {
    writer: SstFileWriter<'static>,
    path: PathBuf,
    family: ColumnFamilyId,
    /// The bytes that may be written without claiming more disk space.
    claimed_bytes: usize,
    db: Arc<SharedDb>,
}

impl SstTable {
    pub(super) fn create(db: &Arc<SharedDb>, key: &[u8]) -> Result<Self, StorageError> {
        db.check_poison()?;
        db.space.claim_bytes(CLAIM_BYTES.saturating_as())?;
        let dir = db.path.join(LOADS_DIR);
        std::fs::create_dir_all(&dir).map_err(|error| errors::from_io("create", &dir, &error))?;

        let family = ColumnFamilyId::for_key(key);
        let number = db.loaded_tables.fetch_add(1, Ordering::Relaxed);
        let table = Self {
            writer: SstFileWriter::create(match family {
                ColumnFamilyId::State => &STATE_OPTIONS,
                ColumnFamilyId::Log => &LOG_OPTIONS,
            }),
            path: dir.join(format!("{number:06}.sst")),
            family,
            claimed_bytes: CLAIM_BYTES,
            db: Arc::clone(db),
        };
        table.check(table.writer.open(&table.path))?;
        Ok(table)
    }

    /// Converts the result of a write to the file, which has no effect on the database.
    fn check(&self, result: Result<(), rocksdb::Error>) -> Result<(), StorageError> {
        result.map_err(|error| {
            if errors::is_out_of_space(&error) {
                self.db.space.disk_full_error()
            } else {
                errors::from_rocksdb(&error)
            }
        })
    }
}

impl NewTable for SstTable {
    fn put(&mut self, key: &[u8], record: &[u8]) -> Result<bool, StorageError> {
        let bytes = key.len() + record.len();
        if bytes > self.claimed_bytes {
            self.claimed_bytes = bytes.max(CLAIM_BYTES);
            let claimed = self.claimed_bytes.saturating_as();
            self.db.space.claim_bytes(claimed)?;
        }
        self.claimed_bytes -= bytes;

        let result = self.writer.put(key, record);
        self.check(result).map(|()| true)
    }

    fn finish(&mut self) -> Result<(), StorageError> {
        let result = self.writer.finish();
        self.check(result)
    }

    fn ingest(&mut self, may_stall: bool) -> Result<bool, StorageError> {
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        options.set_snapshot_consistency(false);
        options.set_allow_blocking_flush(may_stall);

        let (db, files) = (&self.db, vec![&self.path]);
        db.check_poison()?;
        let family = db.family_handle(self.family)?;
        match db.db.ingest_external_file_cf_opts(family, &options, files) {
            // A write buffer has changes in the table's range.
            Err(error) if !may_stall && error.kind() == ErrorKind::InvalidArgument => Ok(false),
            result => {
                db.poison_on_error(result)?;
                db.copy_manifest().map(|()| true)
            }
        }
    }

    fn make_room(&mut self) -> Result<(), StorageError> {
        self.db.flush()
    }
}

impl Drop for SstTable {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            let file = self.path.display();
            tracing::warn!(%error, %file, "cannot remove an unused table before the node restarts");
        }
    }
}
