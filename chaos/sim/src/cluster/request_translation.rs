//! Translates a client's request into the form that a core expects, as the server does in a real
//! node.
//!
//! Simulated requests use [`KeyspaceId::DEFAULT`] to mean "the keyspace named `default`", just as
//! real clients use the name. The node that receives a request:
//! * replaces the name with the id of the keyspace that has this name in the node's own cluster
//!   metadata;
//! * unmasks the stamps with which a transaction validates its reads (`transact::read_stamps`);
//! * forwards the request to the home zone if a mirror cannot serve it;
//! * makes some writes to an `async` keyspace wait until two zones have them;
//! * converts a TTL into an expiry time.

use meridian_causal::ZoneId;
use meridian_core::api::backup::BackupRequest;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::request::{
    DriverRequest, LocalRequest, Query, ReadLevel, Request, ShardRequest, WriteKind,
};
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::ids::KeyspaceId;

use super::Cluster;
use super::client_events::CallId;
use super::keyspace::KEYSPACE_NAME;
use crate::key_prefixes::RATE_LIMIT_KEY;
use crate::node::zone_id;
use crate::transact::program::is_fork_key;
use crate::transact::read_stamps::ShardLogIds;

/// After a forced failover, one in this many requests to the old home zone is routed to the
/// replaced keyspace, to simulate outdated routing.
const STALE_ROUTE_EVERY: u64 = 8;

/// Where a node has routed a request.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) mode: Mode,
    /// Whether several zones accept writes independently. With default settings, a server then rejects bounds and leases.
    pub(crate) has_several_writers: bool,
    pub(crate) zone: usize,
    pub(crate) logs: ShardLogIds,
}

/// Translates `request` into the form that the cores of `node` expect. Returns `None` if the request must not be sent to
/// this node. It has no target if the node does not know the keyspace.
pub(crate) fn translate(
    cluster: &Cluster,
    node: usize,
    id: CallId,
    mut request: Request,
) -> Option<(DriverRequest, Option<Target>)> {
    let id = u64::from(id.number());
    let catalog = cluster.nodes.catalog_of(node)?;
    if let Request::Shard(ShardRequest::Write(write, WriteKind::Plain)) = &mut request {
        let expires_at_ms = expiry_time(cluster, node, write.expires_at_ms);
        if write.key == RATE_LIMIT_KEY && write.expires_at_ms.is_some() && expires_at_ms.is_none() {
            // Without an expiry time, this write would make the rate limiter's counter
            // permanent.
            return None;
        }

        write.expires_at_ms = expires_at_ms;
    }
    let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME) else {
        // The node has not been admitted yet, and will respond with that error.
        return Some((request.into(), None));
    };
    let zone = cluster.scenario.topology.zone_of(node);
    let stale = stale_route(&catalog, id, zone_id(zone));
    let keyspace = stale.unwrap_or(keyspace);
    let logs = ShardLogIds::from_catalog(&catalog, keyspace.id, zone_id(zone));
    set_write_level(keyspace, &mut request);
    vary_stamped_read(keyspace, id, &mut request);
    logs.unmask(&mut request);

    set_keyspace_id(&mut request, keyspace.id);

    let is_mirror =
        keyspace.policy.mode == Mode::Snapshot && keyspace.policy.home != Some(zone_id(zone));
    let forward_to_home = is_mirror && needs_home_zone(&request);
    let target = Target {
        keyspace: keyspace.id,
        mode: keyspace.policy.mode,
        has_several_writers: keyspace.policy.mode == Mode::Async && keyspace.policy.zones.len() > 1,
        zone,
        logs,
    };
    Some((request.with_forwarding(forward_to_home), Some(target)))
}

/// Converts a TTL into an expiry time, using the clock of `node`.
///
/// Returns `None` while any running node does not know the time that a majority of clocks agree
/// on. Such a node would compute an expiry time that is as wrong as its own clock, and might
/// never expire a value written through another node.
fn expiry_time(cluster: &Cluster, node: usize, ttl_ms: Option<u64>) -> Option<u64> {
    let clock = &cluster.nodes.get(node)?.clock;
    let wall_ms = clock.now(cluster.now()).wall_ms;
    let mut running = cluster.nodes.iter().filter(|node| node.is_up());
    let all_synced = running.all(|node| node.clock.is_certain());
    Some(wall_ms + ttl_ms.filter(|_| all_synced)?)
}

/// Returns the keyspace that a forced failover replaced, for some of the requests to its old home
/// zone. This simulates forwarding by a node with outdated cluster metadata, in which that keyspace
/// still has the name.
fn stale_route(catalog: &Catalog, id: u64, zone: ZoneId) -> Option<&Keyspace> {
    let mut deposed = catalog.keyspaces.values();
    let deposed = deposed.find(|entry| entry.is_deposed() && entry.policy.home == Some(zone));
    deposed.filter(|_| id.is_multiple_of(STALE_ROUTE_EVERY))
}

/// Makes some writes to an `async` keyspace wait until two zones have them. The choice depends only
/// on the op id, so that retries make the same choice.
fn set_write_level(keyspace: &Keyspace, request: &mut Request) {
    let policy = &keyspace.policy;
    let is_multi_zone = policy.mode == Mode::Async && policy.zones.len() > 1;

    if let Request::Shard(ShardRequest::Write(write, kind @ WriteKind::Plain)) = request
        && is_multi_zone
        && write.op_id.id.is_multiple_of(8)
    {
        *kind = WriteKind::Zones(2);
    }
}

/// Turns some stamped reads into reads of fields or of metadata, which return the same for a short plain value.
/// Makes a tentative read linearizable where the server would.
fn vary_stamped_read(keyspace: &Keyspace, id: u64, request: &mut Request) {
    let Request::Shard(ShardRequest::Read(read)) = request else {
        return;
    };
    let Query::StampedGet { key } = read.query.clone() else {
        return;
    };

    if keyspace.policy.mode != Mode::Sync {
        read.level = ReadLevel::Linearizable;
    }
    match id % 4 {
        0 => {
            let selection = FieldSelection::NONE;
            read.query = Query::Fields {
                key,
                selection,
                is_stamped: true,
            };
        }
        1 if is_fork_key(&key) => read.query = Query::Metadata { key },
        _ => {}
    }
}

/// Returns whether a mirror zone must forward `request` to the home zone. This applies to all data
/// requests except reads of the mirror itself.
fn needs_home_zone(request: &Request) -> bool {
    match request {
        Request::Shard(ShardRequest::Read(read)) => {
            read.level != ReadLevel::Eventual || matches!(read.query, Query::Changes(_))
        }
        Request::Shard(request) => !matches!(
            request,
            ShardRequest::Backup(_) | ShardRequest::Mirrors { .. }
        ),
        Request::Local(request) => matches!(request, LocalRequest::ViewOpen { .. }),
        Request::Control(_) | Request::Internal(_) => false,
    }
}

/// Replaces the placeholder keyspace id in `request` with `id`.
fn set_keyspace_id(request: &mut Request, id: KeyspaceId) {
    if let Request::Local(LocalRequest::ViewOpen { keyspace }) = request {
        *keyspace = id;
    }
    let Request::Shard(request) = request else {
        return;
    };

    match request {
        ShardRequest::Write(write, _) => write.keyspace = id,
        ShardRequest::Read(read) => read.keyspace = id,
        ShardRequest::Transact(transaction, _) => transaction.keyspace = id,
        ShardRequest::LeaseAcquire(acquire) => acquire.keyspace = id,
        ShardRequest::Erase(request) => request.keyspace = id,
        ShardRequest::Backup(
            BackupRequest::Started { keyspace, .. } | BackupRequest::Completed { keyspace, .. },
        )
        | ShardRequest::Lag { keyspace, .. }
        | ShardRequest::WriteCheck { keyspace, .. }
        | ShardRequest::LeaseRenew { keyspace, .. }
        | ShardRequest::LeaseEnd { keyspace, .. }
        | ShardRequest::Mirrors { keyspace, .. } => *keyspace = id,
        // A restore names the keyspace that it created, and a read of the transaction log its group.
        ShardRequest::Backup(BackupRequest::RestoreWrite(_) | BackupRequest::RestoreLoad(_))
        | ShardRequest::TransactionLog(_) => {}
    }
}
