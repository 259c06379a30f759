//! The files in the data directory that record damage and the progress of a rebuild.
//!
//! ```text
//! DAMAGED         a table is damaged, so the store is opened without compactions
//! REBUILD         the rebuild is granted, and the store must be moved aside; contains the cluster file
//! REBUILDING      the same file, renamed once the store has been moved
//! store.damaged/  the old store, kept until the new one is complete
//! ```
//!
//! Invariant: `REBUILD` is renamed before a new store is created, so the new store is never moved aside.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::scrub::STATE_FILE;
use meridian_storage::write_atomically;

const DAMAGED: &str = "DAMAGED";
const GRANTED: &str = "REBUILD";
const REFILLING: &str = "REBUILDING";
const STORE: &str = "store";
const OLD_STORE: &str = "store.damaged";

/// Damage that only a rebuild can repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreDamage {
    pub(crate) detail: String,
    /// Whether the damage has stopped the node.
    pub(crate) is_fatal: bool,
}

/// The rebuild's files in one data directory.
#[derive(Clone, Debug)]
pub struct RebuildFiles {
    dir: PathBuf,
}

/// Converts the error for a missing file into `None`.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl RebuildFiles {
    /// Returns the files in the data directory `dir`, without accessing them.
    pub fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    /// Returns the recorded damage. A file that cannot be read or parsed counts as damage too.
    pub fn damage(&self) -> Option<StoreDamage> {
        let text = unless_missing(fs::read_to_string(self.path(DAMAGED))).transpose()?;
        let parsed = text.and_then(|text| toml::from_str(&text).map_err(io::Error::other));
        Some(parsed.unwrap_or_else(|error| StoreDamage {
            detail: format!("the file {DAMAGED} is unreadable: {error}"),
            is_fatal: false,
        }))
    }

    pub(crate) fn save_damage(&self, damage: &StoreDamage) -> io::Result<()> {
        let text = toml::to_string(damage).map_err(io::Error::other)?;
        write_atomically(&self.path(DAMAGED), text.as_bytes())
    }

    /// Returns an error unless the disk has space for a second store of the current size.
    pub(crate) fn check_space(&self) -> Result<(), String> {
        let measure = || {
            let store = self.path(STORE);
            let mut needed = dir_bytes(&store)?;
            for files in ["values", "journal"] {
                needed += unless_missing(dir_bytes(&store.join(files)))?.unwrap_or(0);
            }
            let disk = rustix::fs::statvfs(&self.dir)?;
            io::Result::Ok((needed, disk.f_bavail.saturating_mul(disk.f_frsize)))
        };
        let (needed, free) =
            measure().map_err(|error| format!("cannot measure the free disk space: {error}"))?;
        if free < needed {
            return Err(format!(
                "the old store is kept during a rebuild, so the disk needs {needed} free bytes, but has {free}; add disk space"
            ));
        }
        Ok(())
    }

    /// Records that the next start discards the store, and joins the members in `cluster_file`.
    pub(crate) fn schedule(&self, cluster_file: &str) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(self.path(OLD_STORE)))?;
        write_atomically(&self.path(GRANTED), cluster_file.as_bytes())
    }

    /// Moves the store aside if that is scheduled. Returns the path of the cluster file with which the
    /// node must join, if a rebuild is in progress.
    pub fn resume(&self) -> io::Result<Option<PathBuf>> {
        if self.path(GRANTED).try_exists()? {
            unless_missing(fs::rename(self.path(STORE), self.path(OLD_STORE)))?;
            for name in [DAMAGED, STATE_FILE] {
                unless_missing(fs::remove_file(self.path(name)))?;
            }
            self.sync()?;
            fs::rename(self.path(GRANTED), self.path(REFILLING))?;
            self.sync()?;
        }
        let path = self.path(REFILLING);
        Ok(path.try_exists()?.then_some(path))
    }

    pub(crate) fn is_refilling(&self) -> bool {
        self.path(REFILLING).exists()
    }

    /// Deletes the old store, and ends the rebuild.
    pub(crate) fn finish(&self) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(self.path(OLD_STORE)))?;
        unless_missing(fs::remove_file(self.path(REFILLING)))?;
        self.sync()
    }
}

/// Returns the total size of the files directly in `dir`.
fn dir_bytes(dir: &Path) -> io::Result<u64> {
    let size = |entry: io::Result<fs::DirEntry>| {
        Ok(unless_missing(entry?.metadata())?.map_or(0, |file| file.len()))
    };
    fs::read_dir(dir)?.map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_store(files: &RebuildFiles, content: &str) {
        fs::create_dir(files.path(STORE)).unwrap();
        fs::write(files.path(STORE).join("data"), content).unwrap();
    }

    fn content(files: &RebuildFiles, store: &str) -> Option<String> {
        fs::read_to_string(files.path(store).join("data")).ok()
    }

    #[test]
    fn store_is_moved_aside_once_and_kept_until_the_rebuild_is_finished() {
        let dir = tempfile::tempdir().unwrap();
        let files = RebuildFiles::new(dir.path());
        create_store(&files, "old");
        assert_eq!(files.resume().unwrap(), None);
        files
            .save_damage(&StoreDamage {
                detail: "bad block".to_owned(),
                is_fatal: true,
            })
            .unwrap();
        files.schedule("members").unwrap();
        let cluster_file = files.resume().unwrap().unwrap();
        assert_eq!(fs::read_to_string(cluster_file).unwrap(), "members");
        assert_eq!(files.damage(), None);
        create_store(&files, "new");
        assert!(files.resume().unwrap().is_some());
        assert_eq!(content(&files, OLD_STORE).unwrap(), "old");
        files.finish().unwrap();
        assert_eq!(
            (
                content(&files, STORE).unwrap().as_str(),
                content(&files, OLD_STORE)
            ),
            ("new", None)
        );
        assert_eq!(files.resume().unwrap(), None);
    }

    #[test]
    fn interrupted_move_is_completed() {
        let dir = tempfile::tempdir().unwrap();
        let files = RebuildFiles::new(dir.path());
        create_store(&files, "old");
        files.schedule("members").unwrap();
        fs::rename(files.path(STORE), files.path(OLD_STORE)).unwrap();
        assert!(files.resume().unwrap().is_some());
        assert_eq!(content(&files, OLD_STORE).unwrap(), "old");
    }

    #[test]
    fn unreadable_damage_file_still_counts_as_damage() {
        let dir = tempfile::tempdir().unwrap();
        let files = RebuildFiles::new(dir.path());
        fs::write(files.path(DAMAGED), "\0").unwrap();
        assert!(files.damage().is_some_and(|damage| !damage.is_fatal));
    }
}
