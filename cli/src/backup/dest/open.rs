//! Opens a backup destination, and checks that it either contains backups or can be initialized.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use futures::TryStreamExt as _;
use meridian_backup::{FORMAT, FORMAT_ENCRYPTED_DESTINATION, paths};
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

use super::location::DestinationLocation;
use super::s3_client::{self, BucketClients};
use super::{BackupDestination, RetryPolicy, errors};
use crate::args::DestArgs;
use crate::backup::encryption::EncryptionKey;
use crate::backup::known_destinations;
use crate::exit::Failure;

/// Entries that operating systems create on a disk or network share. A directory that has only
/// these counts as empty.
const SYSTEM_ENTRIES: &[&str] = &[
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
const TRASH_PREFIX: &str = ".Trash-";

fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

fn read_key(args: &DestArgs) -> Result<Option<Arc<EncryptionKey>>, Failure> {
    let file = args.encryption_key.as_deref();
    file.map(|file| EncryptionKey::read(file).map(Arc::new))
        .transpose()
}

impl BackupDestination {
    /// Opens an existing backup destination for reading.
    pub(in crate::backup) async fn open_for_read(args: &DestArgs) -> Result<Self, Failure> {
        let dest = Self {
            key: read_key(args)?,
            ..Self::from_location(&args.place)?
        };
        if dest.has_format_marker().await? {
            return Ok(dest);
        }
        Err(dest.failure("no backups found (the marker file `meridian-backup` does not exist); check the path and \
            that its disk is mounted"))
    }

    /// Opens a backup destination for writing.
    ///
    /// An empty location is initialized as a new destination, unless `expect_backups` indicates
    /// that it is known to have contained backups.
    pub(in crate::backup) async fn open_for_write(
        args: &DestArgs,
        expect_backups: bool,
    ) -> Result<Self, Failure> {
        let (text, key) = (args.place.as_str(), read_key(args)?);
        if let DestinationLocation::Directory(dir) = DestinationLocation::parse(text)? {
            if expect_backups && !dir.is_dir() {
                return Err(known_destinations::missing_backup_error(text));
            }
            let created = std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&dir);
            created.map_err(|error| {
                Failure::other(format!(
                    "cannot create the backup directory {text}: {error}"
                ))
            })?;
        }
        let dest = Self {
            key,
            ..Self::from_location(text)?
        };
        if dest.has_format_marker().await? {
            return Ok(dest);
        }
        if expect_backups {
            return Err(known_destinations::missing_backup_error(text));
        }
        if let Some(other) = dest.find_user_file().await? {
            return Err(dest.failure(&format!(
                "the destination contains files that are not backups, such as {other}; use an empty directory or bucket prefix"
            )));
        }
        dest.put(paths::FORMAT_MARKER, format!("{}\n", dest.format()).into())
            .await?;
        Ok(dest)
    }

    fn from_location(text: &str) -> Result<Self, Failure> {
        match DestinationLocation::parse(text)? {
            DestinationLocation::Directory(dir) => Self::from_dir(text, dir),
            DestinationLocation::Bucket { bucket, prefix } => {
                Self::from_bucket(text, &bucket, &prefix, env_var, RetryPolicy::default())
            }
        }
    }

    fn from_dir(name: &str, dir: PathBuf) -> Result<Self, Failure> {
        let store = LocalFileSystem::new_with_prefix(&dir);
        let store = store.map_err(|error| Failure::other(errors::describe(name, &error)))?;
        let store: Arc<dyn ObjectStore> =
            Arc::new(store.with_fsync(true).with_automatic_cleanup(true));
        Ok(Self {
            checksum_store: Arc::clone(&store),
            store,
            needs_checksums: Arc::default(),
            retry: RetryPolicy::default(),
            name: name.to_owned(),
            dir: Some(dir),
            key: None,
        })
    }

    pub(super) fn from_bucket(
        name: &str,
        bucket_name: &str,
        prefix: &str,
        environment: impl Fn(&str) -> Option<String>,
        retry: RetryPolicy,
    ) -> Result<Self, Failure> {
        let BucketClients {
            store,
            checksum_store,
        } = s3_client::open(bucket_name, prefix, environment, retry)?;
        Ok(Self {
            store,
            checksum_store,
            needs_checksums: Arc::default(),
            retry,
            name: name.to_owned(),
            dir: None,
            key: None,
        })
    }

    /// Returns whether the location has the marker file that identifies a backup destination and
    /// states its format version. Fails if that version is not supported, or the key does not fit.
    pub(super) async fn has_format_marker(&self) -> Result<bool, Failure> {
        let Some(marker) = self.find(paths::FORMAT_MARKER).await? else {
            return Ok(false);
        };
        let text = String::from_utf8_lossy(&marker);
        if let Ok(format @ (FORMAT | FORMAT_ENCRYPTED_DESTINATION)) = text.trim().parse() {
            return self.check_key(format).await.map(|()| true);
        }
        Err(self.failure(&format!(
            "the backups have format version {:?}, but this release supports versions up to {FORMAT_ENCRYPTED_DESTINATION}; use a newer kv",
            text.trim()
        )))
    }

    /// Returns the name of any file in the backup destination that the operating system did not
    /// create, or `None` if the destination counts as empty.
    async fn find_user_file(&self) -> Result<Option<String>, Failure> {
        if let Some(dir) = &self.dir {
            for entry in std::fs::read_dir(dir)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                if !SYSTEM_ENTRIES.contains(&name.as_str()) && !name.starts_with(TRASH_PREFIX) {
                    return Ok(Some(name));
                }
            }
            return Ok(None);
        }
        // S3 web consoles represent a directory as an empty object, so such objects are ignored.
        let objects = self.store.list(None);
        let mut objects = objects.try_filter(|object| std::future::ready(object.size > 0));
        let first = objects.try_next().await;
        let first = first.map_err(|error| self.store_failure(&error))?;
        Ok(first.map(|object| object.location.to_string()))
    }
}
