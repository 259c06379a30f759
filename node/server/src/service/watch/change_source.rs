//! Reads a watch's pages of changes: from this node's store where it has a replica, and otherwise
//! from another node's replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::Error;
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::api::watch::{ChangesQuery, ChangesRequest};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::ids::{GroupId, ShardId};
use meridian_core::reads::watch::{self, WatchResult};

use super::remote_poller::RemoteShardPoller;
use crate::access::Authorized;
use crate::api_error::ApiError;
use crate::convert::watch_revisions::ShardPositions;
use crate::core_client::CoreCall;
use crate::limits::WATCH_REMOTE_TIMEOUT;
use crate::service::KvService;
use crate::usage::RequestKind;

/// Delay before a page is read again because the replica that returned it lags behind another one.
const LAGGING_REPLICA_DELAY: Duration = Duration::from_millis(10);

/// The source of one watch's changes.
pub(super) struct ChangeSource {
    service: KvService,
    authorized: Authorized,
    /// Whether a mirror zone reads the changes from the home zone.
    forward: bool,
    /// The pollers of the shards whose last page came from another node.
    pollers: BTreeMap<ShardId, Arc<RemoteShardPoller>>,
}

impl ChangeSource {
    pub(super) const fn new(service: KvService, authorized: Authorized, forward: bool) -> Self {
        Self {
            service,
            authorized,
            forward,
            pollers: BTreeMap::new(),
        }
    }

    /// Stops polling the shards of a keyspace that an alter has replaced.
    pub(super) fn forget_groups(&mut self) {
        self.pollers.clear();
    }

    /// Returns, for each group, the position of the latest change that one of its replicas has
    /// applied.
    pub(super) async fn positions(
        &mut self,
        catalog: &Catalog,
        groups: &BTreeMap<ShardId, GroupId>,
    ) -> Result<ShardPositions, ApiError> {
        let query = |group: &GroupId| ChangesQuery {
            group: *group,
            request: ChangesRequest::Position,
        };
        let results = self
            .read(catalog, groups.values().map(query).collect())
            .await?;
        let position = |(shard, result)| match result {
            WatchResult::Page { through, .. } => Ok((shard, through)),
            WatchResult::Compacted(_)
            | WatchResult::NoReplica
            | WatchResult::Feed(_)
            | WatchResult::Events(_)
            | WatchResult::Inheritance(_) => Err(ApiError::no_replica(shard)),
        };
        results.into_iter().map(position).collect()
    }

    /// Executes one query per shard. The local ones all read one snapshot of the store.
    pub(super) async fn read(
        &mut self,
        catalog: &Catalog,
        queries: Vec<ChangesQuery>,
    ) -> Result<Vec<(ShardId, WatchResult)>, ApiError> {
        let (mut results, mut remote) = (Vec::new(), Vec::new());
        for (query, result) in self.read_local(catalog, queries).await? {
            if result == WatchResult::NoReplica {
                remote.push(query);
            } else {
                self.pollers.remove(&query.group.shard);
                results.push((query.group.shard, result));
            }
        }
        if !remote.is_empty() {
            results.extend(self.read_remote(catalog, remote).await?);
        }
        Ok(results)
    }

    /// Executes the queries against this node's store. A replica that is leaving its group no longer
    /// receives changes, so it counts as missing.
    async fn read_local(
        &self,
        catalog: &Catalog,
        queries: Vec<ChangesQuery>,
    ) -> Result<Vec<(ChangesQuery, WatchResult)>, ApiError> {
        let own = self.service.calls.cluster.local.id;
        let mark_local = |query: ChangesQuery| {
            let id = query.group;
            let group = catalog.group_of(id.keyspace, id.shard, id.zone);
            let is_voter =
                group.is_some_and(|group| catalog.data_nodes(group).any(|node| node == own));
            (query, is_voter)
        };
        let queries: Vec<(ChangesQuery, bool)> = queries.into_iter().map(mark_local).collect();
        let engine = self.service.engine.clone();
        let read = move || -> Result<Vec<(ChangesQuery, WatchResult)>, Error> {
            let view = engine.0.view()?;
            let serve = |(query, is_local)| {
                let result = if is_local {
                    watch::serve_query(&*view, &query)?
                } else {
                    WatchResult::NoReplica
                };
                Ok((query, result))
            };
            queries.into_iter().map(serve).collect()
        };
        super::run_blocking(read)
            .await?
            .map_err(ApiError::from_core)
    }

    async fn read_remote(
        &mut self,
        catalog: &Catalog,
        queries: Vec<ChangesQuery>,
    ) -> Result<Vec<(ShardId, WatchResult)>, ApiError> {
        let groups: Vec<GroupId> = queries.iter().map(|query| query.group).collect();
        let call = |query: ChangesQuery| {
            // The replica may run the previous release.
            let request = if catalog.level < FeatureLevel::FEED_STATES
                && let ChangesRequest::Events(request) = query.request
            {
                ChangesRequest::Feed(Box::new((*request).into()))
            } else {
                query.request
            };
            changes_call(query.group, request, self.authorized).with_forwarding(self.forward)
        };
        let calls = &self.service.calls;
        let responses = calls
            .call_all(
                queries.into_iter().map(call).collect(),
                WATCH_REMOTE_TIMEOUT,
            )
            .await;
        let (mut results, mut is_lagging) = (Vec::new(), false);
        for (group, response) in groups.into_iter().zip(responses) {
            let mut result =
                changes_result(response).map_err(|error| watch_error(error, catalog))?;
            if let WatchResult::Feed(page) = result {
                result = WatchResult::Events(Box::new((*page).into()));
            }
            let subscribe = || self.service.remote_shards.subscribe(calls, group);
            let poller = self.pollers.entry(group.shard).or_insert_with(subscribe);
            // The poller wakes the watcher only once for a change, which another replica may have
            // applied before the one that returned this page.
            let end = match &mut result {
                WatchResult::Page {
                    through,
                    more,
                    changes,
                } => Some((*through, more, changes.is_empty())),
                WatchResult::Events(page) => Some((
                    page.through.feed.position,
                    &mut page.more,
                    page.events.is_empty(),
                )),
                WatchResult::Compacted(_)
                | WatchResult::NoReplica
                | WatchResult::Feed(_)
                | WatchResult::Inheritance(_) => None,
            };
            if let Some((through, more @ false, is_empty)) = end
                && poller.has_changes_after(through)
            {
                *more = true;
                is_lagging |= is_empty;
            }
            results.push((group.shard, result));
        }
        if is_lagging {
            tokio::time::sleep(LAGGING_REPLICA_DELAY).await;
        }
        Ok(results)
    }
}

/// Returns the call that reads `request` from any replica of `group`.
pub(super) fn changes_call(
    group: GroupId,
    request: ChangesRequest,
    authorized: Authorized,
) -> CoreCall {
    CoreCall {
        kind: RequestKind::Watch,
        keyspace: group.keyspace,
        shard: group.shard,
        request: Read {
            keyspace: group.keyspace,
            level: ReadLevel::Eventual,
            query: Query::Changes(Box::new(ChangesQuery { group, request })),
            session: None,
        }
        .into(),
        authorized,
    }
}

/// Extracts the result of a call that `changes_call` built.
pub(super) fn changes_result(response: Result<Response, Error>) -> Result<WatchResult, Error> {
    if let Response::Read(ReadResult::Changes(result)) = response? {
        Ok(result)
    } else {
        let message =
            "internal error: a read of changes returned another kind of result".to_owned();
        Err(Error::InvalidArgument { message })
    }
}

/// Converts the error of a read from another node. If no replica responded, the client must wait for
/// the outage to end, as it does for `NO_QUORUM`.
fn watch_error(error: Error, catalog: &Catalog) -> ApiError {
    let is_outage = matches!(
        error,
        Error::DeadlineExceeded { .. } | Error::NotLeader { .. }
    );
    ApiError::from_core_with_names(if is_outage { Error::NoQuorum } else { error }, catalog)
}
