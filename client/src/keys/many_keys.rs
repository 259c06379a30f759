//! Operations of a [`Keyspace`] on many keys. None of them is atomic.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::keys::key_operations::{BATCH_IN_FLIGHT, Write, copy_bytes};
use crate::keys::keyspace::Keyspace;
use crate::keys::result_streams::Entries;
use crate::keys::scan::{PAGE_KEYS_MAX, Scan};
use crate::values::entry::Entry;
use crate::values::error::{Effect, Error};
use crate::values::options::{ScanQuery, WriteOptions};

/// Reads `keys` concurrently with `read`, and returns their entries in the same order.
pub(crate) async fn read_each<F>(
    keys: Vec<Bytes>,
    read: impl FnMut(Bytes) -> F,
) -> Result<Vec<Entry>, Error>
where
    F: Future<Output = Result<Entry, Error>>,
{
    stream::iter(keys)
        .map(read)
        .buffered(BATCH_IN_FLIGHT)
        .try_collect()
        .await
}

impl Keyspace {
    /// Reads several keys concurrently, and returns their entries in the order of `keys`.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Entry>, Error> {
        let client = self.client().waiting_for_rate_limit();
        read_each(keys.into_iter().map(copy_bytes).collect(), |key| {
            client.entry(key, self.read_options())
        })
        .await
    }

    /// Returns a stream of the first `limit` entries whose keys start with `prefix`, in key order.
    pub fn scan_first(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Entries {
        self.client()
            .scan(self.scan_query(prefix))
            .with_limit(limit)
            .into_entries()
    }

    /// Counts the keys that start with `prefix`. It scans them, so the time grows with their number.
    pub async fn count_keys(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let (mut scan, mut count) = (self.scan_keys(prefix), 0);
        while let Some(page) = scan.next_page().await? {
            count += page.entries.iter().filter(|entry| entry.found).count() as u64;
        }
        Ok(count)
    }

    /// Deletes the keys that start with `prefix`, and returns their number. A write that arrives after the scan has passed
    /// its key survives.
    ///
    /// After an error, some keys may have been deleted: call it again. An empty prefix is rejected.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        if prefix.as_ref().is_empty() {
            return Err(Error::invalid(
                "the prefix is empty: to delete all keys, delete the keyspace or run `kv delete --all`",
            ));
        }
        let (mut scan, mut deleted) = (self.scan_keys(prefix), 0);
        while let Some(page) = scan
            .next_page()
            .await
            .map_err(|error| error.after_deleting(deleted))?
        {
            let deletes = page
                .entries
                .into_iter()
                .filter(|entry| entry.found)
                .map(|entry| Write::Delete {
                    key: entry.key,
                    options: WriteOptions::replacing(entry.context),
                });
            let results = self.client().batch_write(deletes.collect()).await;
            deleted += results.iter().filter(|result| result.is_ok()).count() as u64;
            // An error that may have had an effect takes precedence over those that had none.
            let errors = results.into_iter().filter_map(Result::err);
            if let Some(error) = errors.min_by_key(|error| error.effect() == Effect::None) {
                return Err(error.after_deleting(deleted));
            }
        }
        Ok(deleted)
    }

    /// Deletes a key and returns whether it existed; see [`Client::delete_if_exists`](crate::Client::delete_if_exists).
    pub async fn delete_if_exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.client().delete_if_exists(key).await
    }

    fn scan_keys(&self, prefix: impl AsRef<[u8]>) -> Scan {
        let query = ScanQuery {
            keys_only: true,
            page_size: PAGE_KEYS_MAX,
            ..self.scan_query(prefix)
        };
        self.client().scan(query)
    }
}
