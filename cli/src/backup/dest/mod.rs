//! A place of backups: a folder or a bucket.
//!
//! Invariants: what is not marked as a place of backups is never written to, unless it is empty; a put is there as a whole and on the disk,
//! or not at all.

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

/// Deletions under way at once.
const DELETES_AT_ONCE: usize = 16;

/// How often something is asked again that takes longer than a store itself tries: by a slow link each try takes minutes.
const LONG_TRIES_MAX: u32 = 4;

/// How long a bucket that does not answer, or is too busy, is asked again.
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

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Dest {
    store: Arc<dyn ObjectStore>,
    /// The same place, where puts bear a checksum.
    summing: Arc<dyn ObjectStore>,
    wants_sums: Arc<AtomicBool>,
    patience: Patience,
    /// As it was given.
    name: String,
    folder: Option<PathBuf>,
}

/// Something that lies in a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) bytes: u64,
    /// When it was written, by the clock of the place, in milliseconds since 1970.
    pub(super) written_ms: u64,
}

impl Dest {
    /// As it was given.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    fn refused(&self, why: &str) -> Failure {
        Failure::other(format!("{}: {why}", self.name))
    }

    fn explained(&self, error: &Error) -> Failure {
        Failure::other(explain::said(&self.name, error))
    }

    /// Everything below `backups/`.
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

    /// What lies at a path, if anything does.
    pub(super) async fn find(&self, path: &str) -> Result<Option<Bytes>, Failure> {
        let at = Path::from(path);
        let read = self.patiently(|| async { self.store.get(&at).await?.bytes().await });
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error @ Error::NotFound { .. }) if !explain::is_without_bucket(&error) => Ok(None),
            Err(error) => Err(self.explained(&error)),
        }
    }

    /// What lies at a path.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, Failure> {
        let found = self.find(path).await?;
        found.ok_or_else(|| self.refused(&format!("the backup file {path} is missing")))
    }

    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Failure> {
        let put = self.patiently(|| self.put_as(path, &bytes, PutMode::Overwrite));
        put.await.map_err(|error| self.explained(&error))
    }

    /// Puts it with a checksum where the service has asked for one.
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

    /// Asks again what has failed after a long time: the store itself has not.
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

    /// Deletes what is there of these.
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

    /// Deletes what writers that were killed have left of a backup that is gone: no listing of a folder shows it.
    pub(super) fn sweep(&self, id: Id) {
        if let Some(folder) = &self.folder {
            // It may be gone already, and what stays takes room at worst.
            drop(std::fs::remove_dir_all(folder.join(paths::folder(id))));
        }
    }
}

/// Whether a service has refused a put for want of a checksum, as buckets do whose objects are locked.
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
