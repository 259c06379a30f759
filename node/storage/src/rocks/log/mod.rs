//! Verifies and repairs RocksDB's write-ahead log (WAL) before RocksDB opens it.
//!
//! A tail that a crash has torn is truncated here, so that RocksDB finds only complete batches
//! without gaps. A fault that only corruption can explain is an error, and no file is modified.
//! RocksDB's own recovery modes do not make this distinction: one treats corruption as the end of
//! the WAL, another treats a torn tail as corruption, and none detects missing writes.
//!
//! `verify` distinguishes crashes from corruption, `batch` defines the sync marks that it relies
//! on, and `records` parses the file format.

mod batch;
mod manifest;
mod reading;
mod records;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::errors;
use crate::StorageError;
use manifest::Manifest;
use reading::{Reading, Reason};

pub(super) use batch::{MARKED_BYTES, mark};

/// A position in the WAL: the file number and the byte offset in that file.
type Place = (u64, u64);

/// Truncates a WAL tail that a crash has torn. With `accept_loss`, also truncates a tail that may
/// instead be corrupt.
pub(super) fn mend(folder: &Path, accepts_loss: bool) -> Result<(), StorageError> {
    let manifest = Manifest::read(folder)?;
    let logs = logs(folder, manifest.first_log)?;
    let mut reading = Reading::new(manifest.synced);
    for (number, path) in &logs {
        reading.read(*number, &read(path)?);
    }
    let Some((place, reason)) = reading.end() else {
        return Ok(());
    };
    let torn = || (folder.join(format!("{:06}.log", place.0)), place.1);
    match reason {
        Reason::Damage => {
            let (log, at) = torn();
            Err(StorageError::Corruption {
                detail: format!(
                    "WAL file {}: fsynced writes are damaged or missing, starting at byte {at}",
                    log.display()
                ),
            })
        }
        Reason::Unsure if !accepts_loss => {
            let (log, at) = torn();
            Err(StorageError::Torn { log, at })
        }
        Reason::Unsure | Reason::Crash => cut(&logs, place),
    }
}

/// Returns the number and path of each live WAL file, starting at number `first`, in ascending
/// order.
fn logs(folder: &Path, first: u64) -> Result<Vec<(u64, PathBuf)>, StorageError> {
    let fail = |error: std::io::Error| errors::from_io("list", folder, &error);
    let mut logs = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(fail)? {
        let path = entry.map_err(fail)?.path();
        let number = path
            .file_stem()
            .and_then(|stem| stem.to_str()?.parse().ok());
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        logs.extend(
            number
                .filter(|number| is_log && *number >= first)
                .map(|number| (number, path)),
        );
    }
    logs.sort_unstable();
    Ok(logs)
}

/// Truncates the WAL at a position. The newest file is truncated first, so that after an
/// interruption the next startup finds the same fault.
fn cut(logs: &[(u64, PathBuf)], (number, length): Place) -> Result<(), StorageError> {
    for (log, path) in logs.iter().rev().take_while(|(log, _)| *log >= number) {
        shorten(path, if *log == number { length } else { 0 })?;
    }
    Ok(())
}

fn shorten(path: &Path, length: u64) -> Result<(), StorageError> {
    let shorten = || -> std::io::Result<()> {
        let file = File::options().write(true).open(path)?;
        let before = file.metadata()?.len();
        if before > length {
            tracing::warn!(file = %path.display(), length, before, "truncating the WAL: its last write was interrupted by a crash");
            file.set_len(length)?;
            file.sync_all()?;
        }
        Ok(())
    };
    shorten().map_err(|error| errors::from_io("truncate", path, &error))
}

fn read(path: &Path) -> Result<Vec<u8>, StorageError> {
    std::fs::read(path).map_err(|error| {
        if error.kind() == ErrorKind::NotFound {
            let detail = format!("{} is missing", path.display());
            return StorageError::Corruption { detail };
        }
        errors::from_io("read", path, &error)
    })
}

fn as_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
