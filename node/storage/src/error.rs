//! Why the disk did not do what was asked.

use std::path::PathBuf;

/// An error of an engine. Whether an operation may have had an effect follows from the variant: see
/// [`StorageError::has_no_effect`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The operating system failed a call. A write may or may not be on disk; the engine is poisoned from here on.
    #[error("I/O error in the storage engine: {detail}")]
    Io {
        /// What was tried, and the system's words.
        detail: String,
    },
    /// Stored bytes do not match their checksum, or a file that must be there is not. What was asked for is lost here;
    /// other keys may be fine.
    #[error("corruption in the storage engine: {detail}")]
    Corruption {
        /// Where, as far as it is known.
        detail: String,
    },
    /// Records refer to value files that are not in the store's directory. No record was changed.
    #[error("records refer to missing value files: {}", file_names(files))]
    MissingValueFiles {
        /// The numbers of the files.
        files: Vec<u32>,
    },
    /// The log ends in bytes that are no write, and does not say whether writes that were synced stood there. Nothing was touched.
    #[error(
        "WAL file {} has no valid records from byte {at} onward: either a power failure interrupted a write, or the disk lost \
         acknowledged writes",
        log.display()
    )]
    Torn {
        /// The log file.
        log: PathBuf,
        /// Where its last good write ends.
        at: u64,
    },
    /// The write would have left less than the reserve free. Nothing was written.
    #[error(
        "the disk is full: {free_bytes} bytes are free, and {reserve_bytes} bytes must stay in reserve"
    )]
    DiskFull {
        /// Free for us on the file system.
        free_bytes: u64,
        /// What must stay free for the engine's own work.
        reserve_bytes: u64,
    },
    /// An earlier write has failed with unknown outcome. Only opening the engine again tells what is on disk.
    #[error("the storage engine has stopped because an earlier write failed; restart the node")]
    Poisoned,
    /// Another process, or another engine of this one, has the folder open.
    #[error("storage directory {} is already in use", path.display())]
    Locked {
        /// The engine's folder.
        path: PathBuf,
    },
    /// The folder holds something that this engine does not understand: a newer format, or not an engine's folder.
    #[error("unsupported storage format: {detail}")]
    Format {
        /// What was found.
        detail: String,
    },
}

/// The first few names of some value files.
fn file_names(files: &[u32]) -> String {
    const NAMED_MAX: usize = 8;
    let named = files.iter().take(NAMED_MAX);
    let names: Vec<String> = named.map(|file| format!("{file:06}.values")).collect();
    match files.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

impl StorageError {
    /// True when the operation surely changed nothing on disk.
    pub fn has_no_effect(&self) -> bool {
        match self {
            Self::Torn { .. }
            | Self::MissingValueFiles { .. }
            | Self::DiskFull { .. }
            | Self::Poisoned
            | Self::Locked { .. }
            | Self::Format { .. } => true,
            Self::Io { .. } | Self::Corruption { .. } => false,
        }
    }

    /// True when the same operation may succeed later on this engine.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { .. }
            | Self::Corruption { .. }
            | Self::MissingValueFiles { .. }
            | Self::Torn { .. }
            | Self::Poisoned
            | Self::Locked { .. }
            | Self::Format { .. } => false,
        }
    }
}
