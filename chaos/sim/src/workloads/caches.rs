//! Simulated clients with caches, one for each shard in each zone.
//!
//! Each client alternates between polling for invalidations and scanning all keys of its shard.
//! `checkers::caches` checks that every change is covered by an invalidation.

use bytes::Bytes;
use meridian_core::api::cache_invalidation::{ChangePosition, InvalidationQuery};
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, Request, Response, ScanFilter,
};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::SCAN_KEYS_MAX;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::violation::CheckerResult;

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
pub(super) struct CacheClients {
    rng: SmallRng,
    clients: Vec<CacheClient>,
}

#[derive(Debug)]
struct CacheClient {
    zone: usize,
    shard: ShardId,
    after: Option<ChangePosition>,
    scans_next: bool,
    pending: Option<CallId>,
    /// The greatest wall-clock reading on any node at the moment when the pending request was sent.
    sent_ms: u64,
    /// The keyspace to which the last request was routed.
    keyspace: KeyspaceId,
    checker: CacheChecker,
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

impl CacheClients {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let zones = (0..usize::from(scenario.topology.zones)).filter(|_| scenario.has_caches);
        let slots = zones.flat_map(|zone| (0..scenario.shards).map(move |shard| (zone, shard)));
        let cache = |(zone, shard)| CacheClient {
            zone,
            shard: ShardId(shard),
            after: None,
            scans_next: false,

            pending: None,
            sent_ms: 0,
            keyspace: KeyspaceId::DEFAULT,
            checker: CacheChecker::default(),
        };
        Self {
            rng: RngStreams::new(scenario.seed).stream("caching", 0),
            clients: slots.map(cache).collect(),
        }
    }

    fn wake_cache_client(&mut self, port: &mut Port<'_>, index: usize) {
        let Some(zone) = self.clients.get(index).map(|cache| cache.zone) else {
            return;
        };
        if port.cluster.is_healing || port.cluster.nodes.in_zone(zone).is_empty() {
            return;
        }
        let choice = self.rng.index(16);
        let node = port.cluster.nodes.pick_in(zone, choice);
        let latest_ms = latest_clock_ms(port);
        let Some(cache) = self.clients.get_mut(index) else {
            return;
        };
        cache.pending = Some(port.send(Call::new(index, node, cache.next_request(), TIMEOUT_NS)));
        cache.sent_ms = latest_ms;
    }

    /// Records where request `id` is routed. Reads on both sides of a forced promotion
    /// are not ordered (protocol rule 25), so they are not compared.
    fn record_cache_target(&mut self, port: &mut Port<'_>, id: CallId, keyspace: KeyspaceId) {
        let lineage = port.cluster.observer.lineage();
        let mut clients = self.clients.iter_mut();
        if let Some(cache) = clients.find(|cache| cache.pending == Some(id))
            && lineage.era(std::mem::replace(&mut cache.keyspace, keyspace))
                != lineage.era(keyspace)
        {
            cache.checker = CacheChecker::default();
        }
    }

    /// Handles the result of a caching client's request; `None` means a timeout.
    fn on_cache_result(
        &mut self,
        port: &mut Port<'_>,
        id: CallId,
        result: Outcome,
    ) -> CheckerResult {
        let index = id.client();
        let latest_ms = latest_clock_ms(port);
        let cache = self.clients.get_mut(index);
        let Some(cache) = cache.filter(|cache| cache.pending == Some(id)) else {
            return Ok(());
        };
        cache.pending = None;
        if let Some(Ok(Response::Read(read))) = result {
            match cache.on_read(read, latest_ms) {
                Ok(invalidated) => port.cluster.stats.keys_invalidated += invalidated,
                Err(message) => {
                    let message = format!("zone {}, {:?}: {message}", cache.zone + 1, cache.shard);
                    return Err(Violation::new("caches", port.now(), message));
                }
            }
        }
        let pause = self.rng.between(PAUSE_NS.0, PAUSE_NS.1);
        port.wake_after(pause, index);
        Ok(())
    }
}

impl Workload for CacheClients {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        self.wake_cache_client(port, client);
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        self.record_cache_target(port, id, target.keyspace);
        true
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_cache_result(port, id, outcome)
    }
}

/// Returns the greatest current wall-clock time on any node that knows the cluster's agreed
/// time. Reads may hide values whose TTL ends by then.
fn latest_clock_ms(port: &Port<'_>) -> u64 {
    let synced = port
        .cluster
        .nodes
        .iter()
        .filter(|node| node.clock.is_certain());
    let times = synced.map(|node| node.clock.now(port.now()).wall_ms);
    times.max().unwrap_or(0)
}
