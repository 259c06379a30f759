//! The cluster overview: zones, links, nodes and keyspaces, assembled from the reports of all
//! nodes.

use std::collections::BTreeMap;

use meridian_core::ids::NodeId;
use meridian_health_summary::HealthSummary;
use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};
use tonic::Status;

use super::operations;
use super::shard_summary::ShardSummary;
use super::status_cache::{ReportsByNode, decode_reports};
use super::user::ConsoleUser;
use super::zone_link::link_to_json;

pub(super) async fn overview(user: &ConsoleUser<'_>) -> Result<Value, Status> {
    let topology = user.admin().topology(pb::TopologyRequest {}).await?;
    let topology = topology.into_inner();
    let samples = user.console.status_cache.samples().await;
    let reported = decode_reports(&samples);
    let zones: Vec<&str> = topology.zones.iter().map(|zone| &*zone.name).collect();
    let pairs = zones
        .iter()
        .flat_map(|from| zones.iter().map(move |to| (*from, *to)));
    let pairs = pairs.filter(|(from, to)| from != to);
    let zone_ids = user.console.zone_ids_by_name();
    let links =
        pairs.map(|pair| link_to_json(&topology, zone_ids.get(pair.1).copied(), &reported, pair));
    let links: Vec<Value> = links.collect();
    let nodes: Vec<Value> = topology
        .nodes
        .iter()
        .map(|one| node_to_json(one, &reported))
        .collect();
    let keyspaces = topology.keyspaces.iter();
    let keyspaces: Vec<Value> = keyspaces
        .map(|one| {
            keyspace_to_json(
                one,
                user.console.key_counts.update(one, &topology, &reported),
            )
        })
        .collect();
    let now_ms = user.console.calls.cluster.clock.times().wall_ms;
    let statuses: Vec<_> = reported.values().map(|reported| &reported.status).collect();
    Ok(json!({
        "headline": HealthSummary::new(&topology, statuses.iter().copied(), now_ms),
        "shards": ShardSummary::new(&statuses),
        "operations": operations::running(&topology, &statuses),
        "now_ms": now_ms,
        "backups": last_backup_times(&topology, &reported),
        "cluster": topology.cluster,
        "zone": topology.zone,
        "node": topology.node,
        "zones": zones,
        "links": links,
        "nodes": nodes,
        "keyspaces": keyspaces,
    }))
}

/// Returns, by keyspace name, the time of the snapshot from which the last complete backup was
/// made, as far as the leaders of the keyspace's shards know it.
fn last_backup_times<'a>(
    topology: &'a pb::TopologyResponse,
    reported: &ReportsByNode<'_>,
) -> BTreeMap<&'a str, u64> {
    let mut newest = BTreeMap::new();
    for status in reported
        .values()
        .flat_map(|reported| &reported.status.keyspaces)
    {
        let latest_ms = newest
            .entry(status.keyspace.as_ref().map(|of| of.id))
            .or_default();
        *latest_ms = status.backup_ms.max(*latest_ms);
    }
    let keyspaces = topology.keyspaces.iter();
    keyspaces
        .filter_map(|keyspace| Some((&*keyspace.name, *newest.get(&Some(keyspace.id))?)))
        .collect()
}

fn node_to_json(node: &pb::Node, reported: &ReportsByNode<'_>) -> Value {
    let mut object = json!({
        "name": node.name,
        "zone": node.zone,
        "addr": node.addr,
        "peer_addr": node.peer_addr,
        "dead": node.replacement.is_some(),
        "held_until_ms": node.held_until_ms,
        "draining": node.draining,
        "awaited": node.awaited,
        "copies": node.replicas,
        "told": false,
    });
    let Some(report) = reported.get(&NodeId(node.id)) else {
        return object;
    };
    let status = &report.status;
    let missing = reported
        .values()
        .filter_map(|reported| reported.status.copies.as_ref());
    let missing = missing.flat_map(|copies| &copies.missing);
    let missing = missing.filter(|missing| missing.node == node.name);
    let clocks = status.clocks_apart.iter();
    let ahead = clocks
        .filter(|clock| clock.node == node.name)
        .map(|clock| clock.ahead_ms);
    let details = json!({
        "told": true,
        "serving": status.serving,
        "reason": status.reason,
        "version": status.version,
        "level": status.level_known,
        "uptime_ms": status.uptime_ms,
        "disk": status.disk,
        "store_bytes": status.store_bytes,
        "clock_ahead_ms": ahead.clone().next(),
        "certificate_ends_ms": status.certificate_ends_ms,
        "damaged_records": status.damaged_records,
        "certificate_trouble": status.certificate_trouble,
        "missing": missing.map(|missing| missing.copies).sum::<u32>(),
        "led": (!status.cores_silent).then(|| status.keyspaces.iter().map(|keyspace| keyspace.led).sum::<u32>()),
        "copies_told": status.copies.is_some(),
        "only_here": status.only_here.iter().map(|name| format!("{} = {}", name.setting, name.address)).collect::<Vec<_>>(),
    });
    for part in [details, node_page_fields(status)] {
        if let (Value::Object(object), Value::Object(part)) = (&mut object, part) {
            object.extend(part);
        }
    }
    object
}

/// Returns the resources, replicas and peers of a node, for its own page.
fn node_page_fields(status: &pb::StatusResponse) -> Value {
    let replicas = status.keyspaces.iter().filter(|one| one.groups > 0).map(|one| {
        let name = one.keyspace.as_ref().map(|keyspace| &keyspace.name);
        json!({ "keyspace": name, "replicas": one.groups, "led": one.led, "with_leader": one.with_leader })
    });
    let unreachable = status.peers.iter().filter(|peer| peer.silent_ms > 0);
    let unreachable = unreachable
        .map(|peer| json!({ "node": peer.node, "zone": peer.zone, "silent_ms": peer.silent_ms }));
    json!({
        "disk_free_bytes": status.disk_free_bytes,
        "disk_total_bytes": status.disk_total_bytes,
        "memory_bytes": status.memory_bytes,
        "memory_limit_bytes": status.memory_limit_bytes,
        "tls": status.tls,
        "scrubbed_ms": status.scrub.as_ref().map(|scrub| scrub.completed_ms),
        "keyspaces": replicas.collect::<Vec<_>>(),
        "unreachable": unreachable.collect::<Vec<_>>(),
    })
}

fn keyspace_to_json(keyspace: &pb::Keyspace, counts: Value) -> Value {
    let policy = keyspace.policy.clone().unwrap_or_default();
    let mut object = json!({
        "name": keyspace.name,
        "mode": keyspace.mode,
        "shards": keyspace.shards,
        "zones": policy.zones,
        "home": policy.home,
        "interval_ms": policy.interval_ms,
        "read_level": policy.read_level,
        "shows": policy.conflicts,
        "altering": keyspace.altering.is_some(),
    });
    if let (Value::Object(object), Value::Object(counts)) = (&mut object, counts) {
        object.extend(counts);
    }
    object
}
