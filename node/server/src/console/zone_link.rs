//! The state of the link from one zone to another, as observed by the nodes of the source zone.
//!
//! A figure that no node reported is `null`, never 0, so that missing data does not look healthy.

use std::time::Duration;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};

use super::status_cache::{NodeStatusReport, ReportsByNode};

/// A node whose last message is this old is considered partitioned or down, because every node
/// sends a message about once a second. `kv status` uses the same threshold.
const UNREACHABLE_AFTER_MS: u64 = 5_000;

/// What the nodes of one zone (the source) report about their connectivity to another zone (the
/// destination).
struct LinkObservations<'a> {
    to: &'a str,
    /// The nodes of the destination zone. `observers` has the reports from the nodes of the source
    /// zone.
    targets: Vec<&'a pb::Node>,
    observers: Vec<&'a NodeStatusReport<'a>>,
    /// Whether every node of the source zone sent a status report that includes the state of its
    /// replicas.
    is_complete: bool,
}

pub(super) fn link_to_json(
    topology: &pb::TopologyResponse,
    zone: Option<u32>,
    reports: &ReportsByNode<'_>,
    (from, to): (&str, &str),
) -> Value {
    let nodes_in = |zone: &str| {
        let nodes = topology.nodes.iter();
        let nodes = nodes.filter(|node| node.zone == zone && !node.awaited);
        nodes.collect::<Vec<_>>()
    };
    let sources = nodes_in(from);
    let observers = sources
        .iter()
        .filter_map(|node| reports.get(&NodeId(node.id)));
    let observers: Vec<&NodeStatusReport<'_>> = observers.collect();
    let has_full_report = |observer: &&NodeStatusReport<'_>| !observer.status.cores_silent;
    let observed = LinkObservations {
        to,
        targets: nodes_in(to),
        is_complete: observers.len() == sources.len() && observers.iter().all(has_full_report),
        observers,
    };
    let state = observed.state();
    let trip = observed.round_trip((from == topology.zone).then_some(reports), zone);
    let trip = trip.filter(|_| state == LinkState::Reachable);
    let mut object = json!({
        "from": from,
        "to": to,
        "told": !observed.observers.is_empty(),
        "hears": state.is_reachable(),
        "silent_ms": state.unreachable_ms(),
        "round_trip_ms": trip.map(|time| time.as_secs_f64() * 1000.0),
    });
    if let (Value::Object(object), Value::Object(backlog)) = (&mut object, observed.backlog()) {
        object.extend(backlog);
    }
    object
}

/// Whether the source zone receives messages from any node of the destination zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkState {
    Reachable,
    /// No message has arrived for this many milliseconds.
    Unreachable(u64),
    /// No node of the source zone has reported its status, or none has been waiting for messages
    /// long enough to consider the other zone unreachable.
    Unknown,
}

impl LinkState {
    const fn is_reachable(self) -> Option<bool> {
        match self {
            Self::Reachable => Some(true),
            Self::Unreachable(_) => Some(false),
            Self::Unknown => None,
        }
    }

    const fn unreachable_ms(self) -> Option<u64> {
        match self {
            Self::Unreachable(ms) => Some(ms),
            Self::Reachable | Self::Unknown => None,
        }
    }
}

impl LinkObservations<'_> {
    fn state(&self) -> LinkState {
        let contact = self
            .observers
            .iter()
            .flat_map(|observer| &observer.sample.response.heard);
        let contact =
            contact.filter(|contact| self.targets.iter().any(|node| node.id == contact.node));
        let ago_ms = contact.map(|contact| contact.ago_ms).min();
        // If a node has never received a message from a peer, it reports how long it has been
        // waiting for one.
        let peers = self
            .observers
            .iter()
            .flat_map(|observer| &observer.status.peers);
        let peers = peers.filter(|peer| self.targets.iter().any(|node| node.name == peer.node));
        let unreachable_ms = peers.map(|peer| peer.silent_ms).filter(|ms| *ms > 0);
        match ago_ms {
            Some(ms) if ms < UNREACHABLE_AFTER_MS => LinkState::Reachable,
            Some(ms) => LinkState::Unreachable(ms),
            None => unreachable_ms
                .min()
                .map_or(LinkState::Unknown, LinkState::Unreachable),
        }
    }

    /// Returns the shortest round-trip time to the destination zone.
    ///
    /// If this node is in the source zone, `local` has the times that it measured while fetching
    /// the status of its peers. Otherwise, the measurements reported by the source zone's nodes are
    /// used.
    fn round_trip(&self, local: Option<&ReportsByNode<'_>>, zone: Option<u32>) -> Option<Duration> {
        let targets = self.targets.iter();
        let target_reports = targets.filter_map(|node| local?.get(&NodeId(node.id)));
        let trips = self
            .observers
            .iter()
            .flat_map(|observer| &observer.sample.response.round_trips);
        let measured = trips.filter(|trip| zone == Some(trip.zone));
        let measured = measured.map(|trip| Duration::from_micros(trip.us));
        target_reports
            .map(|report| report.sample.round_trip)
            .min()
            .or(measured.min())
    }

    /// Returns the replication backlog for the destination zone as JSON fields. If some reports are
    /// missing, the figures are lower bounds, or `null` if no backlog was reported.
    fn backlog(&self) -> Value {
        let backlog = self
            .observers
            .iter()
            .flat_map(|observer| &observer.status.waiting);
        let backlog: Vec<_> = backlog.filter(|backlog| backlog.zone == self.to).collect();
        let entries: u64 = backlog.iter().map(|backlog| backlog.entries).sum();
        let bytes: u64 = backlog.iter().map(|backlog| backlog.bytes).sum();
        let lag_ms = backlog.iter().map(|backlog| backlog.lag_ms).max();
        let is_exact = self.is_complete && backlog.iter().all(|backlog| backlog.untold_shards == 0);
        let is_known = is_exact || entries > 0;
        json!({
            "lag_ms": is_known.then_some(lag_ms.unwrap_or(0)),
            "waiting": is_known.then_some(entries),
            "waiting_bytes": is_known.then_some(bytes),
            "waiting_all": is_exact,
        })
    }
}
