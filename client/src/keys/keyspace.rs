//! [`Keyspace`], the high-level interface that most programs use.
//!
//! Every method delegates to [`Client`] with default options. `Client` additionally offers
//! durability levels, conditional writes, explicit idempotency keys, transaction limits, and
//! watches that resume from a saved position.

use std::time::Duration;

use crate::calls::client::Client;
use crate::keys::key_operations::copy_bytes;
use crate::keys::result_streams::Entries;
use crate::keys::scan::Scan;
use crate::values::entry::Entry;
use crate::values::error::Error;
use crate::values::index_query::IndexQuery;
use crate::values::options::{Intent, ReadOptions, ScanQuery, WriteOptions};
use crate::values::results::Written;
use crate::values::session::Session;

/// A handle for reading and writing one keyspace, returned by [`Client::open`]. Clones are cheap
/// and share connections.
///
/// Keys and values can be any type that implements `AsRef<[u8]>`, such as `&str`, `String`,
/// `Vec<u8>` or a byte array.
///
/// ```no_run
/// # async fn example(client: meridian_client::Client) -> Result<(), meridian_client::Error> {
/// let users = client.open("users");
/// let id = format!("user/{}", 7);
/// users.put(&id, "Ada").await?;
/// let user = users.get(&id).await?;
/// assert_eq!(user.value().expect("a single value"), "Ada");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Keyspace {
    client: Client,
    pub(crate) read: ReadOptions,
}

impl From<Client> for Keyspace {
    fn from(client: Client) -> Self {
        Self {
            client,
            read: ReadOptions::default(),
        }
    }
}

impl Client {
    /// Returns a [`Keyspace`] handle for the keyspace that this client operates on.
    pub fn open_here(&self) -> Keyspace {
        self.clone().into()
    }

    /// Returns a handle for the keyspace `name`.
    ///
    /// No request is sent. If the keyspace does not exist, the first operation fails with
    /// `KEYSPACE_NOT_FOUND`.
    pub fn open(&self, name: &str) -> Keyspace {
        self.keyspace(name).into()
    }
}

impl Keyspace {
    /// Returns the underlying [`Client`] for this keyspace, whose methods take additional options.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) const fn read_options(&self) -> &ReadOptions {
        &self.read
    }

    /// Returns a handle whose reads use the consistency level and session token in `read`.
    #[must_use]
    pub fn reading(self, read: ReadOptions) -> Self {
        Self { read, ..self }
    }

    /// Returns a handle whose reads and writes belong to `session`, which provides read-your-writes
    /// and monotonic reads across zones.
    #[must_use]
    pub fn in_session(self, session: &Session) -> Self {
        Self {
            client: self.client.in_session(session),
            ..self
        }
    }

    /// Reads all versions of a key. An absent key is not an error.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        self.client.entry(key, &self.read).await
    }

    /// Stores a value, replacing the current one and removing its TTL. [`Keyspace::put_keeping_ttl`] keeps the TTL.
    ///
    /// If the key is in conflict, only the newest sibling written in this zone is replaced. Use
    /// [`Keyspace::update`] to resolve the conflict.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        self.put_with(key, value, &WriteOptions::default()).await
    }

    /// Stores a value that expires after `ttl`.
    pub async fn put_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Written, Error> {
        let options = WriteOptions {
            ttl: Some(ttl),
            ..WriteOptions::default()
        };
        self.put_with(key, value, &options).await
    }

    /// Stores a value that replaces all versions of the key in this zone, including siblings that
    /// no client has read.
    pub async fn overwrite(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        let options = WriteOptions {
            intent: Intent::Overwrite,
            ..WriteOptions::default()
        };
        self.put_with(key, value, &options).await
    }

    /// Stores a value, with the condition, durability level, TTL and lease given in `options`.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let (key, value) = (copy_bytes(key), copy_bytes(value));
        self.client.put(key, value, options).await
    }

    /// Deletes a key, with all versions that the zone has.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Written, Error> {
        self.client
            .delete(copy_bytes(key), &WriteOptions::default())
            .await
    }

    /// Returns a stream of all entries whose keys start with `prefix`, in key order.
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Entries {
        self.client.scan(self.scan_query(prefix)).into_entries()
    }

    /// Returns a scan of the keys that a secondary index selects, like [`Client::query`]. Unless the query has read
    /// options, it has those of this handle.
    pub fn query(&self, mut query: IndexQuery) -> Scan {
        if query.read == ReadOptions::default() {
            query.read = self.read.clone();
        }
        self.client.query(query)
    }

    pub(crate) fn scan_query(&self, prefix: impl AsRef<[u8]>) -> ScanQuery {
        ScanQuery {
            prefix: copy_bytes(prefix),
            read: self.read.clone(),
            ..ScanQuery::default()
        }
    }
}
