//! The state of the link from one zone to another, as observed by the nodes of the source zone.
//!
//! A figure that no node reported is `null`, never 0, so that missing data does not look healthy.

use std::time::Duration;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};

use super::others::{ByNode, Told};

/// A node whose last message is this old is considered partitioned or down, because every node
/// sends a message about once a second. `kv status` uses the same threshold.
const SILENT_MS: u64 = 5_000;

/// The observations of one direction of a link.
struct Seen<'a> {
    to: &'a str,
    /// The nodes of the destination zone. `observers` has the reports from the nodes of the source
    /// zone.
    there: Vec<&'a pb::Node>,
    seers: Vec<&'a Told<'a>>,
    /// Whether every node of the source zone sent a complete report.
    is_whole: bool,
}

pub(super) fn link(
    topology: &pb::TopologyResponse,
    zone: Option<u32>,
    told: &ByNode<'_>,
    (from, to): (&str, &str),
) -> Value {
    let of_zone = |zone: &str| {
        let nodes = topology.nodes.iter();
        let nodes = nodes.filter(|node| node.zone == zone && !node.awaited);
        nodes.collect::<Vec<_>>()
    };
    let listeners = of_zone(from);
    let seers = listeners
        .iter()
        .filter_map(|node| told.get(&NodeId(node.id)));
    let seers: Vec<&Told<'_>> = seers.collect();
    let has_all = |seer: &&Told<'_>| !seer.status.cores_silent;
    let seen = Seen {
        to,
        there: of_zone(to),
        is_whole: seers.len() == listeners.len() && seers.iter().all(has_all),
        seers,
    };
    let hearing = seen.hearing();
    let trip = seen.round_trip((from == topology.zone).then_some(told), zone);
    let trip = trip.filter(|_| hearing == Hearing::Heard);
    let mut shown = json!({
        "from": from,
        "to": to,
        "told": !seen.seers.is_empty(),
        "hears": hearing.word(),
        "silent_ms": hearing.silent_ms(),
        "round_trip_ms": trip.map(|time| time.as_secs_f64() * 1000.0),
    });
    if let (Value::Object(shown), Value::Object(waiting)) = (&mut shown, seen.waiting()) {
        shown.extend(waiting);
    }
    shown
}

/// Whether the source zone receives messages from any node of the destination zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hearing {
    Heard,
    /// No message has arrived for this many milliseconds.
    Silent(u64),
    /// No node has reported, or none has been waiting for messages long enough to decide.
    Unknown,
}

impl Hearing {
    const fn word(self) -> Option<bool> {
        match self {
            Self::Heard => Some(true),
            Self::Silent(_) => Some(false),
            Self::Unknown => None,
        }
    }

    const fn silent_ms(self) -> Option<u64> {
        match self {
            Self::Silent(ms) => Some(ms),
            Self::Heard | Self::Unknown => None,
        }
    }
}

impl Seen<'_> {
    fn hearing(&self) -> Hearing {
        let heard = self.seers.iter().flat_map(|seer| &seer.look.told.heard);
        let heard = heard.filter(|heard| self.there.iter().any(|node| node.id == heard.node));
        let ago_ms = heard.map(|heard| heard.ago_ms).min();
        // If a node has never received a message from a peer, it reports how long it has been
        // waiting for one.
        let peers = self.seers.iter().flat_map(|seer| &seer.status.peers);
        let peers = peers.filter(|peer| self.there.iter().any(|node| node.name == peer.node));
        let silences = peers.map(|peer| peer.silent_ms).filter(|ms| *ms > 0);
        match ago_ms {
            Some(ms) if ms < SILENT_MS => Hearing::Heard,
            Some(ms) => Hearing::Silent(ms),
            None => silences.min().map_or(Hearing::Unknown, Hearing::Silent),
        }
    }

    /// Returns the shortest round-trip time to the destination zone.
    ///
    /// If this node is in the source zone, `local` has the times that it measured while fetching
    /// the status of its peers. Otherwise, the measurements reported by the source zone's nodes are
    /// used.
    fn round_trip(&self, own: Option<&ByNode<'_>>, zone: Option<u32>) -> Option<Duration> {
        let there = self.there.iter();
        let looks = there.filter_map(|node| own?.get(&NodeId(node.id)));
        let trips = self
            .seers
            .iter()
            .flat_map(|seer| &seer.look.told.round_trips);
        let measured = trips.filter(|trip| zone == Some(trip.zone));
        let measured = measured.map(|trip| Duration::from_micros(trip.us));
        looks
            .map(|told| told.look.round_trip)
            .min()
            .or(measured.min())
    }

    /// Returns the replication backlog for the destination zone as JSON fields. If some reports are
    /// missing, the figures are lower bounds, or `null` if no backlog was reported.
    fn waiting(&self) -> Value {
        let waiting = self.seers.iter().flat_map(|seer| &seer.status.waiting);
        let waiting: Vec<_> = waiting.filter(|waiting| waiting.zone == self.to).collect();
        let entries: u64 = waiting.iter().map(|waiting| waiting.entries).sum();
        let bytes: u64 = waiting.iter().map(|waiting| waiting.bytes).sum();
        let lag_ms = waiting.iter().map(|waiting| waiting.lag_ms).max();
        let is_all = self.is_whole && waiting.iter().all(|waiting| waiting.untold_shards == 0);
        let is_known = is_all || entries > 0;
        json!({
            "lag_ms": is_known.then_some(lag_ms.unwrap_or(0)),
            "waiting": is_known.then_some(entries),
            "waiting_bytes": is_known.then_some(bytes),
            "waiting_all": is_all,
        })
    }
}
