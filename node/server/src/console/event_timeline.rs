//! Merges the events (faults and cluster changes) that the nodes have recorded into one timeline
//! without duplicates.

use std::collections::BTreeSet;

use meridian_proto::admin::v1 as pb;
use meridian_proto::peer::v1::{Event, HistoryResponse};
use serde_json::{Value, json};

use crate::history::{EventLog, STEP_MS};
use crate::limits::HISTORY_EVENTS_MAX;

/// A node, and its metrics and events of the last hour if it returned them.
type NodeHistory<'a> = (&'a pb::Node, Option<&'a HistoryResponse>);

/// An event and the nodes that observed it.
type ObservedEvent<'a> = (Event, Vec<&'a pb::Node>);

/// Returns the most recent events that end at or after `from_ms`, oldest first. An event that
/// several nodes observed appears once.
pub(super) fn merge_events(nodes: &[NodeHistory<'_>], from_ms: u64) -> Vec<Value> {
    let mut all: Vec<ObservedEvent<'_>> = Vec::new();
    for (node, history) in nodes {
        for event in history
            .iter()
            .flat_map(|history| &history.events)
            .filter(|one| one.to_ms >= from_ms)
        {
            let Some((existing, observers)) = all
                .iter_mut()
                .find(|(existing, _)| EventLog::is_same_event(existing, event))
            else {
                all.push((event.clone(), vec![node]));
                continue;
            };
            if event.to_ms > event.from_ms {
                (existing.from_ms, existing.to_ms) = (
                    existing.from_ms.min(event.from_ms),
                    existing.to_ms.max(event.to_ms),
                );
            }
            observers.push(node);
        }
    }
    all.sort_by_key(|(event, _)| event.from_ms);
    let all: Vec<&ObservedEvent<'_>> = all
        .iter()
        .filter(|one| !all.iter().any(|other| is_reverse_report(nodes, one, other)))
        .collect();
    let latest = all
        .iter()
        .skip(all.len().saturating_sub(HISTORY_EVENTS_MAX));
    let encoded = latest.map(|(event, observers)| {
        let observed_by = event.subjective.then(|| observer_names(nodes, observers));
        json!({ "what": EventLog::label(event), "zone": event.zone, "from_ms": event.from_ms, "to_ms": event.to_ms, "by": observed_by })
    });
    encoded.collect()
}

/// Returns whether the first event is the same network partition as the second, but observed from
/// the smaller side. A partitioned zone reports all other zones as unreachable, which would
/// otherwise appear as separate faults.
fn is_reverse_report(
    nodes: &[NodeHistory<'_>],
    (one, few): &ObservedEvent<'_>,
    (other, many): &ObservedEvent<'_>,
) -> bool {
    let is_reversed = few.iter().all(|node| node.zone == other.zone)
        && many.iter().any(|node| node.zone == one.zone);
    let is_simultaneous = one
        .from_ms
        .abs_diff(other.from_ms)
        .max(one.to_ms.abs_diff(other.to_ms))
        < STEP_MS / 2;
    one.subjective
        && other.subjective
        && is_reversed
        && is_simultaneous
        && observer_names(nodes, few).len() < observer_names(nodes, many).len()
}

/// Returns the names of the nodes that observed an event. A zone's name replaces the names of its
/// nodes if all of its responding nodes are among `observers`.
fn observer_names<'a>(nodes: &[NodeHistory<'_>], observers: &[&'a pb::Node]) -> BTreeSet<&'a str> {
    let is_entire_zone = |zone: &str| {
        nodes.iter().all(|(node, history)| {
            node.zone != zone || history.is_none() || observers.contains(node)
        })
    };
    observers
        .iter()
        .map(|node| {
            if is_entire_zone(&node.zone) {
                &*node.zone
            } else {
                &*node.name
            }
        })
        .collect()
}
