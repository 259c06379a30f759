//! A cache: what was read is answered from memory until the zone says that it has changed.
//!
//! **Invariant.** An answer from memory shows every write that the zone had acknowledged `max_age` before it was asked for, and every write
//! that this client was told of. That rests on this machine's monotonic clock, and on nobody else's time of day.
//!
//! **What this is not.** One point in time over keys, nor fresher than a linearizable read in the zone.
//!
//! **What to read.** `docs/internals/parallel-reads-and-caches.md`; `held` (what is in memory, pure), `follow` (how it learns), `own` (this client's writes).

mod follow;
mod held;
pub(crate) mod own;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use tokio::sync::watch;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::client::{Client, wrong_kind};
use crate::entry::Entry;
use crate::error::Error;
use crate::keys::bytes_of;
use crate::keyspace::Keyspace;
use crate::options::ReadLevel;
use crate::task::Task;
use follow::Told;
use held::Held;
use own::Memory;

pub use held::CacheStats;

/// How large a cache is, and how old at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// Memory for keys and values; what was read longest ago goes first.
    pub bytes: usize,
    /// A write is shown after this time at the latest; mostly after some milliseconds.
    pub max_age: Duration,
    /// Only keys that begin so are kept, and the right to read those is enough.
    pub prefix: Bytes,
}

/// Reads of a keyspace, from memory where they can be. Clones share it; it ends with the last of them.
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
    memory: Arc<Memory>,
    told: watch::Receiver<Told>,
    _task: Arc<Task>,
}

impl Keyspace {
    /// A cache of so many bytes, none of whose answers is older than `max_age`. Fails where it could never keep anything.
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
    /// A cache at once, within a runtime of tokio; [`Cache::begun`] says whether it works.
    pub fn begin(keyspace: &Keyspace, options: CacheOptions) -> Result<Self, Error> {
        check(keyspace, &options)?;
        let client = keyspace.client().clone();
        let held = Held::new(options.bytes, options.max_age);
        let memory = client
            .inner()
            .caches
            .add((client.keyspace_name(), options.prefix), held);
        let (tell, told) = watch::channel(None);
        let following =
            follow::follow(client.clone(), Arc::clone(&memory), (options.max_age, tell));
        Ok(Self {
            client,
            memory,
            told,
            _task: Arc::new(Task::spawn(following)),
        })
    }

    /// Waits for the zone's first word. An outage is no error: until it is over, every read asks the store.
    pub async fn begun(&self) -> Result<(), Error> {
        drop(self.told.clone().wait_for(Option::is_some).await);
        self.failure()
            .filter(|error| !error.may_pass())
            .map_or(Ok(()), Err)
    }

    /// Why it does not learn of changes at present, if it does not.
    pub fn failure(&self) -> Option<Error> {
        self.told.borrow().clone()?.err()
    }

    /// What a key holds, or that it holds nothing. From memory, `staleness` says how old that may be.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        match self.in_memory(&key) {
            Some(entry) => Ok(entry),
            None => self.read(bytes_of(key)).await,
        }
    }

    /// The same, where nobody need be asked.
    pub fn in_memory(&self, key: impl AsRef<[u8]>) -> Option<Entry> {
        let found = self.memory.held().find(key.as_ref(), Instant::now());
        found.map(|found| found.shown())
    }

    /// How it has done so far.
    pub fn stats(&self) -> CacheStats {
        self.memory.held().stats()
    }

    /// Linearizable: what is older might lack a change that was told already.
    async fn read(&self, key: Bytes) -> Result<Entry, Error> {
        let is_kept = key.starts_with(&self.memory.prefix);
        let ticket = self
            .memory
            .held()
            .ask(is_kept.then_some(&key), Instant::now());
        let get = Operation::Get(wire::Get {
            key: key.clone(),
            level: ReadLevel::Linearizable.to_wire(),
            ..wire::Get::default()
        });
        let (Outcome::Get(mut get), via) = self.client.operate_named(get).await? else {
            return Err(wrong_kind());
        };
        get.served_by.get_or_insert_with(|| via.as_ref().clone());
        // Another zone may lack what this one has told already.
        if let Some(ticket) = ticket.filter(|_| via.zone == self.client.zone()) {
            let (entry, bytes) = held::apart(key.clone(), &get)?;
            self.memory.held().keep(ticket, entry, bytes);
        }
        Ok(Entry::from_wire(key, get))
    }
}

fn check(keyspace: &Keyspace, options: &CacheOptions) -> Result<(), Error> {
    let read = keyspace.read_options();
    let spans_zones = matches!(
        read.level,
        ReadLevel::Session | ReadLevel::Bounded(_) | ReadLevel::Zones(_)
    );
    if spans_zones || !keyspace.client().bear(&read.session).token.is_empty() {
        let message = "a cache tracks changes in one zone only, so it does not support sessions or the read levels session, \
                       bounded and zones: create the cache from a keyspace handle that uses none of these";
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
