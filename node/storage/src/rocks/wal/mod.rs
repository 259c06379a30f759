//! Verifies and repairs RocksDB's write-ahead log (WAL) before RocksDB opens it.
//!
//! A tail that a crash has torn is truncated here, so that RocksDB finds only complete batches
//! without gaps. A fault that only corruption can explain is an error, and no file is modified.
//! RocksDB's own recovery modes do not make this distinction: one treats corruption as the end of
//! the WAL, another treats a torn tail as corruption, and none detects missing writes.
//!
//! `verify` distinguishes crashes from corruption. It relies on the sync marks that `batch`
//! defines: each batch records how far the WAL had been synced when it was written. `records`
//! parses the file format.

mod batch;
mod manifest;
mod records;
mod verify;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use az::SaturatingAs;

use super::errors;
use crate::StorageError;
use manifest::ManifestWalState;
use verify::{WalFaultCause, WalScan};

pub(super) use batch::{SYNC_MARK_OVERHEAD_BYTES, sync_mark};
pub(super) use records::{BLOCK_BYTES, has_record_after, valid_end};

/// A position in the WAL: the file number and the byte offset in that file.
type WalPosition = (u64, u64);

/// Truncates a WAL tail that a crash has torn. With `accept_loss`, also truncates a tail that may
/// instead be corrupt.
pub(super) fn repair(dir: &Path, accept_loss: bool) -> Result<(), StorageError> {
    let manifest = ManifestWalState::read(dir)?;
    let wal_files = list_wal_files(dir, manifest.first_wal)?;
    let mut scan = WalScan::new(manifest.synced);
    for (number, path) in &wal_files {
        scan.scan_file(*number, &read_file(path)?);
    }
    let Some((position, reason)) = scan.finish() else {
        return manifest.truncate_torn_edit();
    };
    let fault_location = || (dir.join(format!("{:06}.log", position.0)), position.1);
    match reason {
        WalFaultCause::Corruption => {
            let (log, at) = fault_location();
            Err(StorageError::Corruption {
                detail: format!(
                    "WAL file {}: fsynced writes are damaged or missing, starting at byte {at}",
                    log.display()
                ),
            })
        }
        WalFaultCause::Ambiguous if !accept_loss => {
            let (log, at) = fault_location();
            Err(StorageError::Torn { log, at })
        }
        WalFaultCause::Ambiguous | WalFaultCause::Crash => {
            manifest.check_intact()?;
            manifest.truncate_torn_edit()?;
            truncate_wal(&wal_files, position)
        }
    }
}

/// Returns the number and path of each live WAL file, starting at number `first`, in ascending
/// order.
fn list_wal_files(dir: &Path, first: u64) -> Result<Vec<(u64, PathBuf)>, StorageError> {
    let fail = |error: std::io::Error| errors::from_io("list", dir, &error);
    let mut wal_files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(fail)? {
        let path = entry.map_err(fail)?.path();
        let number = path
            .file_stem()
            .and_then(|stem| stem.to_str()?.parse().ok());
        let is_wal = path.extension().is_some_and(|extension| extension == "log");
        wal_files.extend(
            number
                .filter(|number| is_wal && *number >= first)
                .map(|number| (number, path)),
        );
    }
    wal_files.sort_unstable();
    Ok(wal_files)
}

/// Truncates the WAL at a position. The newest file is truncated first, so that after an
/// interruption the next startup finds the WAL invalid at the same position.
fn truncate_wal(
    wal_files: &[(u64, PathBuf)],
    (number, length): WalPosition,
) -> Result<(), StorageError> {
    for (file_number, path) in wal_files
        .iter()
        .rev()
        .take_while(|(file_number, _)| *file_number >= number)
    {
        truncate_file(path, if *file_number == number { length } else { 0 })?;
    }
    Ok(())
}

fn truncate_file(path: &Path, length: u64) -> Result<(), StorageError> {
    let truncate = || -> std::io::Result<()> {
        let file = File::options().write(true).open(path)?;
        let before = file.metadata()?.len();
        if before > length {
            tracing::warn!(file = %path.display(), length, before, "truncating the WAL: its last write was interrupted by a crash");
            file.set_len(length)?;
            file.sync_all()?;
        }
        Ok(())
    };
    truncate().map_err(|error| errors::from_io("truncate", path, &error))
}

fn read_file(path: &Path) -> Result<Vec<u8>, StorageError> {
    std::fs::read(path).map_err(|error| {
        if error.kind() == ErrorKind::NotFound {
            let detail = format!("{} is missing", path.display());
            return StorageError::Corruption { detail };
        }
        errors::from_read("read", path, &error)
    })
}

fn as_u64(bytes: usize) -> u64 {
    bytes.saturating_as::<u64>()
}
