//! Simulated watchers, two for each shard in each zone.
//!
//! A watcher acts as the server's watch task does on a node without a replica: it waits for the
//! shard's position to advance, and reads the pages up to it. Each request goes through a random
//! node of the zone, so consecutive pages come from different replicas. `checkers::watches` checks
//! the pages.

use bytes::Bytes;
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::api::watch::{
    ChangesQuery, ChangesRequest, WatchPageLimits, WatchResult, WatchSelection,
};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::watch::ChangePosition;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::checkers::WatchChecker;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;
use crate::violation::Violation;

const PAUSE_NS: (u64, u64) = (20 * MS, 300 * MS);
const TIMEOUT_NS: u64 = SEC;

/// Small pages, so that one replica's page often ends in the middle of another's.
const PAGE_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: 16,
    bytes: 1 << 10,
};

/// All watchers of a run.
#[derive(Debug)]
pub(super) struct WatchClients {
    rng: SmallRng,
    clients: Vec<WatchClient>,
    checker: WatchChecker,
}

#[derive(Debug)]
struct WatchClient {
    zone: usize,
    shard: ShardId,
    /// The watched group, and the position up to which its changes have been delivered.
    cursor: Option<(GroupId, ChangePosition)>,
    has_unread_changes: bool,

    /// The id and the query of the request in flight.
    pending: Option<(CallId, ChangesQuery)>,
}

impl WatchClient {
    fn next_query(&self, group: GroupId) -> ChangesQuery {
        let request = match self.cursor.filter(|(watched, _)| *watched == group) {
            None => ChangesRequest::Position,
            Some((_, after)) if self.has_unread_changes => ChangesRequest::Page {
                after,
                selection: WatchSelection::Prefix(Bytes::new()),
                limits: PAGE_LIMITS,
            },
            Some((_, known)) => ChangesRequest::NextPosition(known),
        };
        ChangesQuery { group, request }
    }

    /// Handles the result of `query`. Returns the number of events that it delivered.
    fn on_result(
        &mut self,
        query: &ChangesQuery,
        result: WatchResult,
        checker: &mut WatchChecker,
    ) -> Result<usize, String> {
        let (changes, through, more) = match result {
            WatchResult::Page {
                changes,
                through,
                more,
            } => (changes, through, more),
            WatchResult::Compacted(_) => {
                self.cursor = None;
                return Ok(0);
            }
            WatchResult::NoReplica
            | WatchResult::Feed(_)
            | WatchResult::Events(_)
            | WatchResult::Inheritance(_) => {
                return Ok(0);
            }
        };
        let count = changes.len();
        match query.request {
            ChangesRequest::Position => self.cursor = Some((query.group, through)),
            ChangesRequest::NextPosition(_) => self.has_unread_changes = true,
            ChangesRequest::Feed(_)
            | ChangesRequest::Events(_)
            | ChangesRequest::Oldest
            | ChangesRequest::Inheritance(_) => {}
            ChangesRequest::Page { after, .. } => {
                let events = changes
                    .into_iter()
                    .map(|change| (change.number, change.key));
                checker.check_page(query.group, after, through, events)?;
                self.cursor = Some((query.group, through));
                self.has_unread_changes = more;
            }
        }
        Ok(count)
    }
}

impl WatchClients {
    /// Creates the watchers. They exist in the runs with caching clients, because only those runs
    /// retain changes.
    pub(super) fn new(scenario: &Scenario) -> Self {
        let zones = (0..usize::from(scenario.topology.zones)).filter(|_| scenario.has_caches);
        let slots =
            zones.flat_map(|zone| (0..scenario.shards).flat_map(move |shard| [(zone, shard); 2]));
        let watcher = |(zone, shard)| WatchClient {
            zone,
            shard: ShardId(shard),
            cursor: None,
            has_unread_changes: false,

            pending: None,
        };
        Self {
            rng: RngStreams::new(scenario.seed).stream("watching", 0),
            clients: slots.map(watcher).collect(),
            checker: WatchChecker::default(),
        }
    }

    fn wake_watcher(&mut self, port: &mut Port<'_>, index: usize) {
        let Some((zone, shard)) = self
            .clients
            .get(index)
            .map(|found| (found.zone, found.shard))
        else {
            return;
        };
        if port.cluster.is_healing || port.cluster.nodes.in_zone(zone).is_empty() {
            return;
        }
        let choice = self.rng.index(60);
        let node = port.cluster.nodes.pick_in(zone, choice);
        let group = port.cluster.nodes.catalog_of(node).and_then(|catalog| {
            let keyspace = catalog.keyspace_named(KEYSPACE_NAME)?.id;
            Some(catalog.serving_group(keyspace, shard, zone_id(zone))?.id)
        });
        let Some((watcher, group)) = self.clients.get_mut(index).zip(group) else {
            return self.pause_watcher(port, index);
        };
        let query = watcher.next_query(group);
        let read = Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Eventual,
            query: Query::Changes(Box::new(query.clone())),
            session: None,
        };
        watcher.pending = Some((port.send(Call::new(index, node, read, TIMEOUT_NS)), query));
    }

    /// Handles the result of a watcher's request; `None` means a timeout.
    fn on_watch_result(
        &mut self,
        port: &mut Port<'_>,
        id: CallId,
        result: Outcome,
    ) -> CheckerResult {
        let index = id.client();
        let Some(watcher) = self.clients.get_mut(index) else {
            return Ok(());
        };
        let Some((_, query)) = watcher.pending.take_if(|(pending, _)| *pending == id) else {
            return Ok(());
        };
        if let Some(Ok(Response::Read(ReadResult::Changes(result)))) = result {
            match watcher.on_result(&query, result, &mut self.checker) {
                Ok(events) => port.cluster.stats.watch_events += u64::try_from(events).unwrap_or(0),
                Err(message) => {
                    let message = format!("group {}: {message}", query.group);
                    return Err(Violation::new("watches", port.now(), message));
                }
            }
        }
        self.pause_watcher(port, index);
        Ok(())
    }

    fn pause_watcher(&mut self, port: &mut Port<'_>, watcher: usize) {
        let pause = self.rng.between(PAUSE_NS.0, PAUSE_NS.1);
        port.wake_after(pause, watcher);
    }
}

impl Workload for WatchClients {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        self.wake_watcher(port, client);
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_watch_result(port, id, outcome)
    }
}
