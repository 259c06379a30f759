//! The log as it lies on the disk, before RocksDB reads it.
//!
//! What a crash has torn is cut off here, so that RocksDB finds nothing but whole batches without gaps; what only damage explains
//! is an error, and nothing has been touched. RocksDB's own ways to read a log do neither: one takes damage for the end of the log,
//! another a torn end for damage, and none looks for missing writes.
//!
//! Read `reading` for how the two are told apart, `batch` for the marks that help, `records` for the bytes.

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

/// A place in the log: number of the file, bytes before it.
type Place = (u64, u64);

/// Cuts off what a crash has torn; with `accepts_loss` also what may have been damaged instead.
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

/// Log files that count, by number.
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

/// Cuts the log off at a place. The newest file first: until the last one is cut, the next start finds the same fault.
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
