//! Access to a backup destination, which is a directory or an S3 bucket.
//!
//! Invariants:
//! * A location without the format marker is never written to, unless it is empty.
//! * A put is atomic and durable: the file is either complete and on disk, or not written at all.

mod addressing;
mod bucket;
mod claim;
mod explain;
mod open;
mod place;
#[cfg(test)]
mod tests;
mod transport;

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
use meridian_backup::{Id, paths};
use object_store::path::Path;
use object_store::{Error, Extensions, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions};
use reqwest::header::HeaderValue;

pub(super) use self::bucket::endpoint;
use self::transport::{ContentMd5, innermost};
use crate::exit::Failure;

/// Maximum number of concurrent deletes.
const DELETES_AT_ONCE: usize = 16;

/// Maximum number of attempts for a request that fails only after the object store's own retry
/// timeout has passed. On a slow link, a single attempt takes minutes.
const LONG_TRIES_MAX: u32 = 4;

/// Limits on the retries of a request to a bucket that is unresponsive or overloaded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    pub(super) retries: usize,
    pub(super) time: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            retries: 8,
            time: Duration::from_mins(2),
        }
    }
}

/// An open backup destination, whose files can be listed, read, written and deleted.
#[derive(Clone, Debug)]
pub(crate) struct Dest {
    store: Arc<dyn ObjectStore>,
    /// A store for the same location that sends a checksum with every put.
    summing: Arc<dyn ObjectStore>,
    wants_sums: Arc<AtomicBool>,
    patience: Patience,
    /// The destination as the user specified it.
    name: String,
    folder: Option<PathBuf>,
}

/// The metadata of a file in a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) bytes: u64,
    /// The time of the last write according to the destination's clock, in Unix milliseconds.
    pub(super) written_ms: u64,
}

impl Dest {
    /// Returns the destination as the user specified it.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    fn refused(&self, why: &str) -> Failure {
        Failure::other(format!("{}: {why}", self.name))
    }

    fn explained(&self, error: &Error) -> Failure {
        Failure::other(explain::said(&self.name, error))
    }

    /// Lists all files under `backups/`, by path.
    pub(super) async fn list(&self) -> Result<BTreeMap<String, Listed>, Failure> {
        let backups = Path::from(paths::BACKUPS);
        let found = self.store.list(Some(&backups));
        let found = found.map_ok(|object| {
            let written_ms = object.last_modified.timestamp_millis();
            let listed = Listed {
                bytes: object.size,
                written_ms: u64::try_from(written_ms).unwrap_or(0),
            };
            (object.location.to_string(), listed)
        });
        found
            .try_collect()
            .await
            .map_err(|error| self.explained(&error))
    }

    /// Returns the content of the file at `path`, or `None` if it does not exist.
    pub(super) async fn find(&self, path: &str) -> Result<Option<Bytes>, Failure> {
        let at = Path::from(path);
        let read = self.patiently(|| async { self.store.get(&at).await?.bytes().await });
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error @ Error::NotFound { .. }) if !explain::is_without_bucket(&error) => Ok(None),
            Err(error) => Err(self.explained(&error)),
        }
    }

    /// Returns the content of the file at `path`. Fails if it does not exist.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, Failure> {
        let found = self.find(path).await?;
        found.ok_or_else(|| self.refused(&format!("the backup file {path} is missing")))
    }

    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Failure> {
        let put = self.patiently(|| self.put_as(path, &bytes, PutMode::Overwrite));
        put.await.map_err(|error| self.explained(&error))
    }

    /// Writes a file with the given `mode`. If the service requires a checksum, this and all later
    /// puts are sent with one.
    async fn put_as(&self, path: &str, bytes: &Bytes, mode: PutMode) -> Result<(), Error> {
        let at = Path::from(path);
        if !self.wants_sums.load(Ordering::Relaxed) {
            let put = self
                .store
                .put_opts(&at, bytes.clone().into(), mode.clone().into());
            match put.await {
                Err(error) if self.folder.is_none() && wants_sum(&error) => {}
                done => return done.map(|_done| ()),
            }
        }
        let options = PutOptions {
            mode,
            extensions: md5_of(bytes),
            ..PutOptions::default()
        };
        let put = self.summing.put_opts(&at, bytes.clone().into(), options);
        put.await?;
        self.wants_sums.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Runs `request`, and repeats it if it fails after the retry timeout has passed. The object
    /// store does not retry such a request itself.
    async fn patiently<T, F>(&self, ask: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 1..LONG_TRIES_MAX {
            let begun = Instant::now();
            match ask().await {
                Err(_) if begun.elapsed() > self.patience.time => {}
                answer => return answer,
            }
        }
        ask().await
    }

    /// Deletes the files at `paths`, ignoring those that do not exist.
    pub(super) async fn delete(&self, paths: Vec<String>) -> Result<(), Failure> {
        let deleted = stream::iter(paths).map(|path| async move {
            match self.store.delete(&Path::from(path)).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.explained(&error)),
            }
        });
        let mut deleted = deleted.buffer_unordered(DELETES_AT_ONCE);
        while let Some(one) = deleted.next().await {
            one?;
        }
        Ok(())
    }

    /// Removes the directory of the deleted backup `id`, including temporary files left by killed
    /// writers, which listings do not return. Does nothing in a bucket.
    pub(super) fn sweep(&self, id: Id) {
        if let Some(folder) = &self.folder {
            // Errors are ignored: the directory may not exist, and leftovers only waste disk space.
            drop(std::fs::remove_dir_all(folder.join(paths::folder(id))));
        }
    }
}

/// Returns whether the service rejected a put because it had no checksum, as buckets with Object
/// Lock do.
fn wants_sum(error: &Error) -> bool {
    let said = innermost(error).to_ascii_lowercase();
    ["checksum", "md5"].iter().any(|word| said.contains(word))
}

fn md5_of(bytes: &Bytes) -> Extensions {
    let mut extensions = Extensions::new();
    let sum = STANDARD.encode(Md5::digest(bytes));
    if let Ok(sum) = HeaderValue::from_str(&sum) {
        extensions.insert(ContentMd5(sum));
    }
    extensions
}
