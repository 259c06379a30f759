//! The task that streams changes to one watching client, through changes of the keyspace's groups.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::feed_events::EventsPage;
use meridian_core::api::store_validity::StoreValidity;
use meridian_core::api::watch::{
    ChangesQuery, ChangesRequest, WatchPageLimits, WatchResult, WatchSelection,
};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use tokio::time::{Instant, timeout_at};

use super::change_source::ChangeSource;
use super::history_start::served_since_ms;
use super::messages::MessageWriter;
use super::stalled_node::check_idle_watch;
use super::watched_shards;
use crate::access::{Permissions, Principal};
use crate::api_error::ApiError;
use crate::convert::feed_revisions;
use crate::convert::request_scope::RequestScope;
use crate::cores::change_notifier::WatcherRegistration;
use crate::limits::{WATCH_PAGE_BYTES, WATCH_PAGE_CHANGES, WATCH_PROGRESS_INTERVAL};
use crate::memory::BufferCharge;
use crate::service::KvService;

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
    pub(super) messages: MessageWriter,
    /// The revision from which the client has resumed, if any.
    pub(super) from: Bytes,
    pub(super) registration: WatcherRegistration,
    pub(super) wants_states: bool,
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
                Err(error) if error.reason() == Error::KeyspaceNotFound.reason() => ApiError::keyspace_replaced(),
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
            self.send_progress().await?;
        }
    }

    /// Sends the first message, and checks every shard for a gap. A resumed watch that receives a second message
    /// therefore knows that this zone can serve it.
    async fn start(&mut self) -> Result<(), ApiError> {
        if !self.from.is_empty() {
            self.messages.send_start(self.from.clone()).await?;
        }

        let shards: Vec<ShardId> = self.groups.keys().copied().collect();
        let pages = self.read_pages(&shards, CHECK_LIMITS).await?;
        let scope = scope(&self.service, &self.catalog, self.keyspace())?;
        for (shard, page, _) in pages {
            self.messages.advance(&scope, shard, page.through);
        }

        if self.from.is_empty() {
            self.messages.send_events(&scope, Vec::new()).await?;
        }
        Ok(())
    }

    /// Waits for changes, and returns the shards to read. Meanwhile, the client is sent its revision.
    ///
    /// If nothing changes for a while, this returns all shards, so that a missed notification cannot hide a change for long,
    /// or fails if this node receives no changes.
    async fn wait_for_changes(&mut self) -> Result<BTreeSet<ShardId>, ApiError> {
        let idle_at = Instant::now() + WATCH_PROGRESS_INTERVAL;
        while Instant::now() < idle_at {
            let until = idle_at.min(Instant::now() + self.messages.time_to_progress());
            if let Ok(changed) = timeout_at(until, self.registration.wait_for_change()).await {
                return Ok(changed);
            }
            self.send_progress().await?;
        }

        let scope = scope(&self.service, &self.catalog, self.keyspace())?;
        check_idle_watch(&self.service.calls.status.health(), scope.keyspace)?;
        Ok(self.groups.keys().copied().collect())
    }

    async fn send_progress(&mut self) -> Result<(), ApiError> {
        let scope = scope(&self.service, &self.catalog, self.keyspace())?;
        self.messages.send_progress(&scope).await
    }

    /// Switches the watch to the latest cluster metadata, in which the keyspace may have been
    /// deleted or replaced, or a shard's Raft group recreated.
    fn refresh_catalog(&mut self) -> Result<(), ApiError> {
        let catalog = self.service.calls.cluster.catalog();
        if catalog.revision == self.catalog.revision {
            return Ok(());
        }
        let lineage = scope(&self.service, &self.catalog, self.keyspace())?
            .keyspace
            .lineage;
        let before = std::mem::replace(&mut self.catalog, Arc::clone(&catalog));

        let mut open = catalog.open_keyspaces();
        let current = open.find(|other| other.lineage == lineage);
        if let Some(current) =
            current.filter(|one| one.id != self.keyspace() || catalog.level != before.level)
        {
            let shards = watched_shards(&catalog, current, &self.selection);
            let position = self
                .messages
                .position
                .continue_in(current, shards.iter().copied());
            let position = position.map_err(feed_revisions::mismatch_error)?;
            self.messages
                .move_to(&scope(&self.service, &catalog, current.id)?, position);
            self.registration.move_to(current.id, shards);
            self.source.forget_groups();
        }

        let keyspace = scope(&self.service, &catalog, self.keyspace())?.keyspace;
        self.principal.permissions().check_route(keyspace)?;
        let shards = self.messages.position.cursors.keys().copied().collect();
        self.groups = self
            .service
            .serving_groups(&catalog, keyspace.id, &shards)?;
        Ok(())
    }

    const fn keyspace(&self) -> KeyspaceId {
        self.messages.position.keyspace
    }

    /// Reads the next page of changes of each of `shards`.
    async fn read_pages(
        &mut self,
        shards: &[ShardId],
        limits: WatchPageLimits,
    ) -> Result<Vec<(ShardId, EventsPage, BufferCharge)>, ApiError> {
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
            let charge = self.messages.sender.account.charge(page.size_bytes());
            Ok((shard, page, charge))
        });
        charged.collect()
    }

    /// Returns the query for a shard's next page, or `None` if the watch cannot continue.
    fn query(&mut self, shard: ShardId, limits: WatchPageLimits) -> Option<ChangesQuery> {
        let (group, selection) = (*self.groups.get(&shard)?, self.selection.clone());
        let position = &mut self.messages.position;
        let request =
            position.request(&self.catalog, group, selection, limits, self.wants_states)?;
        Some(ChangesQuery {
            group,
            request: ChangesRequest::Events(Box::new(request)),
        })
    }

    /// Sends a page of changes to the client, and returns whether the shard has more changes.
    async fn send_page(&mut self, shard: ShardId, page: EventsPage) -> Result<bool, ApiError> {
        let scope = scope(&self.service, &self.catalog, self.keyspace())?;
        // The shard keeps older changes for a moment, and for as long as another zone needs them.
        let start_ms = served_since_ms(&self.service.calls, &self.catalog, scope.keyspace);
        if page
            .first_logged_ms
            .is_some_and(|logged_ms| logged_ms < start_ms)
        {
            return Err(ApiError::compacted());
        }

        let messages = &mut self.messages;
        messages
            .pending_since_ms
            .extend(page.first_logged_ms.map(|since_ms| (shard, since_ms)));
        self.registration
            .set_pending_since(messages.oldest_pending_ms());

        let events = page.events.into_iter();
        let events: Vec<_> = events
            .map(|event| messages.pass(&scope, shard, event))
            .collect();
        messages.advance(&scope, shard, page.through);
        if !events.is_empty() {
            messages.send_events(&scope, events).await?;
        }

        if !page.more {
            messages.pending_since_ms.remove(&shard);
            self.registration
                .set_pending_since(messages.oldest_pending_ms());
        }
        Ok(page.more)
    }
}

fn scope<'a>(
    service: &KvService,
    catalog: &'a Catalog,
    keyspace: KeyspaceId,
) -> Result<RequestScope<'a>, ApiError> {
    let keyspace = catalog.keyspaces.get(&keyspace);
    Ok(RequestScope {
        catalog,
        keyspace: keyspace.ok_or_else(|| ApiError::from_core(Error::KeyspaceNotFound))?,
        zone: service.calls.cluster.local.zone,
        times: service.calls.cluster.clock.times(),
        permissions: Permissions::none(),
    })
}

fn into_page(group: GroupId, result: WatchResult) -> Result<EventsPage, ApiError> {
    match result {
        WatchResult::Events(page) => Ok(*page),
        WatchResult::Compacted(_) => Err(ApiError::compacted()),
        WatchResult::Page { .. }
        | WatchResult::NoReplica
        | WatchResult::Feed(_)
        | WatchResult::Inheritance(_) => Err(ApiError::no_replica(group.shard)),
    }
}
