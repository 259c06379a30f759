//! Opens a running database a second time, read-only, to learn whether it would open after a restart.
//!
//! The running instance has its manifest in memory and its tables open. It notices neither a deleted table nor a
//! damaged footer, filter or index.

use rocksdb::{Cache, DBRecoveryMode};

use super::{Db, RocksOptions, SharedDb, errors, options};
use crate::StorageError;

/// The second instance reads one block of each table, so it needs few resources.
const CACHE_BYTES: usize = 1 << 20;
const TABLES_OPEN_MAX: usize = 32;

/// The database must be below a journal, so that its WAL is empty.
pub(super) fn check(running: &SharedDb) -> Result<(), StorageError> {
    // A compaction would otherwise delete tables that the second instance is about to open.
    let convert = |error| errors::from_open_error(&running.path, &error);
    running.db.disable_file_deletions().map_err(convert)?;
    let opened = open_all_tables(running);
    running.db.enable_file_deletions().map_err(convert)?;
    opened.map_err(convert)
}

fn open_all_tables(running: &SharedDb) -> Result<(), rocksdb::Error> {
    let settings = RocksOptions {
        tables_open_max: TABLES_OPEN_MAX,
        ..RocksOptions::default()
    };
    let cache = Cache::new_lru_cache(CACHE_BYTES);
    let families = options::family_descriptors(&settings, &options::known_families(), &cache);
    let db_options = options::db_options(&settings, DBRecoveryMode::AbsoluteConsistency);
    let db = Db::open_cf_descriptors_read_only(&db_options, &running.path, families, false)?;

    for table in db.live_files()? {
        let family = db.cf_handle(&table.column_family_name);
        if let Some((family, first_key)) = family.zip(table.start_key) {
            let mut records = db.raw_iterator_cf(family);
            records.seek(first_key);
            records.status()?;
        }
    }
    Ok(())
}
