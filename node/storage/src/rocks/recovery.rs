//! Opening a folder: who owns it, what its log says, and whether that is believed.
//!
//! After a crash the log may end in the middle of a write, or lack one in the middle. That is mended first (`log/`): what is left
//! is whole, or opening fails and nothing has been touched. So RocksDB is told that it will find no fault; where it does, that is an
//! error, and never the end of the log.

use std::fs::{File, TryLockError};
use std::path::Path;

use rocksdb::DBRecoveryMode;

use super::space::Room;
use super::{Db, errors, log, options};
use crate::{RocksOptions, StorageError};

/// Held as long as the engine lives. RocksDB has a lock of its own, but takes it after the log was mended.
const LOCK_FILE: &str = "ENGINE_LOCK";
/// RocksDB's pointer to its newest manifest: a folder with data has it.
const CURRENT_FILE: &str = "CURRENT";

/// The opened database and the lock on its folder.
pub(super) fn open(path: &Path, options: &RocksOptions) -> Result<(Db, File), StorageError> {
    crate::create_folder(path).map_err(|error| errors::from_io("create", path, &error))?;
    let lock = lock(path)?;
    let options = &options.fitted(Room::of(path)?.total_bytes);
    if path.join(CURRENT_FILE).exists() {
        log::mend(path, options.accept_torn_log)?;
        check_families(path)?;
    } else {
        check_unused(path)?;
    }
    let db_options = options::database(options, DBRecoveryMode::AbsoluteConsistency);
    let families = options::families(options, &options::known_families());
    let db = Db::open_cf_descriptors(&db_options, path, families)
        .map_err(|error| errors::from_opening(path, &error))?;
    Ok((db, lock))
}

fn lock(path: &Path) -> Result<File, StorageError> {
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

/// All families in the folder are known.
fn check_families(path: &Path) -> Result<(), StorageError> {
    let stored = Db::list_cf(&rocksdb::Options::default(), path)
        .map_err(|error| errors::from_opening(path, &error))?;
    let known = options::known_families();
    match stored.iter().find(|name| !known.contains(&name.as_str())) {
        Some(stranger) => Err(StorageError::Format {
            detail: format!("unknown column family {stranger:?}"),
        }),
        None => Ok(()),
    }
}

/// A folder without `CURRENT` would be filled anew: it must not hold anything.
fn check_unused(path: &Path) -> Result<(), StorageError> {
    let has_data = |name: &Path, len| {
        len > 0 && (is_log(name) || name.extension().is_some_and(|ext| ext == "sst"))
    };
    if has_files(path, has_data)? {
        return Err(StorageError::Corruption {
            detail: format!("{}: the RocksDB file CURRENT is missing", path.display()),
        });
    }
    Ok(())
}

fn is_log(name: &Path) -> bool {
    name.extension().is_some_and(|ext| ext == "log")
}

fn has_files(path: &Path, wanted: impl Fn(&Path, u64) -> bool) -> Result<bool, StorageError> {
    let fail = |error: &std::io::Error| errors::from_io("list", path, error);
    for entry in std::fs::read_dir(path).map_err(|error| fail(&error))? {
        let entry = entry.map_err(|error| fail(&error))?;
        let len = entry.metadata().map_err(|error| fail(&error))?.len();
        if wanted(&entry.path(), len) {
            return Ok(true);
        }
    }
    Ok(false)
}
