//! Merges the events that the nodes have recorded into one timeline without duplicates.

use std::collections::BTreeSet;

use meridian_proto::admin::v1 as pb;
use meridian_proto::peer::v1::{Event, HistoryResponse};
use serde_json::{Value, json};

use crate::history::{Events, STEP_MS};
use crate::limits::HISTORY_EVENTS_MAX;

/// A node and its history, if the node returned one.
type Node<'a> = (&'a pb::Node, Option<&'a HistoryResponse>);

/// An event and the nodes that observed it.
type Seen<'a> = (Event, Vec<&'a pb::Node>);

/// Returns the most recent events that end at or after `from_ms`, oldest first. An event that
/// several nodes observed appears once.
pub(super) fn of(nodes: &[Node<'_>], from_ms: u64) -> Vec<Value> {
    let mut all: Vec<Seen<'_>> = Vec::new();
    for (node, told) in nodes {
        for event in told
            .iter()
            .flat_map(|told| &told.events)
            .filter(|one| one.to_ms >= from_ms)
        {
            let Some((known, witnesses)) = all
                .iter_mut()
                .find(|(known, _)| Events::are_one(known, event))
            else {
                all.push((event.clone(), vec![node]));
                continue;
            };
            if event.to_ms > event.from_ms {
                (known.from_ms, known.to_ms) = (
                    known.from_ms.min(event.from_ms),
                    known.to_ms.max(event.to_ms),
                );
            }
            witnesses.push(node);
        }
    }
    all.sort_by_key(|(event, _)| event.from_ms);
    let all: Vec<&Seen<'_>> = all
        .iter()
        .filter(|one| !all.iter().any(|other| is_echo(nodes, one, other)))
        .collect();
    let latest = all
        .iter()
        .skip(all.len().saturating_sub(HISTORY_EVENTS_MAX));
    let shown = latest.map(|(event, witnesses)| {
        let by = event.subjective.then(|| named(nodes, witnesses));
        json!({ "what": Events::label(event), "zone": event.zone, "from_ms": event.from_ms, "to_ms": event.to_ms, "by": by })
    });
    shown.collect()
}

/// Returns whether `one` is the same network partition as `other`, observed from the smaller side.
/// A partitioned zone reports all other zones as unreachable, which would otherwise appear as
/// separate faults.
fn is_echo(nodes: &[Node<'_>], (one, few): &Seen<'_>, (other, many): &Seen<'_>) -> bool {
    let is_back = few.iter().all(|node| node.zone == other.zone)
        && many.iter().any(|node| node.zone == one.zone);
    let is_at_once = one
        .from_ms
        .abs_diff(other.from_ms)
        .max(one.to_ms.abs_diff(other.to_ms))
        < STEP_MS / 2;
    one.subjective
        && other.subjective
        && is_back
        && is_at_once
        && named(nodes, few).len() < named(nodes, many).len()
}

/// Returns the names of `observers`. A zone's name replaces the names of its nodes if all its nodes
/// that returned a history observed the event.
fn named<'a>(nodes: &[Node<'_>], witnesses: &[&'a pb::Node]) -> BTreeSet<&'a str> {
    let is_whole = |zone: &str| {
        nodes
            .iter()
            .all(|(node, told)| node.zone != zone || told.is_none() || witnesses.contains(node))
    };
    witnesses
        .iter()
        .map(|node| {
            if is_whole(&node.zone) {
                &*node.zone
            } else {
                &*node.name
            }
        })
        .collect()
}
