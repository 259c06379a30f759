//! Opens a RocksDB directory: locks it, repairs its manifest and its WAL, and checks its format.
//!
//! After a crash, the WAL may end in the middle of a write, or a write in the middle may be
//! missing. The `wal` module repairs this first: either the remaining WAL is intact, or opening
//! fails and nothing has been modified. RocksDB is then opened in its strictest recovery mode, so
//! that any fault that it finds is an error and is never mistaken for the end of the WAL.

use std::fs::{File, TryLockError};
use std::path::Path;

use rocksdb::{Cache, DBRecoveryMode};

use super::free_space::FreeSpace;
use super::{Db, errors, manifest_copy, options, wal};
use crate::{RocksOptions, StorageError};

/// The file that stays locked for the lifetime of the engine. RocksDB has its own lock, but takes
/// it only after the WAL has been repaired.
const LOCK_FILE: &str = "ENGINE_LOCK";
/// The file in which RocksDB names its latest manifest. Every directory with data has this file.
pub(super) const CURRENT_FILE: &str = "CURRENT";

/// Opens the database, and returns it with its options and the locked file that guards its directory.
pub(super) fn open(
    path: &Path,
    options: &RocksOptions,
    cache: &Cache,
) -> Result<(Db, rocksdb::Options, File), StorageError> {
    crate::create_dir_durably(path).map_err(|error| errors::from_io("create", path, &error))?;
    let lock = lock_dir(path)?;
    let options = &options.scaled_to_disk(FreeSpace::measure(path)?.total_bytes);
    manifest_copy::repair_manifest(path)?;
    if path.join(CURRENT_FILE).exists() {
        wal::repair(path, options.accept_torn_log)?;
        check_families(path)?;
    } else {
        check_no_data(path)?;
    }
    let db_options = options::db_options(options, DBRecoveryMode::AbsoluteConsistency);
    let families = options::family_descriptors(options, &options::known_families(), cache);
    let db = Db::open_cf_descriptors(&db_options, path, families)
        .map_err(|error| errors::from_open_error(path, &error))?;
    Ok((db, db_options, lock))
}

fn lock_dir(path: &Path) -> Result<File, StorageError> {
    let name = path.join(LOCK_FILE);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&name);
    let file = file.map_err(|error| errors::from_io("open", &name, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked {
            path: path.to_path_buf(),
        }),
        Err(TryLockError::Error(error)) => Err(errors::from_io("lock", &name, &error)),
    }
}

/// Fails if the directory contains an unknown column family.
fn check_families(path: &Path) -> Result<(), StorageError> {
    let stored = Db::list_cf(&rocksdb::Options::default(), path)
        .map_err(|error| errors::from_open_error(path, &error))?;
    let known = options::known_families();
    match stored.iter().find(|name| !known.contains(&name.as_str())) {
        Some(unknown) => Err(StorageError::Format {
            detail: format!("unknown column family {unknown:?}"),
        }),
        None => Ok(()),
    }
}

/// Fails if a directory that lacks RocksDB's `CURRENT` file contains WAL or SST data. RocksDB would
/// treat it as empty, and create a new database in it.
fn check_no_data(path: &Path) -> Result<(), StorageError> {
    let has_data = |name: &Path, len| {
        len > 0 && (is_wal_file(name) || name.extension().is_some_and(|ext| ext == "sst"))
    };
    if has_files(path, has_data)? {
        return Err(StorageError::Corruption {
            detail: format!("{}: the RocksDB file CURRENT is missing", path.display()),
        });
    }
    Ok(())
}

fn is_wal_file(name: &Path) -> bool {
    name.extension().is_some_and(|ext| ext == "log")
}

fn has_files(path: &Path, predicate: impl Fn(&Path, u64) -> bool) -> Result<bool, StorageError> {
    let fail = |error: &std::io::Error| errors::from_io("list", path, error);
    for entry in std::fs::read_dir(path).map_err(|error| fail(&error))? {
        let entry = entry.map_err(|error| fail(&error))?;
        let len = entry.metadata().map_err(|error| fail(&error))?.len();
        if predicate(&entry.path(), len) {
            return Ok(true);
        }
    }
    Ok(false)
}
