//! `kv-node --salvage`, which replaces a store that cannot be opened with one that has its intact data.
//!
//! ```text
//! DIR/store.salvaging/    the new store while it is built; deleted by the next attempt
//! DIR/store.salvaged/     the new store once it is complete; any start moves it into place
//! DIR/store.original.N/   the damaged store, unchanged, and the report SALVAGE.txt
//! ```
//!
//! Invariant: after a crash at any point, the node starts on the damaged store or on the complete new one.

mod report;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use meridian_core::ids::NodeId;
use meridian_storage::{RocksOptions, StorageError, salvage_into, write_atomically};
use thiserror::Error;

use crate::datadir::RECORD_LAYOUT;

const REPORT_FILE: &str = "SALVAGE.txt";

/// An error that has ended a salvage. The damaged store is unchanged.
#[derive(Debug, Error)]
pub enum SalvageError {
    /// The store has damage that a salvage cannot remove, or its copy cannot be written.
    #[error(transparent)]
    Store(#[from] StorageError),
    /// The salvaged records cannot be read.
    #[error(transparent)]
    Records(#[from] meridian_core::Error),
    /// The stores cannot be exchanged.
    #[error(transparent)]
    Files(#[from] io::Error),
}

/// Returns whether a salvage can save a store that fails to open with `error`.
pub const fn is_salvageable(error: &StorageError) -> bool {
    matches!(
        error,
        StorageError::Torn { .. }
            | StorageError::DamagedJournal { .. }
            | StorageError::MissingValueFiles { .. }
    )
}

/// Salvages the store of the data directory at `path`, which has failed to open with `cause`, and logs the loss.
pub fn run(
    path: &Path,
    node: NodeId,
    options: &RocksOptions,
    cause: &StorageError,
) -> Result<(), SalvageError> {
    let building = path.join("store.salvaging");
    if building.exists() {
        fs::remove_dir_all(&building)?;
    }

    let (engine, loss) = salvage_into(&path.join("store"), &building, options, RECORD_LAYOUT)?;
    let shards =
        meridian_core::salvage::prepare(&engine, node, &loss.log, !loss.value_files.is_empty())?;
    let report = report::SalvageReport::new(&engine, cause, &loss, &shards)?;
    drop(engine);

    write_atomically(
        &path.join("store").join(REPORT_FILE),
        report.to_text().as_bytes(),
    )?;
    rename_durably(&building, &path.join("store.salvaged"))?;
    for line in report.summary() {
        tracing::warn!("salvage: {line}");
    }
    Ok(finish(path)?)
}

/// Moves a complete new store into place, if there is one. Every start calls this before it opens the store.
pub fn finish(path: &Path) -> io::Result<()> {
    let (store, salvaged) = (path.join("store"), path.join("store.salvaged"));
    if !salvaged.exists() {
        return Ok(());
    }

    if store.exists() {
        let original = unused_original(path);
        rename_durably(&store, &original)?;
        tracing::warn!(
            "salvage: the damaged store and the report {REPORT_FILE} are in {}; delete that directory when you no longer need it",
            original.display()
        );
    }
    rename_durably(&salvaged, &store)
}

/// Returns the name of a damaged store that a salvage has left in the data directory at `path`, if there is one.
pub(crate) fn find_original(path: &Path) -> io::Result<Option<String>> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with("store.original.") || name == "store.salvaging" {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

fn unused_original(path: &Path) -> PathBuf {
    let mut number = 1;
    while path.join(format!("store.original.{number}")).exists() {
        number += 1;
    }
    path.join(format!("store.original.{number}"))
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent()
        .map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_store(path: &Path, name: &str) {
        fs::create_dir(path.join(name)).unwrap();
        fs::write(path.join(name).join("was"), name).unwrap();
    }

    fn origin_of(path: &Path, name: &str) -> String {
        fs::read_to_string(path.join(name).join("was")).unwrap()
    }

    #[test]
    fn interrupted_exchange_is_completed_and_keeps_every_original() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["store", "store.salvaged", "store.original.1"] {
            make_store(dir.path(), name);
        }

        finish(dir.path()).unwrap();
        let origins = ["store", "store.original.1", "store.original.2"]
            .map(|name| origin_of(dir.path(), name));
        assert_eq!(origins, ["store.salvaged", "store.original.1", "store"]);
    }

    #[test]
    fn incomplete_store_is_never_moved_into_place() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["store", "store.salvaging"] {
            make_store(dir.path(), name);
        }

        finish(dir.path()).unwrap();
        assert_eq!(origin_of(dir.path(), "store"), "store");
    }
}
