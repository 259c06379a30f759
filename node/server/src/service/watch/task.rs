//! The task that streams changes to one watching client, through changes of the keyspace's groups.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::feed::{FeedCursor, FeedPage};
use meridian_core::api::store_validity::StoreValidity;
use meridian_core::api::watch::{
    ChangesQuery, ChangesRequest, WatchPageLimits, WatchResult, WatchSelection, WatchedChange,
};
use meridian_core::catalog::Catalog;
use meridian_core::error::EffectStatus;
use meridian_core::ids::{GroupId, ShardId};
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use meridian_core::reads::feed_position::FeedPosition;
use meridian_proto::kv::v1 as kv;
use prost::Message as _;

use super::change_source::ChangeSource;
use super::queue::EventSender;
use super::stalled_node::check_idle_watch;
use super::watched_shards;
use crate::access::{Permissions, Principal};
use crate::api_error::ApiError;
use crate::convert::feed_revisions;
use crate::convert::maps::require_whole;
use crate::convert::request_scope::RequestScope;
use crate::cores::change_notifier::WatcherRegistration;
use crate::limits::{
    PAGE_BYTES_MAX, WATCH_PAGE_BYTES, WATCH_PAGE_CHANGES, WATCH_PROGRESS_INTERVAL,
    WATCH_SKIPPED_MAX,
};
use crate::memory::BufferCharge;
use crate::service::KvService;
use crate::service::size_limit::{ENVELOPE_BYTES, PageBudget};

/// Maximum number of shards that are read in one batch. It bounds the memory that one watcher uses.
const SHARDS_PER_READ: usize = 8;

const PAGE_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: WATCH_PAGE_CHANGES,
    bytes: WATCH_PAGE_BYTES,
};

/// The limits of a read that only checks a cursor, and converts it to the group.
const CHECK_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: 0,
    bytes: 0,
};

/// The state of one watch.
pub(super) struct WatchTask {
    pub(super) service: KvService,
    pub(super) principal: Principal,
    pub(super) catalog: Arc<Catalog>,
    pub(super) groups: BTreeMap<ShardId, GroupId>,
    pub(super) source: ChangeSource,
    pub(super) selection: WatchSelection,
    pub(super) position: FeedPosition,
    /// The revision from which the client has resumed, if any.
    pub(super) from: Bytes,
    pub(super) registration: WatcherRegistration,
    pub(super) sender: EventSender,
    /// The number of changes to unwatched keys since the client was last sent a revision.
    pub(super) skipped: u64,
    /// For each shard that has more changes, the time at which the zone logged its last page.
    pub(super) pending_since_ms: BTreeMap<ShardId, u64>,
    /// Whether a map that is too large for one value is reported without its fields.
    pub(super) lists_large_maps: bool,
}

impl WatchTask {
    /// Runs the watch until it fails, and returns the error. A watch never completes successfully.
    pub(super) async fn run(mut self) -> ApiError {
        let status = Arc::clone(&self.service.calls.status);
        let (mut closing, mut validity) = (
            status.lifecycle.watch_closing(),
            status.store.watch_validity(),
        );
        let invalidated = async {
            drop(
                validity
                    .wait_for(|found| *found != StoreValidity::Valid)
                    .await,
            );
            status.store.invalid_reason().unwrap_or_default()
        };
        tokio::select! {
            ended = self.stream_changes() => match ended {
                Err(error) => error,
                Ok(never) => match never {},
            },
            _ = closing.wait_for(|closing| *closing) => ApiError::draining(),
            reason = invalidated => ApiError::not_admitted(reason),
        }
    }

    async fn stream_changes(&mut self) -> Result<Infallible, ApiError> {
        self.start().await?;

        let mut behind = BTreeSet::new();
        let mut last_read = None;
        loop {
            let changed = if behind.is_empty() {
                self.wait_for_changes().await?
            } else {
                self.registration.take_changed()
            };
            behind.extend(changed);
            self.refresh_catalog()?;
            behind.retain(|shard| self.groups.contains_key(shard));

            // Busy shards must not keep the later ones from being read.
            let mut batch: Vec<ShardId> = behind.iter().copied().collect();
            batch.sort_by_key(|shard| Some(*shard) <= last_read);
            batch.truncate(SHARDS_PER_READ);
            last_read = batch.last().copied();
            for (shard, page, charge) in self.read_pages(&batch, PAGE_LIMITS).await? {
                // The page is counted again when it becomes a message.
                drop(charge);
                if !self.send_page(shard, page).await? {
                    behind.remove(&shard);
                }
            }
        }
    }

    /// Sends the first message, and checks every shard for a gap. A resumed watch that receives a second message
    /// therefore knows that this zone can serve it.
    async fn start(&mut self) -> Result<(), ApiError> {
        if !self.from.is_empty() {
            self.sender
                .send(self.message(Vec::new(), self.from.clone()))
                .await?;
        }

        let shards: Vec<ShardId> = self.groups.keys().copied().collect();
        let pages = self.read_pages(&shards, CHECK_LIMITS).await?;
        self.position.cursors.extend(
            pages
                .into_iter()
                .map(|(shard, page, _)| (shard, page.through)),
        );

        if self.from.is_empty() {
            self.send_events(Vec::new()).await?;
        }
        Ok(())
    }

    /// Waits for changes, and returns the shards to read.
    ///
    /// If nothing changes for a while, this sends the client its current revision, unless
    /// the queue to the client is full. It then returns all shards, so that a missed notification
    /// cannot hide a change for long, or fails if this node receives no changes.
    async fn wait_for_changes(&mut self) -> Result<BTreeSet<ShardId>, ApiError> {
        let changed = self.registration.wait_for_change();
        if let Ok(changed) = tokio::time::timeout(WATCH_PROGRESS_INTERVAL, changed).await {
            return Ok(changed);
        }

        if let Ok(revision) = self.revision() {
            self.sender.send_or_drop(self.message(Vec::new(), revision));
        }
        check_idle_watch(&self.service.calls.status.health(), self.scope()?.keyspace)?;
        Ok(self.groups.keys().copied().collect())
    }

    /// Switches the watch to the latest cluster metadata, in which the keyspace may have been
    /// deleted or replaced, or a shard's Raft group recreated.
    fn refresh_catalog(&mut self) -> Result<(), ApiError> {
        let catalog = self.service.calls.cluster.catalog();
        if catalog.revision == self.catalog.revision {
            return Ok(());
        }
        let lineage = self.scope()?.keyspace.lineage;
        self.catalog = Arc::clone(&catalog);

        let mut open = catalog.open_keyspaces();
        if let Some(successor) =
            open.find(|other| other.lineage == lineage && other.id != self.position.keyspace)
        {
            let shards = watched_shards(&catalog, successor, &self.selection);
            let position = self.position.continue_in(successor, shards.iter().copied());
            self.position = position.map_err(feed_revisions::mismatch_error)?;
            self.registration.move_to(successor.id, shards);
            self.source.forget_groups();
            self.pending_since_ms.clear();
        }

        self.principal
            .permissions()
            .check_route(self.scope()?.keyspace)?;
        let shards = self.position.cursors.keys().copied().collect();
        self.groups = self
            .service
            .serving_groups(&catalog, self.position.keyspace, &shards)?;
        Ok(())
    }

    fn scope(&self) -> Result<RequestScope<'_>, ApiError> {
        let keyspace = self.catalog.keyspaces.get(&self.position.keyspace);
        Ok(RequestScope {
            catalog: &self.catalog,
            keyspace: keyspace.ok_or_else(|| ApiError::from_core(Error::KeyspaceNotFound))?,
            zone: self.service.calls.cluster.local.zone,
            times: self.service.calls.cluster.clock.times(),
            permissions: Permissions::none(),
        })
    }

    /// Reads the next page of changes of each of `shards`.
    async fn read_pages(
        &mut self,
        shards: &[ShardId],
        limits: WatchPageLimits,
    ) -> Result<Vec<(ShardId, FeedPage, BufferCharge)>, ApiError> {
        let queries = shards.iter().map(|shard| self.query(*shard, limits));
        let queries: Vec<_> = queries
            .collect::<Option<_>>()
            .ok_or_else(ApiError::compacted)?;

        let expected_bytes = VALUE_SIZE_BYTES_MAX.max(queries.len() * limits.bytes);
        let _space = self.service.client_buffers.reserve(expected_bytes).await;
        let results = self.source.read(&self.catalog, queries).await?;

        let charged = results.into_iter().map(|(shard, result)| {
            let group = self
                .groups
                .get(&shard)
                .ok_or_else(|| ApiError::no_replica(shard))?;
            let page = into_page(*group, result)?;
            let charge = self.sender.account.charge(page.size_bytes());
            Ok((shard, page, charge))
        });
        charged.collect()
    }

    /// Returns the query for a shard's next page, or `None` if the watch cannot continue.
    fn query(&mut self, shard: ShardId, limits: WatchPageLimits) -> Option<ChangesQuery> {
        let (group, selection) = (*self.groups.get(&shard)?, self.selection.clone());
        let request = self
            .position
            .request(&self.catalog, group, selection, limits)?;
        Some(ChangesQuery {
            group,
            request: ChangesRequest::Feed(Box::new(request)),
        })
    }

    /// Sends a page of changes to the client, and returns whether the shard has more changes.
    async fn send_page(&mut self, shard: ShardId, page: FeedPage) -> Result<bool, ApiError> {
        self.pending_since_ms
            .extend(page.first_logged_ms.map(|since_ms| (shard, since_ms)));
        self.registration
            .set_pending_since(self.oldest_pending_ms());

        let events = self.emit_events(shard, page.events)?;
        let change = page.through.position.change;
        let before = self.position.cursors.insert(shard, page.through);
        if let Some(before) = before.filter(|_| events.is_empty()) {
            self.skipped = self
                .skipped
                .saturating_add(change.saturating_sub(before.position.change));
        }
        if !events.is_empty() || self.skipped > WATCH_SKIPPED_MAX {
            self.send_events(events).await?;
        }

        if !page.more {
            self.pending_since_ms.remove(&shard);
            self.registration
                .set_pending_since(self.oldest_pending_ms());
        }
        Ok(page.more)
    }

    fn oldest_pending_ms(&self) -> Option<u64> {
        self.pending_since_ms.values().copied().min()
    }

    /// Converts one shard's changes to watch events, and advances the watch past them. Each event
    /// carries the revision from which a watch continues after it.
    fn emit_events(
        &mut self,
        shard: ShardId,
        changes: Vec<(WatchedChange, FeedCursor)>,
    ) -> Result<Vec<kv::WatchEvent>, ApiError> {
        let mut events = Vec::with_capacity(changes.len());
        for (change, cursor) in changes {
            if !self.lists_large_maps {
                require_whole(&change.key, change.content.map(), EffectStatus::None)?;
            }
            self.position.cursors.insert(shard, cursor);
            let scope = self.scope()?;
            events.push(scope.watch_event(change, feed_revisions::seal(&scope, &self.position)));
        }
        Ok(events)
    }

    fn revision(&self) -> Result<Bytes, ApiError> {
        Ok(feed_revisions::seal(&self.scope()?, &self.position))
    }

    fn message(&self, events: Vec<kv::WatchEvent>, revision: Bytes) -> kv::WatchResponse {
        kv::WatchResponse {
            events,
            revision,
            served_by: Some(self.service.calls.cluster.local.served_by()),
            pending_since_ms: self.oldest_pending_ms().unwrap_or(0),
        }
    }

    async fn send_events(&mut self, events: Vec<kv::WatchEvent>) -> Result<(), ApiError> {
        self.skipped = 0;
        let mut batches = split_into_batches(events);
        let last = batches.pop().unwrap_or_default();
        for batch in batches {
            let through = batch.last().map(|event| event.revision.clone());
            let message = self.message(batch, through.unwrap_or_default());
            self.sender.send(message).await?;
        }
        let message = self.message(last, self.revision()?);
        self.sender.send(message).await
    }
}

fn into_page(group: GroupId, result: WatchResult) -> Result<FeedPage, ApiError> {
    match result {
        WatchResult::Feed(page) => Ok(*page),
        WatchResult::Compacted(_) => Err(ApiError::compacted()),
        WatchResult::Page { .. } | WatchResult::NoReplica | WatchResult::Inheritance(_) => {
            Err(ApiError::no_replica(group.shard))
        }
    }
}

/// Splits `events`, in order, into batches that each fit in one message. Always returns at least
/// one batch.
fn split_into_batches(events: Vec<kv::WatchEvent>) -> Vec<Vec<kv::WatchEvent>> {
    let (mut batches, mut batch) = (Vec::new(), Vec::new());
    let new_budget = || PageBudget::new(PAGE_BYTES_MAX, ENVELOPE_BYTES);
    let mut budget = new_budget();
    for event in events {
        let bytes = event.encoded_len();
        if !budget.try_add(bytes) {
            batches.push(std::mem::take(&mut batch));
            budget = new_budget();
            budget.try_add(bytes);
        }
        batch.push(event);
    }
    batches.push(batch);
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_split_in_order_into_messages_within_the_size_limit() {
        let event = |n: usize| kv::WatchEvent {
            key: vec![0; n].into(),
            value: vec![0; 1 << 20].into(),
            ..kv::WatchEvent::default()
        };
        let batches = split_into_batches((1..=7).map(event).collect());
        let keys =
            |batch: &Vec<kv::WatchEvent>| batch.iter().map(|event| event.key.len()).collect();
        let keys: Vec<Vec<usize>> = batches.iter().map(keys).collect();
        assert_eq!(keys, [vec![1, 2], vec![3, 4], vec![5, 6], vec![7]]);
        assert_eq!(super::split_into_batches(Vec::new()), [Vec::new()]);
    }
}
