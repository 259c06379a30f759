//! Opens and locks the data directory, and checks its format version and the node that it belongs
//! to.
//!
//! ```text
//! DIR/LOCK      locked while the process runs
//! DIR/FORMAT    the format version of the directory's contents, as one number
//! DIR/node.toml the cluster, the node's id and name, and a random id of the store
//! DIR/TIME      the cluster time when the node last ran
//! DIR/store/    the files of the storage engine
//! ```
//!
//! `FORMAT` is written last. If it is missing, the initialization was interrupted and is repeated.
//! The core keeps its own record of the node's identity in the store. The check in this module runs
//! before the store is opened.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use meridian_core::ids::NodeId;
use meridian_core::log::{streams, value_locator};
use meridian_storage::{
    DiskEngine, RecordLayout, RocksOptions, StorageError, create_dir_durably, write_atomically,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The format of a new directory, which earlier releases can read.
const INITIAL_FORMAT: u32 = 1;

/// The format of a directory whose store may have a journal. It is the newest that this release can read.
const FORMAT: u32 = 2;

/// What the storage engine must know about the core's records.
pub(crate) const RECORD_LAYOUT: RecordLayout = RecordLayout {
    locate: value_locator::locate,
    is_stream_key: streams::is_stream_key,
};

/// The interval between attempts to lock a directory that another process still holds.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An error from opening a data directory.
#[derive(Debug, Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb for the message.
        action: &'static str,
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process holds the lock on the directory.
    #[error("data directory {} is in use by another process", path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory was written by a newer release.
    #[error("data directory {} has format {found}, but this release supports formats up to {FORMAT}; run a newer release", path.display())]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The format version of the directory.
        found: u32,
    },
    /// A file in the directory has invalid contents.
    #[error("{} is damaged: {detail}", path.display())]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// A description of the problem.
        detail: String,
    },
    /// The directory belongs to another cluster or node.
    #[error("data directory {} belongs to {field} {found}, but the configuration specifies {field} {expected}; use the directory of \
        this node, or an empty one", path.display())]
    WrongOwner {
        /// The data directory.
        path: PathBuf,
        /// The part of the identity that differs: the cluster, the node id or the node name.
        field: &'static str,
        /// The value that is recorded in the directory.
        found: String,
        /// The value from this node's configuration.
        expected: String,
    },
}

/// The contents of `node.toml`, which identify the node that a directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DataDirOwner {
    cluster: String,
    node_id: u64,
    node: String,
    store: String,
}

/// A data directory that belongs to this node and is locked by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    owner: DataDirOwner,
    _lock: File,
}

impl DataDir {
    /// Opens and locks the data directory of a node, and creates it if it does not exist. Waits up
    /// to `timeout` for an exiting process to release the lock.
    pub fn open(
        path: &Path,
        cluster: &str,
        node: NodeId,
        name: &str,
        timeout: Duration,
    ) -> Result<Self, DataDirError> {
        create_dir_durably(path).map_err(|source| io_error("create", path, source))?;
        let lock = lock_dir(path, timeout)?;
        // The root of a mounted volume may belong to another user. The directories in it are private in any case.
        if let Err(error) = make_private(path)
            && error.kind() != io::ErrorKind::PermissionDenied
        {
            return Err(io_error("restrict access to", path, error));
        }

        let mut dir = Self {
            path: path.to_owned(),
            owner: DataDirOwner {
                cluster: cluster.to_owned(),
                node_id: node.0,
                node: name.to_owned(),
                store: random_store_id(path)?,
            },
            _lock: lock,
        };
        match dir.read_format()? {
            Some(found) if found > FORMAT => {
                return Err(DataDirError::NewerFormat {
                    path: dir.path,
                    found,
                });
            }
            Some(_) => dir.owner = dir.check_owner()?,
            None => dir.write_files()?,
        }
        Ok(dir)
    }

    /// Writes `node.toml` and `FORMAT` again if the next start would reject them.
    pub(crate) fn repair(&self) -> Result<(), DataDirError> {
        let has_format = matches!(self.read_format(), Ok(Some(..=FORMAT)));
        if has_format && self.check_owner().is_ok() {
            return Ok(());
        }
        tracing::error!("repairing the files node.toml and FORMAT; the disk may be failing");
        self.write_files()
    }

    /// Returns the directory of the storage engine.
    pub fn store_dir(&self) -> PathBuf {
        self.path.join("store")
    }

    /// Returns the file in which the node keeps cluster time.
    pub fn time_file(&self) -> PathBuf {
        self.path.join("TIME")
    }

    fn read_format(&self) -> Result<Option<u32>, DataDirError> {
        let path = self.path.join("FORMAT");
        match fs::read_to_string(&path) {
            Ok(text) => match text.trim().parse() {
                Ok(format) => Ok(Some(format)),
                Err(_) => Err(DataDirError::Damaged {
                    path,
                    detail: format!("{:?} is not a number", text.trim()),
                }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_error("read", &path, source)),
        }
    }

    /// Returns the recorded owner, if that is this node.
    fn check_owner(&self) -> Result<DataDirOwner, DataDirError> {
        let (path, own) = (self.path.join("node.toml"), &self.owner);
        let text = fs::read_to_string(&path).map_err(|source| io_error("read", &path, source))?;
        let found: DataDirOwner = toml::from_str(&text).map_err(|error| DataDirError::Damaged {
            path,
            detail: error.to_string(),
        })?;

        self.check_field("cluster", found.cluster.clone(), own.cluster.clone())?;
        self.check_field(
            "node id",
            found.node_id.to_string(),
            own.node_id.to_string(),
        )?;
        self.check_field("node", found.node.clone(), own.node.clone())?;
        Ok(found)
    }

    fn check_field(
        &self,
        field: &'static str,
        found: String,
        expected: String,
    ) -> Result<(), DataDirError> {
        if found == expected {
            return Ok(());
        }
        Err(DataDirError::WrongOwner {
            path: self.path.clone(),
            field,
            found,
            expected,
        })
    }

    fn write_files(&self) -> Result<(), DataDirError> {
        let owner = toml::to_string(&self.owner).map_err(|error| DataDirError::Damaged {
            path: self.path.clone(),
            detail: error.to_string(),
        })?;
        let has_journal = self.store_dir().join("journal").exists();
        let format = if has_journal { FORMAT } else { INITIAL_FORMAT };

        for (name, text) in [("node.toml", owner), ("FORMAT", format!("{format}\n"))] {
            let path = self.path.join(name);
            write_atomically(&path, text.as_bytes())
                .map_err(|source| io_error("write", &path, source))?;
        }
        Ok(())
    }
}

fn random_store_id(path: &Path) -> Result<String, DataDirError> {
    let mut id = [0; 16];
    let failed = |error: getrandom::Error| io::Error::other(error.to_string());
    getrandom::fill(&mut id)
        .map_err(|error| io_error("generate an id for", path, failed(error)))?;
    Ok(format!("{:032x}", u128::from_be_bytes(id)))
}

/// Opens the store of the data directory at `path`.
pub fn open_store(path: &Path, options: &RocksOptions) -> Result<DiskEngine, StorageError> {
    let format_file = path.join("FORMAT");
    let raise_format = move || write_atomically(&format_file, format!("{FORMAT}\n").as_bytes());
    DiskEngine::open(path.join("store"), options, RECORD_LAYOUT, raise_format)
}

/// Returns whether a node has been started on the data directory at `path`.
pub fn is_initialized(path: &Path) -> bool {
    path.join("FORMAT").exists()
}

fn lock_dir(dir: &Path, timeout: Duration) -> Result<File, DataDirError> {
    let path = dir.join("LOCK");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|source| io_error("open", &path, source))?;
    let started = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if started.elapsed() < timeout => {
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
            Err(TryLockError::WouldBlock) => {
                return Err(DataDirError::InUse {
                    path: dir.to_owned(),
                });
            }
            Err(TryLockError::Error(source)) => return Err(io_error("lock", &path, source)),
        }
    }
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> DataDirError {
    DataDirError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

/// Takes all access to `path` from other users. An operator or an earlier release may have created it.
fn make_private(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_lose_access_to_a_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        DataDir::open(dir.path(), "demo", NodeId(1), "a-1", Duration::ZERO).unwrap();
        assert_eq!(
            fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777,
            0o700
        );
    }

    fn open(path: &Path, cluster: &str, id: u64, name: &str) -> Result<DataDir, String> {
        DataDir::open(path, cluster, NodeId(id), name, Duration::ZERO)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn reopened_directory_keeps_its_identity() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        drop(open(&path, "demo", 1, "n1").unwrap());
        let identity = fs::read_to_string(path.join("node.toml")).unwrap();
        drop(open(&path, "demo", 1, "n1").unwrap());
        assert_eq!(
            fs::read_to_string(path.join("node.toml")).unwrap(),
            identity,
            "the identity is kept"
        );
    }

    #[test]
    fn directory_of_another_node_or_cluster_is_rejected_with_its_owner_named() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), "demo", 1, "n1").unwrap());
        let open_error = |cluster, id, name| open(dir.path(), cluster, id, name).unwrap_err();
        assert!(
            open_error("prod", 1, "n1")
                .contains("belongs to cluster demo, but the configuration specifies cluster prod")
        );
        assert!(
            open_error("demo", 2, "n1")
                .contains("belongs to node id 1, but the configuration specifies node id 2")
        );
        assert!(
            open_error("demo", 1, "n2")
                .contains("belongs to node n1, but the configuration specifies node n2")
        );
    }

    #[test]
    fn newer_or_damaged_directory_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), "demo", 1, "n1").unwrap());
        fs::write(dir.path().join("node.toml"), "cluster = 7").unwrap();
        assert!(
            open(dir.path(), "demo", 1, "n1")
                .unwrap_err()
                .contains("node.toml is damaged")
        );
        fs::write(dir.path().join("FORMAT"), "3\n").unwrap();
        assert!(
            open(dir.path(), "demo", 1, "n1")
                .unwrap_err()
                .contains("format 3, but this release supports formats up to 2")
        );
        fs::write(dir.path().join("FORMAT"), "two").unwrap();
        assert!(
            open(dir.path(), "demo", 1, "n1")
                .unwrap_err()
                .contains("FORMAT is damaged")
        );
    }

    #[test]
    fn files_that_are_damaged_under_a_running_node_are_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let running = open(dir.path(), "demo", 1, "n1").unwrap();
        let owner = fs::read_to_string(dir.path().join("node.toml")).unwrap();
        fs::create_dir_all(dir.path().join("store/journal")).unwrap();

        for name in ["node.toml", "FORMAT"] {
            fs::write(dir.path().join(name), "9").unwrap();
            running.repair().unwrap();
            assert_eq!(
                fs::read_to_string(dir.path().join("node.toml")).unwrap(),
                owner
            );
            assert_eq!(running.read_format().unwrap(), Some(FORMAT));
        }
    }

    #[test]
    fn locked_directory_is_rejected_and_interrupted_initialization_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), "demo", 1, "n1").unwrap();
        assert!(
            open(dir.path(), "demo", 1, "n1")
                .unwrap_err()
                .contains("in use by another process")
        );
        drop(first);
        fs::remove_file(dir.path().join("FORMAT")).unwrap();
        open(dir.path(), "demo", 1, "n1").unwrap();
    }
}
