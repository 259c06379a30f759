//! Simulated watchers, two for each shard in each zone.
//!
//! A watcher acts as the server's watch task does on a node without a replica: it waits for the
//! shard's position to advance, and reads the pages up to it. Each request goes through a random
//! node of the zone, so consecutive pages come from different replicas. `checkers::watches` checks
//! the pages.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Request, Response};
use meridian_core::api::watch::{
    ChangesQuery, ChangesRequest, WatchPageLimits, WatchResult, WatchSelection,
};
use meridian_core::error::Error;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::watch::ChangePosition;
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::keyspace::KEYSPACE_NAME;
use super::request_ids::{WATCHERS, split_attempt_id};
use crate::checkers::WatchChecker;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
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
pub(crate) struct WatchClients {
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
    sent: u64,
    /// The id and the query of the request in flight.
    pending: Option<(u64, ChangesQuery)>,
}

impl WatchClients {
    /// Creates the watchers. They exist in the runs with caching clients, because only those runs
    /// retain changes.
    pub(crate) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        let zones = (0..usize::from(scenario.topology.zones)).filter(|_| scenario.has_caches);
        let slots =
            zones.flat_map(|zone| (0..scenario.shards).flat_map(move |shard| [(zone, shard); 2]));
        let watcher = |(zone, shard)| WatchClient {
            zone,
            shard: ShardId(shard),
            cursor: None,
            has_unread_changes: false,
            sent: 0,
            pending: None,
        };
        Self {
            rng: streams.stream("watching", 0),
            clients: slots.map(watcher).collect(),
            checker: WatchChecker::default(),
        }
    }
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

impl Cluster {
    pub(crate) fn schedule_watchers(&mut self) {
        for watcher in 0..self.watchers.clients.len() {
            let pause = self.watchers.rng.between(SEC, 3 * SEC);
            self.queue.after(pause, Event::WakeWatcher { watcher });
        }
    }

    pub(crate) fn wake_watcher(&mut self, index: usize) {
        let Some((zone, shard)) = self
            .watchers
            .clients
            .get(index)
            .map(|found| (found.zone, found.shard))
        else {
            return;
        };
        if self.is_healing || self.nodes.in_zone(zone).is_empty() {
            return;
        }
        let choice = self.watchers.rng.index(60);
        let node = self.nodes.pick_in(zone, choice);
        let group = self.nodes.catalog_of(node).and_then(|catalog| {
            let keyspace = catalog.keyspace_named(KEYSPACE_NAME)?.id;
            Some(catalog.serving_group(keyspace, shard, zone_id(zone))?.id)
        });
        let Some((watcher, group)) = self.watchers.clients.get_mut(index).zip(group) else {
            return self.pause_watcher(index);
        };
        watcher.sent += 1;
        let id = WATCHERS << 32 | u64::try_from(index).unwrap_or(0) << 24 | watcher.sent;
        let query = watcher.next_query(group);
        watcher.pending = Some((id, query.clone()));
        let request = Box::new(Request::from(Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Eventual,
            query: Query::Changes(Box::new(query)),
            session: None,
        }));
        let timeout_ns = TIMEOUT_NS;
        self.queue.after(
            MS,
            Event::Request {
                node,
                id,
                timeout_ns,
                request,
            },
        );
        self.queue.after(TIMEOUT_NS + MS, Event::Timeout { id });
    }

    /// Handles the result of a watcher's request; `None` means a timeout.
    pub(crate) fn on_watch_result(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let index = (split_attempt_id(id).1 >> 24).saturating_as::<usize>();
        let Some(watcher) = self.watchers.clients.get_mut(index) else {
            return;
        };
        let Some((_, query)) = watcher.pending.take_if(|(pending, _)| *pending == id) else {
            return;
        };
        if let Some(Ok(Response::Read(ReadResult::Changes(result)))) = result {
            match watcher.on_result(&query, result, &mut self.watchers.checker) {
                Ok(events) => self.stats.watch_events += u64::try_from(events).unwrap_or(0),
                Err(message) => {
                    let message = format!("group {}: {message}", query.group);
                    self.deferred_check = Err(Violation::new("watches", self.queue.now(), message));
                }
            }
        }
        self.pause_watcher(index);
    }

    fn pause_watcher(&mut self, watcher: usize) {
        let pause = self.watchers.rng.between(PAUSE_NS.0, PAUSE_NS.1);
        self.queue.after(pause, Event::WakeWatcher { watcher });
    }
}
