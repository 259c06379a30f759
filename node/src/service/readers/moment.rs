//! The read point (`kv::Moment`) at which all parts of a parallel read are read: a view, a
//! generation of a mirror, or whichever state a replica currently has.
//!
//! Invariant: a page reflects the point in time that the request specifies, or the request fails
//! with `VIEW_LOST`.

use bytes::Bytes;
use meridian_core::api::backup::{Changed, Want};
use meridian_core::api::request::{Query, Read, ReadLevel, Request};
use meridian_core::catalog::mirrors::mirror_node;
use meridian_core::catalog::users::Right;
use meridian_core::ids::{NodeId, ShardId};
use meridian_proto::kv::v1 as kv;

use super::caller::Caller;
use crate::access::What;
use crate::calls::Ask;
use crate::convert::scope::Scope;
use crate::convert::{Failure, views};
use crate::cores::Kind;
use crate::service::CallContext;
use crate::service::KvService;

pub(super) async fn open(
    service: &KvService,
    caller: &Caller,
    asked: &kv::PartsOpenRequest,
) -> Result<kv::PartsOpenResponse, Failure> {
    let catalog = service.calls.shared.catalog();
    let scope = caller.scope(service, &catalog, &asked.keyspace)?;
    scope
        .rights
        .judge(Right::Read, What::Part(scope.keyspace))?;
    let mut moment = kv::Moment {
        zone: scope.zone_name(scope.zone),
        lineage: scope.keyspace.lineage.0,
        keyspace: scope.keyspace.id.0,
        shards: u32::from(scope.keyspace.shards),
        ..kv::Moment::default()
    };
    if !asked.any_time {
        fix(service, caller, &scope, &mut moment).await?;
    }
    let pins = scope
        .view(&moment.view)
        .map(|view| view.pins)
        .unwrap_or_default();
    let nearest = |shard: u16| {
        let pinned = pins.get(usize::from(shard)).copied();
        nearest(service, &scope, ShardId(shard), pinned).unwrap_or_default()
    };
    Ok(kv::PartsOpenResponse {
        nodes: (0..scope.keyspace.shards).map(nearest).collect(),
        moment: Some(moment),
    })
}

async fn fix(
    service: &KvService,
    caller: &Caller,
    scope: &Scope<'_>,
    moment: &mut kv::Moment,
) -> Result<(), Failure> {
    let shown = service.calls.mirror_shown(scope.keyspace, caller.timeout);
    if let Some(shown) = shown.await.map_err(Failure::from_core)? {
        (moment.generation, moment.time_ms) = (shown.generation, shown.cut_ms);
        return Ok(());
    }
    let opened = service.open_view(
        &scope.keyspace.name,
        CallContext {
            rights: &caller.rights,
            timeout: caller.timeout,
        },
    );
    (moment.view, moment.time_ms) = (opened.await?.view, scope.times.wall_ms);
    Ok(())
}

/// Returns the name of a node in this zone that can read the shard without forwarding the request,
/// if there is one.
fn nearest(
    service: &KvService,
    scope: &Scope<'_>,
    shard: ShardId,
    pinned: Option<NodeId>,
) -> Option<String> {
    let (catalog, keyspace) = (scope.catalog, scope.keyspace.id);
    let group = catalog.serving(keyspace, shard, scope.zone);
    let voters = group.into_iter().flat_map(|group| &group.voters);
    let best = [
        pinned,
        mirror_node(catalog, (keyspace, shard), scope.zone),
        service.calls.shared.leader_of(keyspace, shard),
    ];
    let all = best
        .into_iter()
        .flatten()
        .chain(voters.map(|voter| voter.node()));
    let mut nodes = all.filter_map(|node| catalog.nodes.get(&node));
    nodes
        .find(|node| node.zone == scope.zone)
        .map(|node| node.name.clone())
}

/// Renews the read point's view on every core that holds a part of it, by sending each shard an
/// empty read as backups do.
pub(super) async fn keep(
    service: &KvService,
    caller: &Caller,
    asked: &kv::PartsKeepRequest,
) -> Result<kv::PartsKeepResponse, Failure> {
    let catalog = service.calls.shared.catalog();
    let scope = caller.scope(service, &catalog, &asked.keyspace)?;
    let verdict = scope
        .rights
        .judge(Right::Read, What::Part(scope.keyspace))?;
    let moment = asked
        .moment
        .as_ref()
        .ok_or_else(|| Failure::missing("moment"))?;
    let keyspace = scope.keyspace.id;
    let ask = |shard: u16| {
        let shard = ShardId(shard);
        let nothing = Changed {
            shard,
            since: None,
            from: Bytes::new(),
            want: Want::Nothing,
        };
        let read = Read {
            keyspace,
            level: level_of(&scope, moment, shard)?,
            query: Query::Changed(nothing),
            session: None,
        };
        Ok(Ask {
            kind: Kind::View,
            keyspace,
            shard,
            request: Request::Read(read),
            verdict,
        })
    };
    let shards = (0..scope.keyspace.shards).filter(|_| !moment.view.is_empty());
    let asks: Result<Vec<Ask>, Failure> = shards.map(ask).collect();
    for kept in service.calls.ask(asks?, caller.timeout).await {
        kept.map_err(Failure::from_core)?;
    }
    Ok(kv::PartsKeepResponse {})
}

/// Returns the read level that reads `shard` at the read point `moment`. Fails if the read point
/// does not match the keyspace or this zone.
pub(super) fn level_of(
    scope: &Scope<'_>,
    moment: &kv::Moment,
    shard: ShardId,
) -> Result<ReadLevel, Failure> {
    let keyspace = scope.keyspace;
    let is_alike =
        moment.lineage == keyspace.lineage.0 && moment.shards == u32::from(keyspace.shards);
    if !is_alike || shard.0 >= keyspace.shards {
        let message = format!(
            "this parallel read (a scan split into parts) does not match keyspace {}: it was started on another keyspace or with a \
             different number of shards. Start the read again",
            keyspace.name
        );
        return Err(Failure::invalid("BAD_TOKEN", message));
    }
    if moment.view.is_empty() && moment.generation == 0 {
        return Ok(ReadLevel::Eventual);
    }
    if moment.zone != scope.zone_name(scope.zone) {
        let message = format!(
            "this parallel read was started in zone {}; read all its parts from nodes in that zone",
            moment.zone
        );
        return Err(Failure::invalid("BAD_TOKEN", message));
    }
    if moment.keyspace != keyspace.id.0 {
        return Err(Failure::moment_lost("the keyspace was altered"));
    }
    match moment.generation {
        0 => views::level_of(&scope.view(&moment.view)?, shard),
        generation => Ok(ReadLevel::Mirror { generation }),
    }
}
