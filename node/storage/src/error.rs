//! The error type of the storage engines.

use std::path::PathBuf;

/// An error returned by a storage engine. The variant determines whether the operation may have had
/// an effect; see [`StorageError::has_no_effect`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// A system call failed. If the operation was a write, it may or may not be on disk, and all
    /// later operations fail with `Poisoned`.
    #[error("I/O error in the storage engine: {detail}")]
    Io {
        /// The attempted operation and the operating system's error message.
        detail: String,
    },
    /// Stored bytes do not match their checksum, or a required file is missing. The requested data
    /// is lost on this node, but other keys may be intact.
    #[error("corruption in the storage engine: {detail}")]
    Corruption {
        /// The location of the corruption, as far as it is known.
        detail: String,
    },
    /// The store cannot be opened, because frames of its journal are damaged or missing. A salvage can
    /// save the rest.
    #[error("corruption in the storage engine: {detail}")]
    DamagedJournal {
        /// The location of the damage.
        detail: String,
    },
    /// Some of the files that hold large values are missing from the store's directory, although
    /// records refer to them. No record was changed.
    #[error("records refer to missing value files: {}", format_file_names(files))]
    MissingValueFiles {
        /// The numbers of the missing files.
        files: Vec<u32>,
    },
    /// The WAL ends in bytes that are not a valid record, and recovery cannot determine whether
    /// those bytes held synced writes. No file was modified.
    #[error(
        "write-ahead log file {} has no valid records from byte {at} onward: either a power failure interrupted a write, or the disk lost \
         acknowledged writes",
        log.display()
    )]
    Torn {
        /// The path of the WAL file.
        log: PathBuf,
        /// The offset at which the last valid write ends.
        at: u64,
    },
    /// The write would have used disk space that the engine keeps in reserve for its background
    /// work. Nothing was written.
    #[error(
        "the disk is full: {free_bytes} bytes are free, and {reserve_bytes} bytes must stay in reserve"
    )]
    DiskFull {
        /// The free space on the file system that is available to this process.
        free_bytes: u64,
        /// The space that must stay free for the engine's background work.
        reserve_bytes: u64,
    },
    /// An earlier write failed with an unknown outcome. The state on disk can only be determined by
    /// reopening the engine.
    #[error("the storage engine has stopped because an earlier write failed; restart the node")]
    Poisoned,
    /// Another process, or another engine in this process, has the directory open.
    #[error("storage directory {} is already in use", path.display())]
    Locked {
        /// The engine's directory.
        path: PathBuf,
    },
    /// The directory has contents that this engine cannot read: it uses a newer format, or it is
    /// not a storage directory.
    #[error("unsupported storage format: {detail}")]
    Format {
        /// A description of the unsupported contents.
        detail: String,
    },
}

/// Formats the names of the first few `files` for an error message.
fn format_file_names(files: &[u32]) -> String {
    const LISTED_MAX: usize = 8;
    let listed = files.iter().take(LISTED_MAX);
    let names: Vec<String> = listed.map(|file| format!("{file:06}.values")).collect();
    match files.len().saturating_sub(LISTED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

impl StorageError {
    /// Returns `true` if the failed operation is guaranteed to have changed nothing on disk.
    pub fn has_no_effect(&self) -> bool {
        match self {
            Self::Torn { .. }
            | Self::DamagedJournal { .. }
            | Self::MissingValueFiles { .. }
            | Self::DiskFull { .. }
            | Self::Poisoned
            | Self::Locked { .. }
            | Self::Format { .. } => true,
            Self::Io { .. } | Self::Corruption { .. } => false,
        }
    }

    /// Returns `true` if the same operation may succeed later on this engine.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { .. }
            | Self::Corruption { .. }
            | Self::DamagedJournal { .. }
            | Self::MissingValueFiles { .. }
            | Self::Torn { .. }
            | Self::Poisoned
            | Self::Locked { .. }
            | Self::Format { .. } => false,
        }
    }
}
