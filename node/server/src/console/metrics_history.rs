//! Metrics and events of the last hour, collected from all nodes and grouped by zone.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use meridian_proto::peer::v1::{HistoryRequest, HistoryResponse};
use serde_json::{Value, json};
use tonic::Status;

use super::time_series::ZoneTimeSeries;
use super::user::ConsoleUser;
use super::{encoding, event_timeline};
use crate::core_client::CoreClient;
use crate::history::{STEP_MS, STEPS};

/// Timeout for fetching a peer's metrics and events of the last hour. Those of a slower peer are
/// treated as unknown.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after the end of a metrics sampling interval by which all nodes have recorded their sample
/// for it.
const SAMPLE_DELAY_MS: u64 = 1_500;

pub(super) async fn last_hour(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let topology = user
        .admin()
        .topology(pb::TopologyRequest {})
        .await?
        .into_inner();
    let keyspace = selected_keyspace(&topology, &encoding::string_field(params, "keyspace"))?;
    let now_ms = user.console.calls.cluster.clock.times().wall_ms;
    let history = fetch_histories(&user.console.calls, keyspace.map(|one| one.id)).await;
    let copies = copies_of_unreachable(user, &topology, &history, keyspace.is_none());
    let members = topology.nodes.iter().filter(|node| !node.awaited);
    let nodes: Vec<_> = members
        .map(|node| (node, history.get(&NodeId(node.id))))
        .collect();
    let steps = step_range(now_ms, params["steps"].as_u64().unwrap_or(STEPS));
    let mut replica_zones = user.console.zone_ids_by_name();
    let policy = keyspace.and_then(|one| one.policy.as_ref());
    replica_zones.retain(|zone, _| policy.is_none_or(|policy| policy.zones.contains(zone)));
    let zones = topology.zones.iter().map(|zone| {
        let zone_nodes = nodes.iter().filter(|(node, _)| node.zone == zone.name);
        let histories = zone_nodes.filter_map(|(node, history)| history.or(copies.get(&node.id)));
        ZoneTimeSeries::new(histories, &steps).to_json(&zone.name, &replica_zones)
    });
    let started = nodes.iter().map(|(node, history)| {
        let last_copied = copies.get(&node.id).and_then(|copy| copy.samples.last());
        json!({
            "name": node.name,
            "started_ms": history.map(|history| now_ms.saturating_sub(history.uptime_ms)),
            "copied_until_ms": last_copied.map(|sample| (sample.step + 1) * STEP_MS),
        })
    });
    Ok(json!({
        "from_ms": steps.start * STEP_MS,
        "length_ms": (steps.end - steps.start) * STEP_MS,
        "step_ms": STEP_MS,
        "zones": zones.collect::<Vec<_>>(),
        "nodes": started.collect::<Vec<_>>(),
        "events": event_timeline::merge_events(&nodes, steps.start * STEP_MS),
    }))
}

/// Returns this node's copies of the samples of the nodes that did not respond, by node id. There are
/// copies only of the totals of all keyspaces.
fn copies_of_unreachable(
    user: &ConsoleUser<'_>,
    topology: &pb::TopologyResponse,
    fetched: &BTreeMap<NodeId, HistoryResponse>,
    is_total: bool,
) -> BTreeMap<u64, HistoryResponse> {
    let mut copies = BTreeMap::new();
    let peer_samples = &user.console.peer_samples;
    for id in topology
        .nodes
        .iter()
        .map(|node| NodeId(node.id))
        .filter(|_| is_total)
    {
        match fetched.get(&id) {
            Some(history) => peer_samples.record(id, &history.samples),
            None => copies.extend(peer_samples.history_of(id).map(|copy| (id.0, copy))),
        }
    }
    copies
}

/// Looks up the keyspace selected by `name`. An empty name selects all keyspaces together, and
/// returns `None`.
fn selected_keyspace<'a>(
    topology: &'a pb::TopologyResponse,
    name: &str,
) -> Result<Option<&'a pb::Keyspace>, Status> {
    match topology.keyspaces.iter().find(|one| one.name == name) {
        None if !name.is_empty() => {
            Err(Status::not_found(format!("keyspace {name} does not exist")))
        }
        found => Ok(found),
    }
}

fn step_range(now_ms: u64, count: u64) -> Range<u64> {
    let end = now_ms.saturating_sub(SAMPLE_DELAY_MS) / STEP_MS;
    end.saturating_sub(count.clamp(1, STEPS))..end
}

async fn fetch_histories(
    calls: &CoreClient,
    keyspace: Option<u64>,
) -> BTreeMap<NodeId, HistoryResponse> {
    let from_peers = calls
        .links
        .call_all_peers(PEER_TIMEOUT, |mut peer| async move {
            peer.history(HistoryRequest {
                keyspace,
                from_step: 0,
            })
            .await
        });
    let mut histories = from_peers.await;
    histories.insert(
        calls.cluster.local.id,
        calls
            .history
            .to_response(keyspace, calls.cluster.clock.uptime_ms()),
    );
    histories
}
