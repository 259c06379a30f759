//! The read point (`kv::Moment`): the point in time at which all parts of a parallel scan are read.
//! It is a snapshot opened for the scan (a view), a numbered snapshot of a mirror (a generation),
//! or whichever state a replica currently has.
//!
//! Invariant: a page reflects the point in time that the request specifies, or the request fails
//! with `VIEW_LOST`, or with `BAD_TOKEN` after a shard split.

use bytes::Bytes;
use meridian_core::api::backup::{BackupQuery, BackupSelection};
use meridian_core::api::request::{Query, Read, ReadLevel};
use meridian_core::catalog::Mode;
use meridian_core::catalog::mirror_placement::mirror_replicas;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::{NodeId, ShardId};
use meridian_proto::kv::v1 as kv;

use super::call_context::ReadersCallContext;
use crate::access::ProtectedResource;
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::view_tokens;
use crate::core_client::CoreCall;
use crate::service::{CallContext, KvService};
use crate::usage::RequestKind;

pub(super) async fn open(
    service: &KvService,
    ctx: &ReadersCallContext,
    request: &kv::PartsOpenRequest,
) -> Result<kv::PartsOpenResponse, ApiError> {
    let catalog = service.calls.cluster.catalog();
    let scope = ctx.scope(service, &catalog, &request.keyspace)?;
    scope
        .permissions
        .authorize(Permission::Read, ProtectedResource::AnyKey(scope.keyspace))?;
    let mut moment = kv::Moment {
        zone: scope.zone_name(scope.zone),
        lineage: scope.keyspace.lineage.0,
        keyspace: scope.keyspace.id.0,
        shards: u32::from(scope.keyspace.shards),
        ..kv::Moment::default()
    };
    if !request.any_time {
        pin_read_point(service, ctx, &scope, &mut moment).await?;
    }
    let pins = scope
        .open_view_token(&moment.view)
        .map(|view| view.pins)
        .unwrap_or_default();
    let node_for = |shard: u16| {
        let pinned = pins.get(usize::from(shard)).copied();
        nearest_node(service, &scope, ShardId(shard), pinned).unwrap_or_default()
    };
    Ok(kv::PartsOpenResponse {
        nodes: (0..scope.keyspace.shards).map(node_for).collect(),
        moment: Some(moment),
    })
}

async fn pin_read_point(
    service: &KvService,
    ctx: &ReadersCallContext,
    scope: &RequestScope<'_>,
    moment: &mut kv::Moment,
) -> Result<(), ApiError> {
    let mirror = service
        .calls
        .visible_generation(scope.keyspace, ctx.timeout);
    if let Some(mirror) = mirror.await.map_err(ApiError::from_core)? {
        (moment.generation, moment.time_ms) = (mirror.generation, mirror.cut_ms);
        return Ok(());
    }
    let opened = service.open_view(
        &scope.keyspace.name,
        false,
        CallContext {
            permissions: &ctx.permissions,
            timeout: ctx.timeout,
        },
    );
    (moment.view, moment.time_ms) = (opened.await?.view, scope.times.wall_ms);
    Ok(())
}

/// Returns the name of a node in this zone that can read the shard without forwarding the request,
/// if there is one.
fn nearest_node(
    service: &KvService,
    scope: &RequestScope<'_>,
    shard: ShardId,
    pinned: Option<NodeId>,
) -> Option<String> {
    let (catalog, keyspace) = (scope.catalog, scope.keyspace.id);
    let group = catalog.serving_group(keyspace, shard, scope.zone);
    let replicas = group
        .into_iter()
        .flat_map(|group| catalog.data_nodes(group));
    let cluster = &service.calls.cluster;
    let is_mirror = scope.keyspace.policy.mode == Mode::Snapshot
        && scope.keyspace.policy.home != Some(scope.zone);
    let mirrors = mirror_replicas(catalog, (keyspace, shard), scope.zone).filter(|_| is_mirror);
    let candidates = pinned
        .into_iter()
        .chain(mirrors)
        .chain(cluster.leader_of(keyspace, shard))
        .chain(replicas)
        .filter(|node| {
            *node == cluster.local.id || cluster.reachability.unreachable_for(*node).is_none()
        });
    let mut nodes = candidates.filter_map(|node| catalog.nodes.get(&node));
    nodes
        .find(|node| node.zone == scope.zone)
        .map(|node| node.name.clone())
}

/// Keeps the snapshot that a parallel scan reads from expiring, by sending each shard an empty
/// read, as backups do.
pub(super) async fn renew(
    service: &KvService,
    ctx: &ReadersCallContext,
    request: &kv::PartsKeepRequest,
) -> Result<kv::PartsKeepResponse, ApiError> {
    let catalog = service.calls.cluster.catalog();
    let scope = ctx.scope(service, &catalog, &request.keyspace)?;
    let authorized = scope
        .permissions
        .authorize(Permission::Read, ProtectedResource::AnyKey(scope.keyspace))?;
    let moment = request
        .moment
        .as_ref()
        .ok_or_else(|| ApiError::missing("moment"))?;
    let keyspace = scope.keyspace.id;
    let call = |shard: u16| {
        let shard = ShardId(shard);
        let empty_query = BackupQuery {
            shard,
            since: None,
            from: Bytes::new(),
            selection: BackupSelection::KeepAlive,
        };
        let read = Read {
            keyspace,
            level: read_level_at(&scope, moment, shard)?,
            query: Query::BackupDelta(empty_query),
            session: None,
        };
        Ok(CoreCall {
            kind: RequestKind::View,
            keyspace,
            shard,
            request: read.into(),
            authorized,
        })
    };
    let shards = (0..scope.keyspace.shards).filter(|_| !moment.view.is_empty());
    let requests: Result<Vec<CoreCall>, ApiError> = shards.map(call).collect();
    for result in service.calls.call_all(requests?, ctx.timeout).await {
        result.map_err(ApiError::from_core)?;
    }
    Ok(kv::PartsKeepResponse {})
}

/// Returns the read level that selects a parallel scan's snapshot of `shard`. Fails if `moment`, the
/// client's reference to that snapshot, was issued for another keyspace or in another zone.
pub(super) fn read_level_at(
    scope: &RequestScope<'_>,
    moment: &kv::Moment,
    shard: ShardId,
) -> Result<ReadLevel, ApiError> {
    let keyspace = scope.keyspace;
    let is_same_layout =
        moment.lineage == keyspace.lineage.0 && moment.shards == u32::from(keyspace.shards);
    if !is_same_layout || shard.0 >= keyspace.shards {
        let message = format!(
            "this parallel read (a scan split into parts) does not match keyspace {}: it was started on another keyspace or with a \
             different number of shards. Start the read again",
            keyspace.name
        );
        return Err(ApiError::invalid("BAD_TOKEN", message));
    }
    if moment.view.is_empty() && moment.generation == 0 {
        return Ok(ReadLevel::Eventual);
    }
    if moment.zone != scope.zone_name(scope.zone) {
        let message = format!(
            "this parallel read was started in zone {}; read all its parts from nodes in that zone",
            moment.zone
        );
        return Err(ApiError::invalid("BAD_TOKEN", message));
    }
    if moment.keyspace != keyspace.id.0 {
        return Err(ApiError::read_point_lost("the keyspace was altered"));
    }
    match moment.generation {
        0 => view_tokens::read_level_for(&scope.open_view_token(&moment.view)?, shard),
        generation => Ok(ReadLevel::Mirror { generation }),
    }
}
