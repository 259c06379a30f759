//! The `Touched` RPC, which returns the keys that a client's cache must invalidate. It waits until
//! a local replica has changed, and then queries the leader of every shard.
//!
//! Invariant: the leaders are queried after the wait that the response reports in `waited_ms`.
//! Waiting only reduces the number of queries; no guarantee depends on it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::api::cache_invalidation::{ChangePosition, InvalidatedKeys, InvalidationQuery};
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::api::watch::WatchSelection;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_proto::kv::v1 as kv;
use tokio::time::sleep;

use super::call_context::ReadersCallContext;
use crate::access::{Authorized, ProtectedResource};
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::watch_revisions::{self, ShardPositions};
use crate::core_client::CoreCall;
use crate::limits::{
    CACHE_POLL_FALLBACK_WAIT, CACHE_POLL_WAIT_MAX, CACHE_POLL_WAIT_PER_SHARD,
    CACHE_POLL_WATCHERS_MAX,
};
use crate::service::KvService;
use crate::service::client_api::scan::range_end;
use crate::service::size_limit::{ENVELOPE_BYTES, PageBudget};
use crate::usage::RequestKind;

pub(super) async fn poll_invalidations(
    service: &KvService,
    ctx: &ReadersCallContext,
    request: &kv::TouchedRequest,
) -> Result<kv::TouchedResponse, ApiError> {
    let arrived = Instant::now();
    let catalog = service.calls.cluster.catalog();
    let scope = ctx.scope(service, &catalog, &request.keyspace)?;
    authorize_prefix(&scope, &request.prefix)?;

    if let Some(after) = decode_revision(&scope, &request.revision) {
        let wait = Duration::from_millis(request.wait_ms.into()).min(CACHE_POLL_WAIT_MAX);
        wait_for_change(service, &scope, &after, wait.min(ctx.timeout / 2)).await?;
    }
    let waited = arrived.elapsed();
    // Look up the keyspace again, because it may have been altered or replaced during the wait.
    let catalog = service.calls.cluster.catalog();
    let scope = ctx.scope(service, &catalog, &request.keyspace)?;
    let requests = shard_requests(&scope, request, authorize_prefix(&scope, &request.prefix)?);
    let results = service
        .calls
        .call_all(requests, ctx.timeout.saturating_sub(waited))
        .await;
    let touched = results.into_iter().map(|result| match result {
        Ok(Response::Read(ReadResult::Invalidation(touched))) => Ok(touched),
        Ok(_) => Err(ApiError::unexpected_response()),
        Err(error) => Err(ApiError::from_core_with_names(error, &catalog)),
    });
    Ok(kv::TouchedResponse {
        waited_ms: u32::try_from(waited.as_millis()).unwrap_or(0),
        ..merge_results(&scope, ctx, touched.collect::<Result<_, _>>()?)
    })
}

fn authorize_prefix(scope: &RequestScope<'_>, prefix: &[u8]) -> Result<Authorized, ApiError> {
    if prefix.len() > KEY_SIZE_BYTES_MAX {
        return Err(ApiError::too_large(
            "KEY_TOO_LARGE",
            "prefix",
            prefix.len(),
            KEY_SIZE_BYTES_MAX,
        ));
    }
    let end = range_end(prefix, &Bytes::new());
    let range = ProtectedResource::Range(scope.keyspace, (prefix, end.as_deref()));
    scope.permissions.authorize(Permission::Read, range)
}

fn shards(scope: &RequestScope<'_>) -> impl Iterator<Item = ShardId> + use<> {
    (0..scope.keyspace.shards).map(ShardId)
}

/// Encodes the token that records up to which change a client's cache is current: one byte for the
/// keyspace's conflict policy, followed by `positions` in the format of a watch's resume token. A
/// change of the policy invalidates the token, because it can change the result of reading any key.
fn encode_revision(scope: &RequestScope<'_>, positions: &ShardPositions) -> Bytes {
    let policy_byte = [u8::from(scope.conflict_policy().is_lww())];
    [
        &policy_byte[..],
        &watch_revisions::seal(scope, scope.zone, positions),
    ]
    .concat()
    .into()
}

fn decode_revision(scope: &RequestScope<'_>, revision: &[u8]) -> Option<ShardPositions> {
    let sealed = revision.strip_prefix(&[u8::from(scope.conflict_policy().is_lww())])?;
    watch_revisions::open(scope, scope.zone, sealed, shards(scope)).ok()
}

async fn wait_for_change(
    service: &KvService,
    scope: &RequestScope<'_>,
    after: &ShardPositions,
    wait: Duration,
) -> Result<(), ApiError> {
    let pause = sleep(wait.min(CACHE_POLL_WAIT_PER_SHARD * u32::from(scope.keyspace.shards)));
    let mut closing = service.calls.status.lifecycle.watch_closing();
    let changed = async { tokio::join!(wait_for_local_change(service, scope, after), pause) };
    tokio::select! {
        _ = tokio::time::timeout(wait, changed) => Ok(()),
        _ = closing.wait_for(|closing| *closing) => Err(ApiError::draining()),
    }
}

/// Waits until a replica on this node has a change later than its shard's entry in `after`. If this
/// node would not be notified of every change, returns after a short delay instead.
async fn wait_for_local_change(
    service: &KvService,
    scope: &RequestScope<'_>,
    after: &ShardPositions,
) {
    let (keyspace, all): (_, BTreeSet<ShardId>) = (scope.keyspace.id, shards(scope).collect());
    let groups = service.serving_groups(scope.catalog, keyspace, &all);
    let registration = service.calls.cores.change_notifier().register(
        keyspace,
        all,
        WatchSelection::Prefix(bytes::Bytes::new()),
        CACHE_POLL_WATCHERS_MAX,
    );
    if let (Ok(groups), Some(registration)) = (groups, registration) {
        // A new registration reports all shards as changed, so discard that initial set.
        drop(registration.take_changed());
        while let Ok(current) = service.current_positions(groups.clone()).await {
            let is_past =
                |(local, known): (&ChangePosition, &ChangePosition)| local.is_after(*known);
            if current.values().zip(after.values()).any(is_past) {
                return;
            }
            drop(registration.wait_for_change().await);
        }
    }
    sleep(CACHE_POLL_FALLBACK_WAIT).await;
}

fn shard_requests(
    scope: &RequestScope<'_>,
    request: &kv::TouchedRequest,
    authorized: Authorized,
) -> Vec<CoreCall> {
    let after = decode_revision(scope, &request.revision).unwrap_or_default();
    let keyspace = scope.keyspace.id;
    let call = |shard: ShardId| {
        let touched = InvalidationQuery {
            shard,
            prefix: request.prefix.clone(),
            after: after.get(&shard).copied(),
        };
        let read = Read {
            keyspace,
            level: ReadLevel::Linearizable,
            query: Query::Invalidation(touched),
            session: None,
        };
        CoreCall {
            kind: RequestKind::Invalidation,
            keyspace,
            shard,
            request: read.into(),
            authorized,
        }
    };
    shards(scope)
        .map(|shard| call(shard).with_forwarding(request.forward))
        .collect()
}

/// Merges the changed keys of all shards into one response. If a shard cannot list its changed
/// keys, or the keys do not fit in one message, the response instructs the client to discard
/// everything that it has cached.
fn merge_results(
    scope: &RequestScope<'_>,
    ctx: &ReadersCallContext,
    touched: Vec<InvalidatedKeys>,
) -> kv::TouchedResponse {
    let positions = shards(scope).zip(touched.iter().map(|one| one.through));
    let revision = encode_revision(scope, &positions.collect());
    let mut budget = PageBudget::new(ctx.size_limit, revision.len() + ENVELOPE_BYTES);
    let keys: Option<Vec<Vec<Bytes>>> = touched.into_iter().map(|one| one.keys).collect();
    let keys = keys.map(|keys| keys.concat());
    let keys = keys.filter(|keys| keys.iter().all(|key| budget.try_add(key.len())));
    kv::TouchedResponse {
        everything: keys.is_none(),
        keys: keys.unwrap_or_default(),
        revision,
        waited_ms: 0,
    }
}
