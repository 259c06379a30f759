//! The cluster overview: zones, links, nodes and keyspaces, assembled from the reports of all
//! nodes.

use std::collections::BTreeMap;

use meridian_core::ids::NodeId;
use meridian_headline::Headline;
use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};
use tonic::Status;

use super::link::link;
use super::others::{ByNode, read};
use super::visitor::Visitor;

pub(super) async fn cluster(visitor: &Visitor<'_>) -> Result<Value, Status> {
    let topology = visitor.admin().topology(pb::TopologyRequest {}).await?;
    let topology = topology.into_inner();
    let seen = visitor.console.others.seen().await;
    let told = read(&seen);
    let zones: Vec<&str> = topology.zones.iter().map(|zone| &*zone.name).collect();
    let pairs = zones
        .iter()
        .flat_map(|from| zones.iter().map(move |to| (*from, *to)));
    let pairs = pairs.filter(|(from, to)| from != to);
    let named = visitor.console.zone_names();
    let links = pairs.map(|pair| link(&topology, named.get(pair.1).copied(), &told, pair));
    let links: Vec<Value> = links.collect();
    let nodes: Vec<Value> = topology.nodes.iter().map(|one| node(one, &told)).collect();
    let keyspaces = topology.keyspaces.iter();
    let keyspaces: Vec<Value> = keyspaces
        .map(|one| keyspace(one, visitor.console.counts.of(one, &topology, &told)))
        .collect();
    let now_ms = visitor.console.calls.shared.clock.times().wall_ms;
    Ok(json!({
        "headline": Headline::of(&topology, told.values().map(|told| &told.status), now_ms),
        "now_ms": now_ms,
        "backups": backups(&topology, &told),
        "cluster": topology.cluster,
        "zone": topology.zone,
        "node": topology.node,
        "moving": topology.moving,
        "zones": zones,
        "links": links,
        "nodes": nodes,
        "keyspaces": keyspaces,
    }))
}

/// Returns, by keyspace name, the time of the cut of the last complete backup, as far as the
/// leaders of the keyspace's shards know it.
fn backups<'a>(topology: &'a pb::TopologyResponse, told: &ByNode<'_>) -> BTreeMap<&'a str, u64> {
    let mut newest = BTreeMap::new();
    for status in told.values().flat_map(|told| &told.status.keyspaces) {
        let known = newest
            .entry(status.keyspace.as_ref().map(|of| of.id))
            .or_default();
        *known = status.backup_ms.max(*known);
    }
    let shown = topology.keyspaces.iter();
    shown
        .filter_map(|one| Some((&*one.name, *newest.get(&Some(one.id))?)))
        .collect()
}

fn node(node: &pb::Node, told: &ByNode<'_>) -> Value {
    let mut shown = json!({
        "name": node.name,
        "zone": node.zone,
        "draining": node.draining,
        "awaited": node.awaited,
        "copies": node.replicas,
        "told": false,
    });
    let Some(own) = told.get(&NodeId(node.id)) else {
        return shown;
    };
    let status = &own.status;
    let missing = told.values().filter_map(|told| told.status.copies.as_ref());
    let missing = missing.flat_map(|copies| &copies.missing);
    let missing = missing.filter(|missing| missing.node == node.name);
    let clocks = status.clocks_apart.iter();
    let ahead = clocks
        .filter(|clock| clock.node == node.name)
        .map(|clock| clock.ahead_ms);
    let facts = json!({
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
        "only_here": status.only_here.iter().map(|only| format!("{} = {}", only.setting, only.address)).collect::<Vec<_>>(),
    });
    if let (Value::Object(shown), Value::Object(facts)) = (&mut shown, facts) {
        shown.extend(facts);
    }
    shown
}

fn keyspace(of: &pb::Keyspace, counts: Value) -> Value {
    let policy = of.policy.clone().unwrap_or_default();
    let mut shown = json!({
        "name": of.name,
        "mode": of.mode,
        "shards": of.shards,
        "zones": policy.zones,
        "home": policy.home,
        "interval_ms": policy.interval_ms,
        "read_level": policy.read_level,
        "shows": policy.conflicts,
        "altering": of.altering.is_some(),
    });
    if let (Value::Object(shown), Value::Object(counts)) = (&mut shown, counts) {
        shown.extend(counts);
    }
    shown
}
