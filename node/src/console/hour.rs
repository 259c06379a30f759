//! Metrics and events of the last hour, collected from all nodes and grouped by zone.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use meridian_proto::peer::v1::{HistoryRequest, HistoryResponse};
use serde_json::{Value, json};
use tonic::Status;

use super::series::Series;
use super::visitor::Visitor;
use super::{marks, text};
use crate::calls::Calls;
use crate::history::{STEP_MS, STEPS};

/// Timeout for fetching a peer's history. The history of a slower peer is treated as unknown.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// Time after the end of a sampling step by which all nodes have recorded their sample for it.
const CLOSED_MS: u64 = 1_500;

pub(super) async fn hour(visitor: &Visitor<'_>, asked: &Value) -> Result<Value, Status> {
    let topology = visitor
        .admin()
        .topology(pb::TopologyRequest {})
        .await?
        .into_inner();
    let keyspace = chosen(&topology, &text::word(asked, "keyspace"))?;
    let now_ms = visitor.console.calls.shared.clock.times().wall_ms;
    let told = ask_all(&visitor.console.calls, keyspace.map(|one| one.id)).await;
    let members = topology.nodes.iter().filter(|node| !node.awaited);
    let nodes: Vec<_> = members
        .map(|node| (node, told.get(&NodeId(node.id))))
        .collect();
    let steps = steps(now_ms, asked["steps"].as_u64().unwrap_or(STEPS));
    let mut holders = visitor.console.zone_names();
    let policy = keyspace.and_then(|one| one.policy.as_ref());
    holders.retain(|zone, _| policy.is_none_or(|policy| policy.zones.contains(zone)));
    let zones = topology.zones.iter().map(|zone| {
        let own = nodes.iter().filter(|(node, _)| node.zone == zone.name);
        Series::of(own.filter_map(|(_, told)| *told), &steps).shown(&zone.name, &holders)
    });
    let started = nodes.iter().map(|(node, told)| json!({ "name": node.name, "started_ms": told.map(|told| now_ms.saturating_sub(told.uptime_ms)) }));
    Ok(json!({
        "from_ms": steps.start * STEP_MS,
        "length_ms": (steps.end - steps.start) * STEP_MS,
        "step_ms": STEP_MS,
        "zones": zones.collect::<Vec<_>>(),
        "nodes": started.collect::<Vec<_>>(),
        "events": marks::of(&nodes, steps.start * STEP_MS),
    }))
}

/// Looks up the keyspace selected by `name`. An empty name selects all keyspaces together, and
/// returns `None`.
fn chosen<'a>(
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

fn steps(now_ms: u64, count: u64) -> Range<u64> {
    let end = now_ms.saturating_sub(CLOSED_MS) / STEP_MS;
    end.saturating_sub(count.clamp(1, STEPS))..end
}

async fn ask_all(calls: &Calls, keyspace: Option<u64>) -> BTreeMap<NodeId, HistoryResponse> {
    let others = calls.links.ask_all(ANSWERED_WITHIN, |mut peer| async move {
        peer.history(HistoryRequest { keyspace }).await
    });
    let (mut all, shared) = (others.await, &calls.shared);
    all.insert(shared.node, shared.history.of(keyspace, shared.uptime_ms()));
    all
}
