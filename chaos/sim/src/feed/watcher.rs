//! One watcher's position in a keyspace, and what it has received.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::Dot;
use meridian_core::api::feed_events::{EventsPage, WatchCursor};
use meridian_core::api::watch::{ChangesQuery, ChangesRequest, WatchPageLimits, WatchSelection};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{GroupId, ShardId};
use meridian_core::reads::feed_position::FeedPosition;

use super::contents::{self, Contents};
use super::typed_writes;
use crate::cluster::client_events::CallId;
use crate::node::zone_id;
use crate::workloads::retries;

/// Small pages, so that a watcher is often behind.
const PAGE_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: 16,
    bytes: 1 << 10,
};

/// An event that a watcher has received.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) key: Bytes,
    pub(crate) dot: Dot,
    pub(crate) is_expiry: bool,
    /// Whether a predecessor of the serving group has logged it.
    pub(crate) is_inherited: bool,
    /// How often the watcher had changed the group of a shard by then.
    pub(crate) moves: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Watcher {
    /// The new writes and expiries of the plain keys.
    pub(crate) events: Vec<Received>,
    /// The states, if the watcher asks for them.
    pub(crate) copy: Option<Contents>,
    /// The zones that have reported a gap.
    pub(crate) gaps: BTreeSet<usize>,
    pub(crate) position: Option<FeedPosition>,
    pub(crate) node: usize,
    pub(crate) moves: u64,
    pub(crate) requests: usize,
    /// The request in flight, and its group.
    pub(crate) pending: Option<(CallId, GroupId)>,
    /// The end of a pause.
    pub(crate) wake_ns: u64,
}

impl Watcher {
    pub(crate) fn has_started(&self) -> bool {
        self.position.as_ref().is_some_and(|position| {
            let named = position
                .cursors
                .values()
                .filter(|cursor| cursor.feed.delivered.is_some());
            named.count() == usize::from(position.shards)
        })
    }

    /// Returns the query for the next shard, unless a node of `zone` with `catalog` cannot serve it.
    pub(crate) fn next_query(
        &mut self,
        catalog: &Catalog,
        name: &str,
        zone: usize,
    ) -> Option<ChangesQuery> {
        let keyspace = catalog.keyspace_named(name)?;
        let position = self.position.get_or_insert_with(|| FeedPosition {
            keyspace: keyspace.id,
            shards: keyspace.shards,
            catalog_revision: catalog.revision,
            cursors: BTreeMap::new(),
        });
        if position.keyspace != keyspace.id {
            *position = position
                .continue_in(keyspace, (0..keyspace.shards).map(ShardId))
                .ok()?;
        }

        self.requests += 1;
        let shard = (0..keyspace.shards)
            .map(ShardId)
            .nth(self.requests % usize::from(keyspace.shards))?;
        let group = catalog.serving_group(keyspace.id, shard, zone_id(zone))?.id;
        if !position.cursors.contains_key(&shard) {
            return Some(ChangesQuery {
                group,
                request: ChangesRequest::Position,
            });
        }
        let Some(request) = position.request(
            catalog,
            group,
            WatchSelection::Prefix(Bytes::new()),
            PAGE_LIMITS,
            self.copy.is_some(),
        ) else {
            self.gaps.insert(zone);
            return None;
        };
        Some(ChangesQuery {
            group,
            request: ChangesRequest::Events(Box::new(request)),
        })
    }

    /// Records the events of a page, or only the first ones, as a consumer does that fails in the middle.
    pub(crate) fn consume(&mut self, group: GroupId, page: EventsPage, taken: Option<usize>) {
        let is_partial = taken.is_some_and(|taken| taken <= page.events.len());
        for event in page.events.into_iter().take(taken.unwrap_or(usize::MAX)) {
            let before = self
                .position
                .as_ref()
                .and_then(|position| position.cursors.get(&group.shard));
            let passed = before
                .filter(|before| before.feed.group == group)
                .map_or(0, |before| before.feed.inherited);
            let (change, is_inherited) = (event.change, event.after.feed.inherited > passed);
            self.advance(group, event.after);
            if let Some((copy, state)) = self.copy.as_mut().zip(event.state) {
                contents::store(copy, change.key.clone(), &state);
            }

            let prefixes = [typed_writes::PREFIX, retries::PREFIX];
            if event.is_repeat
                || prefixes
                    .iter()
                    .any(|one| change.key.starts_with(one.as_bytes()))
            {
                continue;
            }
            self.events.push(Received {
                key: change.key,
                dot: change.dot,
                is_expiry: change.expired,
                is_inherited,
                moves: self.moves,
            });
        }
        if !is_partial {
            self.advance(group, page.through);
        }
    }

    pub(crate) fn advance(&mut self, group: GroupId, cursor: WatchCursor) {
        let before = self
            .position
            .as_mut()
            .and_then(|position| position.cursors.insert(group.shard, cursor));
        self.moves += u64::from(before.is_some_and(|before| before.feed.group != group));
    }
}
