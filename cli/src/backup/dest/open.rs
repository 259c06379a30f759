//! Opens a backup destination, and checks that it either contains backups or can be initialized.

use std::path::PathBuf;
use std::sync::Arc;

use futures::TryStreamExt as _;
use meridian_backup::{FORMAT, paths};
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

use super::bucket::{self, Bucket};
use super::place::Place;
use super::{Dest, Patience, explain};
use crate::backup::remembered;
use crate::exit::Failure;

/// Entries that operating systems create on a disk or network share. A directory that has only
/// these counts as empty.
const OF_SYSTEMS: &[&str] = &[
    "lost+found",
    "System Volume Information",
    "$RECYCLE.BIN",
    "#recycle",
    "@eaDir",
    ".snapshot",
    ".snapshots",
    ".zfs",
    ".DS_Store",
    ".Spotlight-V100",
    ".fseventsd",
    ".TemporaryItems",
    ".Trashes",
    "aquota.user",
    "aquota.group",
];

/// The name prefix of a user's trash directory. The user's id follows it.
const TRASH: &str = ".Trash-";

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

impl Dest {
    /// Opens an existing backup destination for reading.
    pub(in crate::backup) async fn to_read(text: &str) -> Result<Self, Failure> {
        let dest = Self::at(text)?;
        if dest.is_marked().await? {
            return Ok(dest);
        }
        Err(dest.refused("no backups found (the marker file `meridian-backup` does not exist); check the path and \
            that its disk is mounted"))
    }

    /// Opens a backup destination for writing.
    ///
    /// An empty location is initialized as a new destination, unless `expect_backups` indicates
    /// that it is known to have contained backups.
    pub(in crate::backup) async fn to_write(text: &str, has_some: bool) -> Result<Self, Failure> {
        if let Place::Folder(folder) = Place::of(text)? {
            if has_some && !folder.is_dir() {
                return Err(remembered::gone(text));
            }
            let made = std::fs::create_dir_all(&folder);
            made.map_err(|error| {
                Failure::other(format!(
                    "cannot create the backup directory {text}: {error}"
                ))
            })?;
        }
        let dest = Self::at(text)?;
        if dest.is_marked().await? {
            return Ok(dest);
        }
        if has_some {
            return Err(remembered::gone(text));
        }
        if let Some(other) = dest.anything().await? {
            return Err(dest.refused(&format!(
                "the destination contains files that are not backups, such as {other}; use an empty directory or bucket prefix"
            )));
        }
        dest.put(paths::MARK, format!("{FORMAT}\n").into()).await?;
        Ok(dest)
    }

    fn at(text: &str) -> Result<Self, Failure> {
        match Place::of(text)? {
            Place::Folder(folder) => Self::of_folder(text, folder),
            Place::Bucket { bucket, prefix } => {
                Self::of_bucket(text, &bucket, &prefix, variable, Patience::default())
            }
        }
    }

    fn of_folder(name: &str, folder: PathBuf) -> Result<Self, Failure> {
        let store = LocalFileSystem::new_with_prefix(&folder);
        let store = store.map_err(|error| Failure::other(explain::said(name, &error)))?;
        let store: Arc<dyn ObjectStore> =
            Arc::new(store.with_fsync(true).with_automatic_cleanup(true));
        Ok(Self {
            summing: Arc::clone(&store),
            store,
            wants_sums: Arc::default(),
            patience: Patience::default(),
            name: name.to_owned(),
            folder: Some(folder),
        })
    }

    pub(super) fn of_bucket(
        name: &str,
        bucket_name: &str,
        prefix: &str,
        environment: impl Fn(&str) -> Option<String>,
        patience: Patience,
    ) -> Result<Self, Failure> {
        let Bucket { store, summing } = bucket::open(bucket_name, prefix, environment, patience)?;
        Ok(Self {
            store,
            summing,
            wants_sums: Arc::default(),
            patience,
            name: name.to_owned(),
            folder: None,
        })
    }

    /// Returns whether the location has the format marker of a backup destination. Fails if the
    /// format version is not supported.
    pub(super) async fn is_marked(&self) -> Result<bool, Failure> {
        let Some(mark) = self.find(paths::MARK).await? else {
            return Ok(false);
        };
        let text = String::from_utf8_lossy(&mark);
        if text.trim() == FORMAT.to_string() {
            return Ok(true);
        }
        Err(self.refused(&format!(
            "the backups have format version {:?}, but this release supports version {FORMAT}; use a newer kv",
            text.trim()
        )))
    }

    /// Returns the name of a file in the location that was not created by the system, if there is
    /// one.
    async fn anything(&self) -> Result<Option<String>, Failure> {
        if let Some(folder) = &self.folder {
            for entry in std::fs::read_dir(folder)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                if !OF_SYSTEMS.contains(&name.as_str()) && !name.starts_with(TRASH) {
                    return Ok(Some(name));
                }
            }
            return Ok(None);
        }
        // S3 web consoles represent a directory as an empty object, so such objects are ignored.
        let found = self.store.list(None);
        let mut found = found.try_filter(|one| std::future::ready(one.size > 0));
        let first = found.try_next().await;
        let first = first.map_err(|error| self.explained(&error))?;
        Ok(first.map(|one| one.location.to_string()))
    }
}
