//! Simulated clients with caches, one for each shard in each zone.
//!
//! Each client alternates between polling for invalidations and scanning all keys of its shard.
//! `checkers::caches` checks that every change is covered by an invalidation.

use bytes::Bytes;
use meridian_core::api::request::{Answer, Filter, Query, Read, ReadLevel, Request, Response};
use meridian_core::api::touched::{Position, Touched};
use meridian_core::error::Error;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::SCAN_KEYS_MAX;
use rand::rngs::SmallRng;

use super::World;
use super::askers::{CACHING, client_of};
use super::queued::Event;
use crate::checkers::Cached;
use crate::sim::rng::{Draw, MS, SEC, Streams};
use crate::sim::scenario::Scenario;
use crate::sim::violation::Violation;

/// The range of the pause between two requests. It is short, so that a missed invalidation is
/// rarely masked by a later change to the same key.
const PAUSE_NS: (u64, u64) = (20 * MS, 300 * MS);
const TIMEOUT_NS: u64 = SEC;

/// All caching clients of a run.
#[derive(Debug)]
pub(super) struct Caching {
    rng: SmallRng,
    caches: Vec<Cache>,
}

#[derive(Debug)]
struct Cache {
    zone: usize,
    shard: ShardId,
    after: Option<Position>,
    reads_next: bool,
    sent: u64,
    awaited: Option<u64>,
    /// The latest time on any node's clock when the pending request was sent.
    sent_ms: u64,
    held: Cached,
}

impl Caching {
    pub(super) fn new(scenario: &Scenario, streams: Streams) -> Self {
        let zones = (0..usize::from(scenario.topology.zones)).filter(|_| scenario.has_caches);
        let places = zones.flat_map(|zone| (0..scenario.shards).map(move |shard| (zone, shard)));
        let cache = |(zone, shard)| Cache {
            zone,
            shard: ShardId(shard),
            after: None,
            reads_next: false,
            sent: 0,
            awaited: None,
            sent_ms: 0,
            held: Cached::default(),
        };
        Self {
            rng: streams.stream("caching", 0),
            caches: places.map(cache).collect(),
        }
    }
}

impl Cache {
    fn request(&self) -> Request {
        let (shard, after) = (self.shard, self.after);
        let query = if self.reads_next {
            Query::Scan {
                shard,
                from: Bytes::new(),
                to: None,
                limit: SCAN_KEYS_MAX,
                filter: Filter::Live,
                keys_only: false,
            }
        } else {
            let prefix = Bytes::new();
            Query::Touched(Touched {
                shard,
                prefix,
                after,
            })
        };
        Request::Read(Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Linearizable,
            query,
            session: None,
        })
    }

    /// Passes a read result to the cache checker. Returns the number of changed keys that had to be
    /// invalidated, or an error that names a key that was not.
    fn take(&mut self, answer: Answer, latest_ms: u64) -> Result<u64, String> {
        self.reads_next = !self.reads_next;
        if let Answer::Touched(touched) = answer {
            self.after = Some(touched.through);
            return self.held.told(touched.keys);
        }
        if let Answer::Page { keys, more: false } = answer {
            self.held.read(keys, self.sent_ms.max(latest_ms));
        }
        Ok(0)
    }
}

impl World {
    pub(super) fn plan_caching(&mut self) {
        for cache in 0..self.caching.caches.len() {
            let pause = self.caching.rng.between(SEC, 3 * SEC);
            self.queue.after(pause, Event::Cache { cache });
        }
    }

    pub(super) fn ask_for_cache(&mut self, place: usize) {
        let Some(zone) = self.caching.caches.get(place).map(|cache| cache.zone) else {
            return;
        };
        if self.healing || self.nodes_in(zone).is_empty() {
            return;
        }
        let drawn = self.caching.rng.index(16);
        let node = self.some_in(zone, drawn);
        let latest_ms = self.latest_clock_ms();
        let Some(cache) = self.caching.caches.get_mut(place) else {
            return;
        };
        cache.sent += 1;
        let id = CACHING << 32 | u64::try_from(place).unwrap_or(0) << 24 | cache.sent;
        cache.awaited = Some(id);
        cache.sent_ms = latest_ms;
        let arrives = Event::Arrive {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(cache.request()),
        };
        self.queue.after(MS, arrives);
        self.queue.after(TIMEOUT_NS + MS, Event::Silence { id });
    }

    /// Returns the latest time that any node would now use to hide expired versions.
    fn latest_clock_ms(&self) -> u64 {
        let certain = self.nodes.iter().filter(|node| node.clock.is_certain());
        let times = certain.map(|node| node.clock.now(self.queue.now()).wall_ms);
        times.max().unwrap_or(0)
    }

    /// Handles the result of a caching client's request; `None` means a timeout.
    pub(super) fn cache_answer(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let place = usize::try_from(client_of(id).1 >> 24).unwrap_or(usize::MAX);
        let latest_ms = self.latest_clock_ms();
        let cache = self.caching.caches.get_mut(place);
        let Some(cache) = cache.filter(|cache| cache.awaited == Some(id)) else {
            return;
        };
        cache.awaited = None;
        if let Some(Ok(Response::Read(answer))) = result {
            match cache.take(answer, latest_ms) {
                Ok(named) => self.stats.keys_touched += named,
                Err(what) => {
                    let what = format!("zone {}, {:?}: {what}", cache.zone + 1, cache.shard);
                    self.found_wrong = Err(Violation::new("caches", self.queue.now(), what));
                }
            }
        }
        let pause = self.caching.rng.between(PAUSE_NS.0, PAUSE_NS.1);
        self.queue.after(pause, Event::Cache { cache: place });
    }
}
