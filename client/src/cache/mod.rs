//! A client-side read cache that is invalidated by the nodes of the client's zone.
//!
//! Invariant: a cache hit reflects every write that the zone acknowledged at least `max_age` before
//! the lookup, and every write that was acknowledged to this client. This depends on the local
//! monotonic clock, not on any wall clock.
//!
//! Hits for different keys do not form a consistent snapshot, and are never fresher than a
//! linearizable read in the zone.
//!
//! `store` holds the entries, `invalidation` polls for changed keys, and `registry` evicts the keys
//! that this client writes. The protocol is described in
//! `docs/internals/parallel-reads-and-caches.md`.

mod invalidation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use tokio::sync::watch;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::abort_on_drop::AbortOnDropTask;
use crate::cache_state::registry::CacheState;
use crate::cache_state::store::{self, CacheStore};
use crate::calls::client::{Client, wrong_result_type};
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::keys::many_keys::read_each;
use crate::values::entry::Entry;
use crate::values::error::Error;
use crate::values::options::ReadLevel;
use invalidation::LastPoll;

pub use crate::cache_state::store::CacheStats;

/// The capacity, staleness bound and key prefix of a [`Cache`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// The memory limit for keys and values, in bytes. The least recently used entries are evicted
    /// first.
    pub bytes: usize,
    /// The staleness bound: a write that the client's zone has acknowledged is visible after at
    /// most this time.
    ///
    /// A write is usually visible within milliseconds.
    pub max_age: Duration,
    /// The prefix of the keys to cache. The cache needs read permission only for this prefix.
    pub prefix: Bytes,
}

/// A client-side read cache with bounded staleness, created by [`Keyspace::cached`].
///
/// A background task evicts keys when they change in the client's zone. Clones share the cache, and
/// the task stops when the last clone is dropped.
///
/// ```no_run
/// # async fn example(shop: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
/// let prices = shop.cached(64 << 20, std::time::Duration::from_secs(1)).await?;
/// let lamp = prices.get("price/lamp").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Cache {
    client: Client,
    state: Arc<CacheState>,
    last_poll: watch::Receiver<LastPoll>,
    _task: Arc<AbortOnDropTask>,
}

impl Keyspace {
    /// Creates a read cache of `bytes` bytes whose results are at most `max_age` behind the
    /// client's zone.
    ///
    /// Fails if caching cannot work: for example, if this handle uses a session or the read level
    /// `Session`, `Bounded` or `Zones`, or if the user lacks read permission.
    pub async fn cached(&self, bytes: usize, max_age: Duration) -> Result<Cache, Error> {
        let prefix = Bytes::new();
        let cache = Cache::begin(
            self,
            CacheOptions {
                bytes,
                max_age,
                prefix,
            },
        )?;
        cache.begun().await?;
        Ok(cache)
    }
}

impl Cache {
    /// Creates a cache without waiting for its first poll for changed keys. Use [`Cache::begun`] to
    /// wait for that poll and check that it succeeded.
    ///
    /// This function must be called within a Tokio runtime.
    pub fn begin(keyspace: &Keyspace, options: CacheOptions) -> Result<Self, Error> {
        check_options(keyspace, &options)?;
        let client = keyspace.client().clone();
        let store = CacheStore::new(options.bytes, options.max_age);
        let state = client
            .inner()
            .caches
            .register(client.keyspace_name(), options.prefix, store);
        let (poll_sender, last_poll) = watch::channel(None);
        let poller = invalidation::poll_invalidations(
            client.clone(),
            Arc::clone(&state),
            options.max_age,
            poll_sender,
        );
        Ok(Self {
            client,
            state,
            last_poll,
            _task: Arc::new(AbortOnDropTask::spawn(poller)),
        })
    }

    /// Waits until the cache has first polled a node for changed keys, and returns the error of
    /// that poll if it is permanent.
    ///
    /// A temporary outage is not an error. While it lasts, reads bypass the cache.
    pub async fn begun(&self) -> Result<(), Error> {
        drop(self.last_poll.clone().wait_for(Option::is_some).await);
        self.failure()
            .filter(|error| !error.is_transient())
            .map_or(Ok(()), Err)
    }

    /// Returns the error of the cache's latest poll for changed keys, or `None` if that poll
    /// succeeded or none has finished yet.
    pub fn failure(&self) -> Option<Error> {
        self.last_poll.borrow().clone()?.err()
    }

    /// Reads a key from memory or, on a miss, from the cluster. Absent keys are cached too.
    ///
    /// On a hit, the entry's `staleness` field is an upper bound on how stale it is.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        match self.in_memory(&key) {
            Some(entry) => Ok(entry),
            None => self.read(copy_bytes(key)).await,
        }
    }

    /// Reads several keys like [`Cache::get`], and returns their entries in the order of `keys`. Misses are read concurrently.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Entry>, Error> {
        let waiting = Self {
            client: self.client.waiting_for_rate_limit(),
            ..self.clone()
        };
        read_each(keys.into_iter().map(copy_bytes).collect(), |key| {
            waiting.get(key)
        })
        .await
    }

    /// Reads all fields of a map like [`Keyspace::fields`], from memory if possible.
    pub async fn fields(&self, key: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        self.get(key).await?.fields()
    }

    /// Returns the cached entry for a key, or `None` on a miss. It never sends a request.
    pub fn in_memory(&self, key: impl AsRef<[u8]>) -> Option<Entry> {
        let hit = self.state.lock_store().lookup(key.as_ref(), Instant::now());
        hit.map(|hit| hit.to_entry())
    }

    /// Returns the cache's hit, miss and memory statistics.
    pub fn stats(&self) -> CacheStats {
        self.state.lock_store().stats()
    }

    /// Reads a key from the cluster and caches it.
    ///
    /// The read is linearizable, because a stale read could miss a write whose invalidation has
    /// already been processed.
    async fn read(&self, key: Bytes) -> Result<Entry, Error> {
        let is_cacheable = key.starts_with(&self.state.prefix);
        let ticket = self
            .state
            .lock_store()
            .reserve(is_cacheable.then_some(&key), Instant::now());
        let get = Operation::Get(wire::Get {
            key: key.clone(),
            level: ReadLevel::Linearizable.to_wire(),
            ..wire::Get::default()
        });
        let (Outcome::Get(mut get), via) = self.client.operate_with_node(get).await? else {
            return Err(wrong_result_type());
        };
        get.served_by.get_or_insert_with(|| via.as_ref().clone());
        // Cache only responses from the client's zone. Another zone may be missing a write whose
        // invalidation this zone has already sent.
        if let Some(ticket) = ticket.filter(|_| {
            via.zone
                == self
                    .client
                    .inner()
                    .routes()
                    .zone_for(self.client.keyspace_name())
        }) {
            let (entry, bytes) = store::copy_response(key.clone(), &get)?;
            self.state.lock_store().fill(ticket, entry, bytes);
        }
        Ok(Entry::from_wire(key, get))
    }
}

fn check_options(keyspace: &Keyspace, options: &CacheOptions) -> Result<(), Error> {
    let read = keyspace.read_options();
    let spans_zones = matches!(
        read.level,
        ReadLevel::Session | ReadLevel::Bounded(_) | ReadLevel::Zones(_)
    );
    if spans_zones
        || !keyspace
            .client()
            .request_tokens(&read.session)
            .token
            .is_empty()
    {
        let message = "cannot create the cache with these read options: use the read level `linearizable` or `eventual`, and no \
            session token. Session tokens and the levels `session`, `bounded` and `zones` can depend on writes in other zones, but \
            the cache tracks changes in one zone only";
        return Err(Error::invalid(message));
    }
    if options.bytes == 0 || options.max_age < Duration::from_millis(1) {
        return Err(Error::invalid(format!(
            "invalid cache options ({} bytes, max_age {:?}): the size must be greater than 0 and max_age at least 1 ms",
            options.bytes, options.max_age
        )));
    }
    Ok(())
}
