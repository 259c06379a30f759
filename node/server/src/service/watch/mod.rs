//! The `Watch` RPC, which streams the changes of a key or prefix for as long as the client consumes
//! them.
//!
//! Each watcher has a task that reads pages of changes (`change_source`) and puts them into a small
//! bounded queue. The task stops reading while the queue is full, and ends the watch if the client
//! consumes nothing for too long. Pages and messages count against the node's budget for client buffers.
//!
//! Writes never wait for a watcher. The threads that apply them only signal which shards have
//! changed.
//!
//! Every replica of a shard numbers its changes in the same way, so a client can resume on another
//! node where it left off. See `docs/internals/watch.md` and `meridian_core::reads::watch`.

mod change_source;
mod key_waiters;
mod queue;
mod remote_poller;
mod stalled_node;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use meridian_core::Error;
use meridian_core::api::store_validity::StoreValidity;
use meridian_core::api::watch::{ChangesQuery, ChangesRequest};
use meridian_core::catalog::users::Permission;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX};
use meridian_core::reads::watch::{
    self, ChangePosition, WatchPageLimits, WatchResult, WatchSelection, WatchedChange,
};
use meridian_proto::kv::v1 as kv;
use prost::Message as _;
use tonic::Status;

use super::KvService;
use super::size_limit::{ENVELOPE_BYTES, PageBudget};
use crate::access::{Authorized, Permissions, Principal, ProtectedResource, while_authorized};
use crate::api_error::ApiError;
use crate::convert::maps::require_whole;
use crate::convert::operations::check_key;
use crate::convert::request_scope::RequestScope;
use crate::convert::watch_revisions::{self, ShardPositions};
use crate::cores::change_notifier::WatcherRegistration;
use crate::limits::{
    PAGE_BYTES_MAX, WATCH_MESSAGES_MAX, WATCH_PAGE_BYTES, WATCH_PAGE_CHANGES,
    WATCH_PROGRESS_INTERVAL, WATCH_SKIPPED_MAX, WATCH_TIMEOUT, WATCHERS_MAX,
};
use crate::memory::BufferCharge;
use crate::service::keyspace_lookup::find_scope;
use change_source::ChangeSource;
pub use key_waiters::{ChangeSeen, KeyWaiters};
use meridian_core::error::EffectStatus;
use queue::EventSender;
pub use remote_poller::RemoteShardPollers;
use stalled_node::check_receives_changes;

pub(super) type WatchStream = Pin<Box<dyn Stream<Item = Result<kv::WatchResponse, Status>> + Send>>;

/// Maximum number of shards that are read in one batch. It bounds the memory that one watcher uses.
const SHARDS_PER_READ: usize = 8;

const PAGE_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: WATCH_PAGE_CHANGES,
    bytes: WATCH_PAGE_BYTES,
};

/// The state of the task that streams changes to one watching client.
struct WatchTask {
    service: KvService,
    catalog: Arc<Catalog>,
    keyspace: KeyspaceId,
    groups: BTreeMap<ShardId, GroupId>,
    source: ChangeSource,
    selection: WatchSelection,
    positions: ShardPositions,
    registration: WatcherRegistration,
    sender: EventSender,
    /// The number of changes to unwatched keys since the client was last sent a revision.
    skipped: u64,
    /// Whether a map that is too large for one value is reported without its fields.
    lists_large_maps: bool,
}

impl KvService {
    /// Authorizes and registers a watch, spawns its task, and returns the stream of responses.
    pub(super) async fn serve_watch(
        &self,
        forward: bool,
        call: tonic::Request<kv::WatchRequest>,
    ) -> Result<WatchStream, ApiError> {
        self.admit()?;
        let account = super::account_of(&call)?;
        let (metadata, mut extensions, request) = call.into_parts();
        let principal = extensions.remove::<Principal>();
        let principal = principal.ok_or_else(ApiError::login_failed)?;
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, &request.keyspace)?;
        let selection = selection_from_wire(request.keys)?;
        let check = permission_check(scope.keyspace, &selection);
        let authorized = check(&principal.permissions())?;
        let shards = watched_shards(&scope, &selection);
        let keyspace = scope.keyspace.id;
        // A resumed watch first gets the changes that this node has.
        if request.from.is_empty() {
            check_receives_changes(&self.calls.status.health(), keyspace)?;
        }

        let registration = self
            .calls
            .cores
            .change_notifier()
            .register(keyspace, shards.clone(), WATCHERS_MAX)
            .ok_or_else(|| ApiError::too_many_watchers(WATCHERS_MAX))?;
        let groups = self.serving_groups(&catalog, keyspace, &shards)?;
        let mut source = ChangeSource::new(self.clone(), authorized, forward);
        let current = source.positions(&catalog, &groups).await?;
        let positions = if request.from.is_empty() {
            current
        } else {
            watch_revisions::open(&scope, self.calls.cluster.local.zone, &request.from, shards)?
        };
        let (sender, receiver) = queue::bounded(WATCH_MESSAGES_MAX, WATCH_TIMEOUT, account);
        let task = WatchTask {
            service: self.clone(),
            catalog: Arc::clone(&catalog),
            keyspace,
            groups,
            source,
            selection,
            positions,
            registration,
            sender,
            skipped: 0,
            lists_large_maps: metadata.contains_key(meridian_proto::LARGE_MAPS_KEY),
        };
        let stream = receiver.into_stream(task.run());
        let check = move |permissions: &Permissions| check(permissions).map(drop);
        Ok(while_authorized(principal, stream, check))
    }

    /// Returns the Raft group that serves each of `shards` in this zone.
    pub(super) fn serving_groups(
        &self,
        catalog: &Catalog,
        keyspace: KeyspaceId,
        shards: &BTreeSet<ShardId>,
    ) -> Result<BTreeMap<ShardId, GroupId>, ApiError> {
        let zone = self.calls.cluster.local.zone;
        let group = |shard: &ShardId| {
            let record = catalog.serving_group(keyspace, *shard, zone);
            let record = record.ok_or_else(|| {
                let message = catalog.not_served_message(keyspace, *shard, zone);
                ApiError::from_core(Error::InvalidArgument { message })
            })?;
            Ok((*shard, record.id))
        };
        shards.iter().map(group).collect()
    }

    /// Returns, for each shard, the position of the latest change that this node's replica has
    /// applied.
    pub(super) async fn current_positions(
        &self,
        groups: BTreeMap<ShardId, GroupId>,
    ) -> Result<ShardPositions, ApiError> {
        let engine = self.engine.clone();
        let read = move || -> Result<ShardPositions, ApiError> {
            let view = engine.0.view().map_err(storage_error)?;
            let position = |(shard, group)| {
                let current =
                    watch::current_position(&*view, group).map_err(ApiError::from_core)?;
                let current = current.ok_or_else(|| ApiError::no_replica(shard))?;
                Ok((shard, current))
            };
            groups.into_iter().map(position).collect()
        };
        run_blocking(read).await?
    }
}

impl WatchTask {
    /// Runs the watch until it fails, and returns the error. A watch never completes successfully.
    async fn run(mut self) -> ApiError {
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
        self.send_events(Vec::new()).await?;
        let mut behind = BTreeSet::new();
        let mut last_read = None;
        loop {
            let changed = if behind.is_empty() {
                self.wait_for_changes(WATCH_PROGRESS_INTERVAL).await?
            } else {
                self.registration.take_changed()
            };
            behind.extend(changed);
            self.refresh_catalog()?;
            // Busy shards must not keep the later ones from being read.
            let mut batch: Vec<ShardId> = behind.iter().copied().collect();
            batch.sort_by_key(|shard| Some(*shard) <= last_read);
            batch.truncate(SHARDS_PER_READ);
            last_read = batch.last().copied();
            for (shard, page, charge) in self.read_pages(batch).await? {
                // The page is counted again when it becomes a message.
                drop(charge);
                if !self.send_page(shard, page).await? {
                    behind.remove(&shard);
                }
            }
        }
    }

    /// Waits for changes, and returns the shards to read.
    ///
    /// If nothing changes for `idle_timeout`, this sends the client its current revision, unless
    /// the queue to the client is full. It then returns all shards, so that a missed notification
    /// cannot hide a change for long, or fails if this node receives no changes.
    async fn wait_for_changes(
        &mut self,
        idle_timeout: Duration,
    ) -> Result<BTreeSet<ShardId>, ApiError> {
        if let Ok(changed) =
            tokio::time::timeout(idle_timeout, self.registration.wait_for_change()).await
        {
            return Ok(changed);
        }
        if let Ok(revision) = self.revision() {
            self.sender.send_or_drop(self.message(Vec::new(), revision));
        }
        check_receives_changes(&self.service.calls.status.health(), self.keyspace)?;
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
        self.catalog = catalog;
        let mut open = self.catalog.open_keyspaces();
        if open.any(|other| other.lineage == lineage && other.id != self.keyspace) {
            // An alter has replaced the keyspace, and the new one numbers its changes from the start.
            return Err(ApiError::compacted());
        }
        self.scope()?;
        let shards = self.groups.keys().copied().collect();
        self.groups = self
            .service
            .serving_groups(&self.catalog, self.keyspace, &shards)?;
        Ok(())
    }

    fn scope(&self) -> Result<RequestScope<'_>, ApiError> {
        let keyspace = self.catalog.keyspaces.get(&self.keyspace);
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
        shards: Vec<ShardId>,
    ) -> Result<Vec<(ShardId, WatchResult, BufferCharge)>, ApiError> {
        let query = |shard: ShardId| {
            let request = ChangesRequest::Page {
                after: *self.positions.get(&shard)?,
                selection: self.selection.clone(),
                limits: PAGE_LIMITS,
            };
            let group = *self.groups.get(&shard)?;
            Some(ChangesQuery { group, request })
        };
        let queries: Vec<_> = shards.into_iter().filter_map(query).collect();

        let expected_bytes = VALUE_SIZE_BYTES_MAX.max(queries.len() * WATCH_PAGE_BYTES);
        let _space = self.service.client_buffers.reserve(expected_bytes).await;
        let pages = self.source.read(&self.catalog, queries).await?;

        let charged = pages.into_iter().map(|(shard, page)| {
            let charge = self.sender.account.charge(page_bytes(&page));
            (shard, page, charge)
        });
        Ok(charged.collect())
    }

    /// Sends a page of changes to the client, and returns whether the shard has more changes.
    async fn send_page(&mut self, shard: ShardId, page: WatchResult) -> Result<bool, ApiError> {
        match page {
            WatchResult::Page {
                changes,
                through,
                more,
            } => {
                let before = self.positions.get(&shard).copied().unwrap_or_default();
                let passed = through.change.saturating_sub(before.change);
                let events = self.emit_events(shard, through.incarnation, changes)?;
                self.positions.insert(shard, through);
                if events.is_empty() {
                    self.skipped = self.skipped.saturating_add(passed);
                }
                if !events.is_empty() || self.skipped > WATCH_SKIPPED_MAX {
                    self.send_events(events).await?;
                }
                Ok(more)
            }
            WatchResult::Compacted(_) => Err(ApiError::compacted()),
            WatchResult::NoReplica => Err(ApiError::no_replica(shard)),
        }
    }

    /// Converts one shard's changes to watch events, and advances the watch past them. Each event
    /// carries the revision from which a watch continues after it.
    fn emit_events(
        &mut self,
        shard: ShardId,
        incarnation: u32,
        changes: Vec<WatchedChange>,
    ) -> Result<Vec<kv::WatchEvent>, ApiError> {
        let mut events = Vec::with_capacity(changes.len());
        for change in changes {
            if !self.lists_large_maps {
                require_whole(&change.key, change.content.map(), EffectStatus::None)?;
            }
            let number = change.number;
            self.positions.insert(
                shard,
                ChangePosition {
                    incarnation,
                    change: number,
                },
            );
            let revision = self.revision()?;
            events.push(self.scope()?.watch_event(change, revision));
        }
        Ok(events)
    }

    fn revision(&self) -> Result<Bytes, ApiError> {
        let zone = self.service.calls.cluster.local.zone;
        Ok(watch_revisions::seal(&self.scope()?, zone, &self.positions))
    }

    fn message(&self, events: Vec<kv::WatchEvent>, revision: Bytes) -> kv::WatchResponse {
        kv::WatchResponse {
            events,
            revision,
            served_by: Some(self.service.calls.cluster.local.served_by()),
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

fn page_bytes(page: &WatchResult) -> usize {
    let WatchResult::Page { changes, .. } = page else {
        return 0;
    };
    changes
        .iter()
        .map(|change| change.key.len() + change.content.size_bytes())
        .sum()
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

fn selection_from_wire(keys: Option<kv::watch_request::Keys>) -> Result<WatchSelection, ApiError> {
    use kv::watch_request::Keys;
    match keys {
        Some(Keys::Key(key)) => check_key(&key).map(|()| WatchSelection::Key(key)),
        Some(Keys::Prefix(prefix)) if prefix.len() > KEY_SIZE_BYTES_MAX => Err(
            ApiError::too_large("KEY_TOO_LARGE", "prefix", prefix.len(), KEY_SIZE_BYTES_MAX),
        ),
        Some(Keys::Prefix(prefix)) => Ok(WatchSelection::Prefix(prefix)),
        None => Err(ApiError::invalid(
            "INVALID_ARGUMENT",
            "a watch must specify a key or a prefix",
        )),
    }
}

/// Returns a function that checks whether a set of permissions allows reading the watched keys. It
/// is called when the watch starts, and for as long as the watch runs.
fn permission_check(
    keyspace: &Keyspace,
    selection: &WatchSelection,
) -> impl Fn(&Permissions) -> Result<Authorized, ApiError> + Send + 'static {
    let (lineage, name) = (keyspace.lineage, &keyspace.name);
    // Authorization needs only the keyspace's name and lineage. A watch can outlive the keyspace's
    // groups.
    let keyspace = Keyspace::new(lineage, name, keyspace.shards, keyspace.policy.clone());
    let range_end = match selection {
        WatchSelection::Key(_) => Vec::new(),
        WatchSelection::Prefix(prefix) => meridian_storage::prefix_end(prefix),
    };
    let selection = selection.clone();
    move |permissions| {
        let resource = match &selection {
            WatchSelection::Key(key) => ProtectedResource::Key(&keyspace, key),
            WatchSelection::Prefix(prefix) => {
                ProtectedResource::Range(&keyspace, (prefix, Some(&range_end)))
            }
        };
        permissions.authorize(Permission::Read, resource)
    }
}

fn watched_shards(scope: &RequestScope<'_>, selection: &WatchSelection) -> BTreeSet<ShardId> {
    match selection {
        WatchSelection::Key(key) => BTreeSet::from([scope.shard_of(key)]),
        WatchSelection::Prefix(_) => (0..scope.keyspace.shards).map(ShardId).collect(),
    }
}

fn storage_error(error: meridian_storage::StorageError) -> ApiError {
    ApiError::from_core(error.into())
}

async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    match tokio::task::spawn_blocking(read).await {
        Ok(read) => Ok(read),
        // The blocking thread pool is shutting down with the process.
        Err(_) => Err(ApiError::draining()),
    }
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
