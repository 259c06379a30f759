//! Simulated clients with caches, one for each shard in each zone.
//!
//! Each client alternates between polling for invalidations and scanning all keys of its shard.
//! `checkers::caches` checks that every change is covered by an invalidation.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::api::cache_invalidation::{ChangePosition, InvalidationQuery};
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, Request, Response, ScanFilter,
};
use meridian_core::error::Error;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::SCAN_KEYS_MAX;
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::request_ids::{CACHES, split_attempt_id};
use crate::checkers::CacheChecker;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::Violation;

/// The range of the pause between two requests. It is short, so that a missed invalidation is
/// rarely masked by a later change to the same key.
const PAUSE_NS: (u64, u64) = (20 * MS, 300 * MS);
const TIMEOUT_NS: u64 = SEC;

/// All caching clients of a run.
#[derive(Debug)]
pub(crate) struct CacheClients {
    rng: SmallRng,
    clients: Vec<CacheClient>,
}

#[derive(Debug)]
struct CacheClient {
    zone: usize,
    shard: ShardId,
    after: Option<ChangePosition>,
    scans_next: bool,
    sent: u64,
    pending: Option<u64>,
    /// The greatest wall-clock reading on any node at the moment when the pending request was sent.
    sent_ms: u64,
    /// The keyspace to which the last request was routed.
    keyspace: KeyspaceId,
    checker: CacheChecker,
}

impl CacheClients {
    pub(crate) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        let zones = (0..usize::from(scenario.topology.zones)).filter(|_| scenario.has_caches);
        let slots = zones.flat_map(|zone| (0..scenario.shards).map(move |shard| (zone, shard)));
        let cache = |(zone, shard)| CacheClient {
            zone,
            shard: ShardId(shard),
            after: None,
            scans_next: false,
            sent: 0,
            pending: None,
            sent_ms: 0,
            keyspace: KeyspaceId::DEFAULT,
            checker: CacheChecker::default(),
        };
        Self {
            rng: streams.stream("caching", 0),
            clients: slots.map(cache).collect(),
        }
    }
}

impl CacheClient {
    fn next_request(&self) -> Request {
        let (shard, after) = (self.shard, self.after);
        let query = if self.scans_next {
            Query::Scan {
                shard,
                from: Bytes::new(),
                to: None,
                limit: SCAN_KEYS_MAX,
                filter: ScanFilter::Live,
                keys_only: false,
            }
        } else {
            let prefix = Bytes::new();
            Query::Invalidation(InvalidationQuery {
                shard,
                prefix,
                after,
            })
        };
        Request::from(Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Linearizable,
            query,
            session: None,
        })
    }

    /// Passes a read result to the cache checker. Returns the number of changed keys that had to be
    /// invalidated, or an error that names a changed key whose invalidation is missing.
    fn on_read(&mut self, read: ReadResult, latest_ms: u64) -> Result<u64, String> {
        self.scans_next = !self.scans_next;
        if let ReadResult::Invalidation(invalidation) = read {
            self.after = Some(invalidation.through);
            return self.checker.check_invalidation(invalidation.keys);
        }
        if let ReadResult::Page { keys, more: false } = read {
            self.checker.record_read(keys, self.sent_ms.max(latest_ms));
        }
        Ok(0)
    }
}

impl Cluster {
    pub(crate) fn schedule_cache_clients(&mut self) {
        for cache in 0..self.caches.clients.len() {
            let pause = self.caches.rng.between(SEC, 3 * SEC);
            self.queue.after(pause, Event::WakeCache { cache });
        }
    }

    pub(crate) fn wake_cache_client(&mut self, index: usize) {
        let Some(zone) = self.caches.clients.get(index).map(|cache| cache.zone) else {
            return;
        };
        if self.is_healing || self.nodes.in_zone(zone).is_empty() {
            return;
        }
        let choice = self.caches.rng.index(16);
        let node = self.nodes.pick_in(zone, choice);
        let latest_ms = self.latest_clock_ms();
        let Some(cache) = self.caches.clients.get_mut(index) else {
            return;
        };
        cache.sent += 1;
        let id = CACHES << 32 | u64::try_from(index).unwrap_or(0) << 24 | cache.sent;
        cache.pending = Some(id);
        cache.sent_ms = latest_ms;
        let event = Event::Request {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(cache.next_request()),
        };
        self.queue.after(MS, event);
        self.queue.after(TIMEOUT_NS + MS, Event::Timeout { id });
    }

    /// Returns the greatest current wall-clock time on any node that knows the cluster's agreed
    /// time. Reads may hide values whose TTL ends by then.
    fn latest_clock_ms(&self) -> u64 {
        let synced = self.nodes.iter().filter(|node| node.clock.is_certain());
        let times = synced.map(|node| node.clock.now(self.queue.now()).wall_ms);
        times.max().unwrap_or(0)
    }

    /// Records where request `id` is routed, if it is from a caching client. Reads on both sides of a forced promotion
    /// are not ordered (protocol rule 25), so they are not compared.
    pub(crate) fn record_cache_target(&mut self, id: u64, keyspace: KeyspaceId) {
        let lineage = self.observer.lineage();
        let mut clients = self.caches.clients.iter_mut();
        if let Some(cache) = clients.find(|cache| cache.pending == Some(id))
            && lineage.era(std::mem::replace(&mut cache.keyspace, keyspace))
                != lineage.era(keyspace)
        {
            cache.checker = CacheChecker::default();
        }
    }

    /// Handles the result of a caching client's request; `None` means a timeout.
    pub(crate) fn on_cache_result(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let index = (split_attempt_id(id).1 >> 24).saturating_as::<usize>();
        let latest_ms = self.latest_clock_ms();
        let cache = self.caches.clients.get_mut(index);
        let Some(cache) = cache.filter(|cache| cache.pending == Some(id)) else {
            return;
        };
        cache.pending = None;
        if let Some(Ok(Response::Read(read))) = result {
            match cache.on_read(read, latest_ms) {
                Ok(invalidated) => self.stats.keys_invalidated += invalidated,
                Err(message) => {
                    let message = format!("zone {}, {:?}: {message}", cache.zone + 1, cache.shard);
                    self.deferred_check = Err(Violation::new("caches", self.queue.now(), message));
                }
            }
        }
        let pause = self.caches.rng.between(PAUSE_NS.0, PAUSE_NS.1);
        self.queue.after(pause, Event::WakeCache { cache: index });
    }
}
