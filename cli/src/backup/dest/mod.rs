//! Access to a backup destination, which is a directory or an S3 bucket.
//!
//! Invariants:
//! * A location without the file `meridian-backup`, which marks it as a backup destination, is
//!   never written to, unless it is empty.
//! * A put is atomic and durable: the file is either complete and on disk, or not written at all.

mod addressing;
mod claim_backup_id;
mod encrypted_files;
mod errors;
mod location;
mod open;
mod s3_client;
mod s3_credentials;
mod s3_transport;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use md5::{Digest as _, Md5};
use meridian_backup::{BackupId, paths};
use object_store::path::Path;
use object_store::{Error, Extensions, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions};
use reqwest::header::HeaderValue;

pub(super) use self::s3_client::endpoint;
use self::s3_transport::{ContentMd5, root_cause};
use super::encryption::EncryptionKey;
use crate::exit::Failure;

/// Maximum number of concurrent deletes.
const DELETE_CONCURRENCY: usize = 16;

/// Maximum number of attempts for a request that takes longer to fail than the object store
/// client's retry timeout, so that the client does not retry it. On a slow link, a single attempt
/// takes minutes.
const SLOW_ATTEMPTS_MAX: u32 = 4;

/// Limits on the retries of a request to a bucket that is unresponsive or overloaded.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryPolicy {
    pub(super) retries: usize,
    pub(super) timeout: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            retries: 8,
            timeout: Duration::from_mins(2),
        }
    }
}

/// An open backup destination, whose files can be listed, read, written and deleted.
#[derive(Clone, Debug)]
pub(crate) struct BackupDestination {
    store: Arc<dyn ObjectStore>,
    /// A second object store client for the same location, which sends a checksum with every put.
    /// It is used if the service requires checksums.
    checksum_store: Arc<dyn ObjectStore>,
    needs_checksums: Arc<AtomicBool>,
    retry: RetryPolicy,
    /// The destination as the user specified it.
    name: String,
    dir: Option<PathBuf>,
    /// The key, if the manifests and data files are encrypted.
    key: Option<Arc<EncryptionKey>>,
}

/// The metadata of a file in a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileInfo {
    pub(super) bytes: u64,
    /// The time of the last write according to the destination's clock, in Unix milliseconds.
    pub(super) written_ms: u64,
}

impl BackupDestination {
    /// Returns the destination as the user specified it.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    fn failure(&self, message: &str) -> Failure {
        Failure::other(format!("{}: {message}", self.name))
    }

    fn store_failure(&self, error: &Error) -> Failure {
        Failure::other(errors::describe(&self.name, error))
    }

    /// Lists all files under `backups/`, by path.
    pub(super) async fn list(&self) -> Result<BTreeMap<String, FileInfo>, Failure> {
        let backups = Path::from(paths::BACKUPS);
        let files = self.store.list(Some(&backups));
        let files = files.map_ok(|object| {
            let written_ms = object.last_modified.timestamp_millis();
            let info = FileInfo {
                bytes: object.size,
                written_ms: u64::try_from(written_ms).unwrap_or(0),
            };
            (object.location.to_string(), info)
        });
        files
            .try_collect()
            .await
            .map_err(|error| self.store_failure(&error))
    }

    /// Returns the content of the file at `path`, or `None` if it does not exist.
    pub(super) async fn find(&self, path: &str) -> Result<Option<Bytes>, Failure> {
        let location = Path::from(path);
        let read = self.retry_slow(|| async { self.store.get(&location).await?.bytes().await });
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error @ Error::NotFound { .. }) if !errors::is_bucket_missing(&error) => Ok(None),
            Err(error) => Err(self.store_failure(&error)),
        }
    }

    /// Returns the content of the file at `path`. Fails if it does not exist.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, Failure> {
        let found = self.find(path).await?;
        found.ok_or_else(|| self.failure(&format!("the backup file {path} is missing")))
    }

    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Failure> {
        let put = self.retry_slow(|| self.put_with_mode(path, &bytes, PutMode::Overwrite));
        put.await.map_err(|error| self.store_failure(&error))
    }

    /// Writes a file with the given `mode`. If the service requires a checksum, this and all later
    /// puts are sent with one.
    async fn put_with_mode(&self, path: &str, bytes: &Bytes, mode: PutMode) -> Result<(), Error> {
        let location = Path::from(path);
        if !self.needs_checksums.load(Ordering::Relaxed) {
            let put = self
                .store
                .put_opts(&location, bytes.clone().into(), mode.clone().into());
            match put.await {
                Err(error) if self.dir.is_none() && is_checksum_required(&error) => {}
                result => return result.map(|_result| ()),
            }
        }
        let options = PutOptions {
            mode,
            extensions: md5_extension(bytes),
            ..PutOptions::default()
        };
        let put = self
            .checksum_store
            .put_opts(&location, bytes.clone().into(), options);
        put.await?;
        self.needs_checksums.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Runs `request`, and repeats it if it takes longer to fail than the object store client's
    /// retry timeout. That client does not retry such a request itself.
    async fn retry_slow<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 1..SLOW_ATTEMPTS_MAX {
            let started = Instant::now();
            match request().await {
                Err(_) if started.elapsed() > self.retry.timeout => {}
                result => return result,
            }
        }
        request().await
    }

    /// Deletes the files at `paths`, ignoring those that do not exist.
    pub(super) async fn delete(&self, paths: Vec<String>) -> Result<(), Failure> {
        let deleted = stream::iter(paths).map(|path| async move {
            match self.store.delete(&Path::from(path)).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.store_failure(&error)),
            }
        });
        let mut deleted = deleted.buffer_unordered(DELETE_CONCURRENCY);
        while let Some(result) = deleted.next().await {
            result?;
        }
        Ok(())
    }

    /// Removes the directory of the deleted backup `id`, including temporary files left by killed
    /// writers, which listings do not return. Does nothing in a bucket.
    pub(super) fn remove_backup_dir(&self, id: BackupId) {
        if let Some(dir) = &self.dir {
            // Errors are ignored: the directory may not exist, and leftovers only waste disk space.
            drop(std::fs::remove_dir_all(dir.join(paths::backup_dir(id))));
        }
    }
}

/// Returns whether the service rejected a put because it had no checksum, as buckets with Object
/// Lock do.
fn is_checksum_required(error: &Error) -> bool {
    let message = root_cause(error).to_ascii_lowercase();
    ["checksum", "md5"]
        .iter()
        .any(|word| message.contains(word))
}

fn md5_extension(bytes: &Bytes) -> Extensions {
    let mut extensions = Extensions::new();
    let checksum = STANDARD.encode(Md5::digest(bytes));
    if let Ok(checksum) = HeaderValue::from_str(&checksum) {
        extensions.insert(ContentMd5(checksum));
    }
    extensions
}
