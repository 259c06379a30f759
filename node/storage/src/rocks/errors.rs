//! Converts RocksDB and operating system errors to `StorageError`. No other module inspects the
//! text of RocksDB's error messages.

use std::path::Path;

use rocksdb::ErrorKind;

use crate::StorageError;

pub(super) fn from_rocksdb(error: &rocksdb::Error) -> StorageError {
    let detail = error.as_ref().to_owned();
    match error.kind() {
        ErrorKind::Corruption | ErrorKind::NotFound => StorageError::Corruption { detail },
        ErrorKind::NotSupported | ErrorKind::InvalidArgument | ErrorKind::ColumnFamilyDropped => {
            StorageError::Format { detail }
        }
        ErrorKind::IOError
        | ErrorKind::MergeInProgress
        | ErrorKind::Incomplete
        | ErrorKind::ShutdownInProgress
        | ErrorKind::TimedOut
        | ErrorKind::Aborted
        | ErrorKind::Busy
        | ErrorKind::Expired
        | ErrorKind::TryAgain
        | ErrorKind::CompactionTooLarge
        | ErrorKind::Unknown => StorageError::Io { detail },
    }
}

/// Like [`from_rocksdb`], for an error while opening `path`. Reports a directory that is already
/// locked as `StorageError::Locked`.
pub(super) fn from_open_error(path: &Path, error: &rocksdb::Error) -> StorageError {
    let text = error.as_ref();
    let is_lock_error =
        text.contains("While lock file") || text.contains("lock hold by current process");
    if error.kind() == ErrorKind::IOError && is_lock_error {
        return StorageError::Locked {
            path: path.to_path_buf(),
        };
    }
    from_rocksdb(error)
}

pub(super) fn from_io(action: &str, path: &Path, error: &std::io::Error) -> StorageError {
    StorageError::Io {
        detail: format!("cannot {action} {}: {error}", path.display()),
    }
}
