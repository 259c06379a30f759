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
//! A client can resume on any node where it left off. See `docs/internals/watch.md`.

mod change_source;
mod history_start;
mod key_waiters;
mod messages;
mod queue;
mod remote_poller;
mod stalled_node;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_core::catalog::users::Permission;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_core::reads::watch::{self, WatchSelection};
use meridian_proto::kv::v1 as kv;

use super::KvService;
use crate::access::{Authorized, Permissions, Principal, ProtectedResource, while_authorized};
use crate::api_error::ApiError;
use crate::convert::feed_revisions;
use crate::convert::operations::check_key;
use crate::convert::watch_revisions::ShardPositions;
use crate::limits::{WATCH_MESSAGES_MAX, WATCH_TIMEOUT, WATCHERS_MAX};
use crate::service::keyspace_lookup::find_scope;
use change_source::ChangeSource;
pub(super) use history_start::history_starts;
pub use key_waiters::{ChangeSeen, KeyWaiters};
use messages::MessageWriter;
pub(super) use queue::WatchStream;
pub use remote_poller::RemoteShardPollers;
use stalled_node::check_receives_changes;
use task::WatchTask;

impl KvService {
    /// Authorizes and registers a watch, spawns its task, and returns the stream of responses.
    pub(super) async fn serve_watch(
        &self,
        forward: bool,
        call: tonic::Request<kv::WatchRequest>,
    ) -> Result<WatchStream, ApiError> {
        self.admit()?;
        let account = super::account_of(&call)?;
        let (_, mut extensions, request) = call.into_parts();
        let principal = extensions.remove::<Principal>();
        let principal = principal.ok_or_else(ApiError::login_failed)?;
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, &request.keyspace)?;
        let selection = selection_from_wire(request.keys)?;
        let check = permission_check(scope.keyspace, &selection);
        let authorized = check(&principal.permissions())?;
        let shards = watched_shards(&catalog, scope.keyspace, &selection);
        let keyspace = scope.keyspace.id;
        // A resumed watch first gets the changes that this node has.
        if request.from.is_empty() {
            check_receives_changes(&self.calls.status.health(), keyspace)?;
        }

        let registration = self
            .calls
            .cores
            .change_notifier()
            .register(keyspace, shards.clone(), selection.clone(), WATCHERS_MAX)
            .ok_or_else(|| ApiError::too_many_watchers(WATCHERS_MAX))?;
        let groups = self.serving_groups(&catalog, keyspace, &shards)?;
        let mut source = ChangeSource::new(self.clone(), authorized, forward);
        let current = source.positions(&catalog, &groups).await?;
        let mut position = if request.from.is_empty() {
            feed_revisions::from_change_numbers(&scope, current)?
        } else {
            feed_revisions::open(&scope, &request.from, &shards)?
        };
        if let Some(session) = scope.decode_session(&request.session)? {
            for (shard, cursor) in &mut position.cursors {
                cursor.pending.exposed.join(&session.for_shard(shard.0));
            }
            if request.states {
                position.correct_scan();
            }
        }

        let (sender, receiver) = queue::bounded(WATCH_MESSAGES_MAX, WATCH_TIMEOUT, account);
        let served_by = self.calls.cluster.local.served_by();
        let task = WatchTask {
            service: self.clone(),
            principal: principal.clone(),
            catalog: Arc::clone(&catalog),
            groups,
            source,
            selection,
            messages: MessageWriter::new(
                sender,
                served_by,
                &scope,
                position,
                request.revision_parts,
            ),
            from: request.from,
            registration,
            wants_states: request.states,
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
                ApiError::from_core(catalog.not_served_error(keyspace, *shard, zone))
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

fn watched_shards(
    catalog: &Catalog,
    keyspace: &Keyspace,
    selection: &WatchSelection,
) -> BTreeSet<ShardId> {
    match selection {
        WatchSelection::Key(key) => catalog
            .sharding_of(keyspace.id)
            .map(|sharding| sharding.shard_of(key))
            .into_iter()
            .collect(),
        WatchSelection::Prefix(_) => (0..keyspace.shards).map(ShardId).collect(),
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
