//! Converts RocksDB and operating system errors to `StorageError`. No other module inspects the
//! text of RocksDB's error messages.

use std::path::Path;

use rocksdb::ErrorKind;

use crate::StorageError;

pub(super) fn from_rocksdb(error: &rocksdb::Error) -> StorageError {
    let detail = error.as_ref().to_owned();
    match error.kind() {
        ErrorKind::Corruption | ErrorKind::NotFound => StorageError::Corruption { detail },
        ErrorKind::IOError if is_unreadable_sector(&detail) => StorageError::Corruption { detail },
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

/// Returns whether the text of an I/O error describes a read that failed with `EIO`. Failing disks
/// report lost data this way, and so do file systems whose own checksums do not match.
fn is_unreadable_sector(text: &str) -> bool {
    let is_read = text.contains("While pread") || text.contains("While reading file");
    is_read && text.contains("Input/output error")
}

pub(super) fn is_out_of_space(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::IOError && error.as_ref().contains("No space left on device")
}

/// Like [`from_rocksdb`], for an error while opening `path`. Reports a directory that is already
/// locked as `StorageError::Locked`, and a missing file as corruption.
pub(super) fn from_open_error(path: &Path, error: &rocksdb::Error) -> StorageError {
    let text = error.as_ref();
    let is_lock_error =
        text.contains("While lock file") || text.contains("lock hold by current process");
    if error.kind() == ErrorKind::IOError && is_lock_error {
        return StorageError::Locked {
            path: path.to_path_buf(),
        };
    }
    if error.kind() == ErrorKind::IOError && text.contains("No such file or directory") {
        let detail = text.to_owned();
        return StorageError::Corruption { detail };
    }
    from_rocksdb(error)
}

pub(super) fn from_io(action: &str, path: &Path, error: &std::io::Error) -> StorageError {
    StorageError::Io {
        detail: format!("cannot {action} {}: {error}", path.display()),
    }
}

/// Converts the error of opening or reading a file that must exist. A missing or truncated file and
/// an unreadable sector are corruption. All other failures are I/O errors.
pub(super) fn from_read(action: &str, path: &Path, error: &std::io::Error) -> StorageError {
    use std::io::ErrorKind::{NotFound, UnexpectedEof};

    let is_bad_sector = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    if !is_bad_sector && !matches!(error.kind(), NotFound | UnexpectedEof) {
        return from_io(action, path, error);
    }
    StorageError::Corruption {
        detail: format!("cannot {action} {}: {error}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn bad_sector_is_corruption_but_descriptor_exhaustion_is_not() {
        let error = |errno: Errno| from_read("read", Path::new("file"), &errno.into());
        assert!(matches!(error(Errno::IO), StorageError::Corruption { .. }));
        assert!(matches!(error(Errno::MFILE), StorageError::Io { .. }));
    }

    #[test]
    fn failed_table_read_is_an_unreadable_sector_but_failed_write_is_not() {
        let is_sector = |text: &str| is_unreadable_sector(&format!("IO error: {text}"));
        assert!(is_sector(
            "While pread offset 8192 len 4096: store/000012.sst: Input/output error"
        ));
        assert!(is_sector(
            "While reading file sequentially: store/MANIFEST-000005: Input/output error"
        ));
        assert!(!is_sector(
            "While fdatasync: store/000014.log: Input/output error"
        ));
        assert!(!is_sector(
            "While pread offset 0 len 53: store/000012.sst: Cannot allocate memory"
        ));
    }
}
