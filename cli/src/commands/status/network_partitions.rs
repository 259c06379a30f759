//! Reports network partitions and the replication backlogs that they cause.
//!
//! The report combines the responses of all nodes, so it does not depend on which side of a
//! partition `kv` contacted. Lost contact between two entire zones is reported by zone. Any other
//! lost contact is reported by node: a node that is down, or that is partitioned while the rest of
//! its zone is not.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_client::proto::admin::v1 as wire;
use meridian_health_summary::{RETIRE_NEEDS_QUORUM, is_quorum_lost};
use serde_json::{Value, json};

use crate::human_format;

/// Losses of contact that began within this many milliseconds of each other are reported in one
/// line.
const MERGE_WINDOW_MS: u64 = 5_000;

/// A replication backlog older than this many milliseconds is reported even if there is no
/// partition.
const LONG_LAG_MS: u64 = 5_000;

/// A zone from which no message has arrived for this many milliseconds is reported as possibly lost
/// permanently.
const ZONE_LOST_MS: u64 = 10_000;

/// A node and, if it responded, its status, which shows the peers that it can reach.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands) struct NodeConnectivity<'a> {
    pub(in crate::commands) zone: &'a str,
    pub(in crate::commands) node: &'a str,
    pub(in crate::commands) status: Option<&'a wire::StatusResponse>,
}

impl NodeConnectivity<'_> {
    /// Returns the milliseconds since this node last received a message from `other`. Returns
    /// `None` if `other` is reachable or this node has not reported on it.
    fn ms_since_contact(&self, other: &NodeConnectivity<'_>) -> Option<u64> {
        let mut peers = self.status?.peers.iter();
        let peer = peers.find(|peer| peer.node == other.node)?;
        (peer.silent_ms > 0).then_some(peer.silent_ms)
    }

    /// Returns whether `other` has an established connection to this node and messages are arriving
    /// on it.
    fn is_in_contact(&self, other: &NodeConnectivity<'_>) -> bool {
        let mut peers = self.status.iter().flat_map(|status| &status.peers);
        let peer = peers.find(|peer| peer.node == other.node);
        peer.is_some_and(|peer| peer.connected && peer.level.is_some() && peer.silent_ms == 0)
    }
}

/// A directed link without traffic: the observing node or zone, the peer from which it receives
/// nothing, and the duration in milliseconds.
type BrokenLink<'a> = (&'a str, &'a str, u64);

/// A set of nodes or zones that all lost contact with the same peers at about the same time.
#[derive(Debug)]
struct LostContact<'a> {
    observers: Vec<&'a str>,
    peers: Vec<&'a str>,
    duration_ms: u64,
}

/// Returns the lines of the report: lost contact between zones and between nodes, replication
/// backlogs, and advice for zones that may be lost.
pub(super) fn report_lines(nodes: &[NodeConnectivity<'_>]) -> Vec<String> {
    // A node that did not respond, and that no peer reports as unreachable, has not joined yet.
    let has_joined = |node: &&NodeConnectivity<'_>| {
        let lost_contact = |other: &NodeConnectivity<'_>| other.ms_since_contact(node).is_some();
        node.status.is_some() || nodes.iter().any(lost_contact)
    };
    let nodes: Vec<NodeConnectivity<'_>> = nodes.iter().filter(has_joined).copied().collect();
    let zone_links = broken_zone_links(&nodes);
    let is_broken =
        |from: &str, to: &str| zone_links.iter().any(|link| (link.0, link.1) == (from, to));
    let by_node = broken_node_links(&nodes, is_broken);
    let zones = group_links(&zone_links)
        .into_iter()
        .map(|group| group.line("zone"));
    let by_node = group_links(&by_node)
        .into_iter()
        .map(|group| group.line("node"));
    let backlogs = backlog_lines(&nodes, |from, to| {
        is_broken(from, to) || is_broken(to, from)
    });
    let statuses: Vec<_> = nodes.iter().filter_map(|node| node.status).collect();
    let is_leaderless = is_quorum_lost(&statuses);
    // A keyspace's witness has no unreplicated writes, and cannot be retired. The summary has its advice.
    let keyspaces = statuses.iter().flat_map(|status| &status.keyspaces);
    let policies = keyspaces.filter_map(|status| status.keyspace.as_ref()?.policy.as_ref());
    let witnesses: BTreeSet<&str> = policies.map(|policy| policy.witness.as_str()).collect();
    let lost = lost_zones(&nodes, &zone_links).filter(|zone| !witnesses.contains(zone));
    let lost = lost.map(|zone| lost_zone_advice(zone, is_leaderless));
    zones.chain(by_node).chain(backlogs).chain(lost).collect()
}

/// Returns the zones in which no node responded, and with which every responding zone has been out
/// of contact for at least `ZONE_LOST_MS`.
fn lost_zones<'a>(
    nodes: &[NodeConnectivity<'a>],
    zone_links: &[BrokenLink<'a>],
) -> impl Iterator<Item = &'a str> {
    let responds = |zone: &str| {
        let mut zone_nodes = nodes.iter().filter(|node| node.zone == zone);
        zone_nodes.any(|node| node.status.is_some())
    };
    let all: BTreeSet<&str> = nodes.iter().map(|node| node.zone).collect();
    let (responding, unresponsive): (Vec<&str>, Vec<&str>) =
        all.into_iter().partition(|zone| responds(zone));
    let lost_contact = |zone: &&str| {
        let is_lost_to = |from: &&str| {
            let mut zone_links = zone_links.iter();
            zone_links.any(|(one, other, ms)| (one, other) == (from, zone) && *ms >= ZONE_LOST_MS)
        };
        !responding.is_empty() && responding.iter().all(is_lost_to)
    };
    let lost: Vec<&str> = unresponsive.into_iter().filter(lost_contact).collect();
    lost.into_iter()
}

fn lost_zone_advice(zone: &str, is_leaderless: bool) -> String {
    if is_leaderless {
        return format!("\nzone {zone} is unreachable and may be lost. {RETIRE_NEEDS_QUORUM}");
    }
    format!(
        "\nzone {zone} is unreachable and may be lost. If the outage is temporary, wait: the zone's unreplicated writes are safe on \
         its disks. If the zone is permanently lost, remove it from the cluster with: kv zone retire {zone}"
    )
}

fn zone_pairs<'a>(nodes: &[NodeConnectivity<'a>]) -> Vec<(&'a str, &'a str)> {
    let zones: BTreeSet<&str> = nodes.iter().map(|node| node.zone).collect();
    let with_others = |from| zones.iter().map(move |to| (from, *to));
    let pairs = zones.iter().copied().flat_map(with_others);
    pairs.filter(|(from, to)| from != to).collect()
}

fn broken_zone_links<'a>(nodes: &[NodeConnectivity<'a>]) -> Vec<BrokenLink<'a>> {
    let pairs = zone_pairs(nodes).into_iter();
    pairs
        .filter_map(|(from, to)| Some((from, to, partition_ms(nodes, from, to)?)))
        .collect()
}

/// Returns the milliseconds for which no responding node in zone `from` has received a message from
/// any node in zone `to`, or `None` if the zones are not known to be partitioned.
fn partition_ms(nodes: &[NodeConnectivity<'_>], from: &str, to: &str) -> Option<u64> {
    let observers = nodes.iter().filter(|node| node.zone == from);
    let mut min_ms = None;
    for observer in observers.filter(|node| node.status.is_some()) {
        for other in nodes.iter().filter(|node| node.zone == to) {
            let ms = observer.ms_since_contact(other)?;
            min_ms = Some(min_ms.map_or(ms, |min_ms: u64| min_ms.min(ms)));
        }
    }
    min_ms
}

fn broken_node_links<'a>(
    nodes: &[NodeConnectivity<'a>],
    is_broken: impl Fn(&str, &str) -> bool,
) -> Vec<BrokenLink<'a>> {
    let mut links = Vec::new();
    for observer in nodes {
        let others = nodes
            .iter()
            .filter(|other| !is_broken(observer.zone, other.zone));
        let unreachable =
            others.filter_map(|other| Some((other.node, observer.ms_since_contact(other)?)));
        links.extend(unreachable.map(|(other, ms)| (observer.node, other, ms)));
    }
    links
}

/// Groups the broken network links for display. First collects the peers that each node or zone
/// cannot reach, then merges the nodes or zones that cannot reach the same peers.
fn group_links<'a>(links: &[BrokenLink<'a>]) -> Vec<LostContact<'a>> {
    let is_same_time = |group: u64, ms: u64| group.abs_diff(ms) <= MERGE_WINDOW_MS;
    let mut by_observer: Vec<LostContact<'a>> = Vec::new();
    for &(observer, peer, ms) in links {
        let same = |group: &&mut LostContact<'_>| {
            group.observers == [observer] && is_same_time(group.duration_ms, ms)
        };
        match by_observer.iter_mut().find(same) {
            Some(group) => group.peers.push(peer),
            None => by_observer.push(LostContact {
                observers: vec![observer],
                peers: vec![peer],
                duration_ms: ms,
            }),
        }
    }
    let mut merged: Vec<LostContact<'a>> = Vec::new();
    for single in by_observer {
        let same = |group: &&mut LostContact<'_>| {
            group.peers == single.peers && is_same_time(group.duration_ms, single.duration_ms)
        };
        match merged.iter_mut().find(same) {
            Some(group) => group.observers.extend(single.observers),
            None => merged.push(single),
        }
    }
    merged
}

impl LostContact<'_> {
    fn line(&self, noun: &str) -> String {
        let (suffix, has) = match self.observers.len() {
            1 => ("", "has"),
            _ => ("s", "have"),
        };
        let (observers, peers) = (self.observers.join(", "), self.peers.join(", "));
        let age = human_format::age(Duration::from_millis(self.duration_ms));
        format!(
            "\nlost contact: {noun}{suffix} {observers} {has} received no messages from {peers} for {age}"
        )
    }
}

/// Returns a line for each replication backlog between two zones that are partitioned or whose lag
/// exceeds `LONG_LAG_MS`, and a line for each backlog of unknown size.
fn backlog_lines(
    nodes: &[NodeConnectivity<'_>],
    are_partitioned: impl Fn(&str, &str) -> bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (from, to) in zone_pairs(nodes) {
        let zone_nodes = nodes.iter().filter(|node| node.zone == from);
        let statuses = zone_nodes.filter_map(|node| node.status);
        let backlogs = statuses.flat_map(|status| &status.waiting);
        let backlogs: Vec<_> = backlogs.filter(|backlog| backlog.zone == to).collect();
        let entries: u64 = backlogs.iter().map(|backlog| backlog.entries).sum();
        let bytes: u64 = backlogs.iter().map(|backlog| backlog.bytes).sum();
        let lag_ms = backlogs.iter().map(|backlog| backlog.lag_ms).max();
        let lag_ms = lag_ms.unwrap_or_default();
        let unreported: u32 = backlogs.iter().map(|backlog| backlog.untold_shards).sum();
        if unreported > 0 {
            lines.push(format!(
                "\nzone {to} has not yet reported its replication progress for {unreported} of the shards, so their backlog \
                 from zone {from} is unknown"
            ));
        }
        if entries > 0 && (are_partitioned(from, to) || lag_ms > LONG_LAG_MS) {
            let age = human_format::age(Duration::from_millis(lag_ms));
            let suffix = if entries == 1 { "y" } else { "ies" };
            lines.push(format!(
                "\nreplication backlog from {from} to {to}: {entries} entr{suffix} ({bytes} bytes), oldest written {age} ago"
            ));
        }
    }
    lines
}

/// Returns, as JSON, the peers from which a node receives no messages.
pub(super) fn unreachable_json(status: &wire::StatusResponse) -> Vec<Value> {
    let unreachable = status.peers.iter().filter(|peer| peer.silent_ms > 0);
    unreachable
        .map(|peer| json!({"zone": peer.zone, "node": peer.node, "silent_ms": peer.silent_ms}))
        .collect()
}

/// Returns, as JSON, the replication backlog from a node's shards to each other zone.
pub(super) fn backlog_json(status: &wire::StatusResponse) -> Vec<Value> {
    let backlogs = status.waiting.iter().map(|backlog| {
        json!({
            "zone": backlog.zone,
            "entries": backlog.entries,
            "bytes": backlog.bytes,
            "lag_ms": backlog.lag_ms,
            "untold_shards": backlog.untold_shards,
        })
    });
    backlogs.collect()
}

/// Returns whether a node has lost contact with all nodes of all other zones.
pub(super) fn is_partitioned(status: &wire::StatusResponse) -> bool {
    let mut others = status.peers.iter().filter(|peer| peer.zone != status.zone);
    let first = others.next();
    first.is_some_and(|first| first.silent_ms > 0) && others.all(|peer| peer.silent_ms > 0)
}

/// Returns the name of a node that is in contact with `node`. Used for a node that did not respond
/// to `kv`.
pub(super) fn node_in_contact_with<'a>(
    nodes: &[NodeConnectivity<'a>],
    node: &str,
) -> Option<&'a str> {
    let target = nodes.iter().find(|other| other.node == node)?;
    let has_contact = |other: &&NodeConnectivity<'_>| other.is_in_contact(target);
    nodes.iter().find(has_contact).map(|other| other.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTAGE_MS: u64 = 120_000;

    /// Builds the status of a node in `zone` that cannot reach the nodes in `unreachable` but
    /// reaches all others.
    fn status(zone: &str, unreachable: &[&str], backlogs: &[(&str, u64)]) -> wire::StatusResponse {
        let peer = |(zone, node): &(&str, &str)| wire::PeerStatus {
            certificate_problem: String::new(),
            drops_large_packets: false,
            overdue: false,
            zone: (*zone).to_owned(),
            node: (*node).to_owned(),
            connected: true,
            level: Some(1),
            silent_ms: if unreachable.contains(node) {
                OUTAGE_MS
            } else {
                0
            },
        };
        let waiting = |(zone, entries): &(&str, u64)| wire::ZoneWaiting {
            zone: (*zone).to_owned(),
            entries: *entries,
            bytes: 100,
            lag_ms: 0,
            untold_shards: 0,
        };
        wire::StatusResponse {
            zone: zone.to_owned(),
            control_leader: "n1".to_owned(),
            peers: NODES.iter().map(peer).collect(),
            waiting: backlogs.iter().map(waiting).collect(),
            ..wire::StatusResponse::default()
        }
    }

    const NODES: [(&str, &str); 4] = [("a", "n1"), ("a", "n2"), ("b", "n3"), ("c", "n4")];

    fn report(statuses: &[Option<wire::StatusResponse>]) -> String {
        let nodes = NODES
            .iter()
            .zip(statuses)
            .map(|((zone, node), status)| NodeConnectivity {
                zone,
                node,
                status: status.as_ref(),
            });
        report_lines(&nodes.collect::<Vec<_>>()).concat()
    }

    #[test]
    fn zone_unreachable_from_all_others_gets_recovery_advice() {
        let without_n4 = |zone| Some(status(zone, &["n4"], &[]));
        let lost = report(&[without_n4("a"), without_n4("a"), without_n4("b"), None]);
        assert!(
            lost.ends_with(
                "If the zone is permanently lost, remove it from the cluster with: kv zone retire c"
            ),
            "{lost}"
        );
        let leaderless = wire::StatusResponse {
            control_leader: String::new(),
            ..status("a", &["n3", "n4"], &[])
        };
        let stuck = report(&[Some(leaderless.clone()), Some(leaderless), None, None]);
        assert!(
            stuck.contains("has no quorum") && !stuck.contains("kv zone retire"),
            "{stuck}"
        );
        // A zone that is still in contact with zone `c` will relay its writes, so `c` is not lost.
        let relayed = report(&[
            without_n4("a"),
            without_n4("a"),
            Some(status("b", &[], &[])),
            None,
        ]);
        assert!(!relayed.contains("retire"), "{relayed}");
    }

    #[test]
    fn partition_is_reported_from_both_sides_with_its_backlog() {
        let output = report(&[
            Some(status("a", &["n4"], &[("b", 1), ("c", 3)])),
            Some(status("a", &["n4"], &[("c", 4)])),
            Some(status("b", &["n4"], &[])),
            Some(status("c", &["n1", "n2", "n3"], &[("a", 1)])),
        ]);
        let expected = [
            "",
            "lost contact: zones a, b have received no messages from c for 2 min",
            "lost contact: zone c has received no messages from a, b for 2 min",
            "replication backlog from a to c: 7 entries (200 bytes), oldest written 0 ms ago",
            "replication backlog from c to a: 1 entry (100 bytes), oldest written 0 ms ago",
        ];
        assert_eq!(output, expected.join("\n"));
    }

    #[test]
    fn backlog_is_unknown_until_a_zone_reports_its_progress_to_new_leaders() {
        let mut first = status("a", &[], &[("b", 0)]);
        first.waiting[0].untold_shards = 4;
        let all = [Some(first), None, Some(status("b", &[], &[])), None];
        let output = report(&all);
        assert_eq!(
            output,
            "\nzone b has not yet reported its replication progress for 4 of the shards, so their backlog from zone a is unknown"
        );
    }

    #[test]
    fn one_way_partition_is_reported_in_that_direction_only() {
        let output = report(&[
            Some(status("a", &[], &[])),
            Some(status("a", &[], &[])),
            Some(status("b", &["n1", "n2"], &[])),
            Some(status("c", &[], &[])),
        ]);
        assert_eq!(
            output,
            "\nlost contact: zone b has received no messages from a for 2 min"
        );
    }

    #[test]
    fn unreachable_node_in_a_reachable_zone_is_reported_by_name() {
        let peers_of_n2 = ["n1", "n3", "n4"];
        let others = [("a", 0), ("b", 2), ("c", 3)];
        let mut all = [const { None }; 4];
        for (zone, index) in others {
            all[index] = Some(status(zone, &["n2"], &[]));
        }
        let expected =
            "\nlost contact: nodes n1, n3, n4 have received no messages from n2 for 2 min";
        assert_eq!(report(&all), expected);
        all[1] = Some(status("a", &peers_of_n2, &[]));
        let output = report(&all);
        assert!(output.contains(expected), "{output}");
        assert!(
            output.contains("node n2 has received no messages from n1, n3, n4 for"),
            "{output}"
        );
    }

    #[test]
    fn healthy_cluster_with_a_node_yet_to_join_has_an_empty_report() {
        let all =
            [("a", 0), ("a", 1), ("b", 2)].map(|(zone, _)| Some(status(zone, &[], &[("c", 1)])));
        let [first, second, third] = all;
        assert_eq!(report(&[first, second, third, None]), "");
    }

    #[test]
    fn node_unreachable_from_the_client_may_be_reachable_from_a_peer() {
        let healthy = status("a", &["n4"], &[]);
        let nodes = NODES.map(|(zone, node)| NodeConnectivity {
            zone,
            node,
            status: (node == "n1").then_some(&healthy),
        });
        assert_eq!(node_in_contact_with(&nodes, "n3"), Some("n1"));
        assert_eq!(node_in_contact_with(&nodes, "n4"), None);
        assert!(!is_partitioned(&healthy));
        assert!(is_partitioned(&status("a", &["n3", "n4"], &[])));
    }
}
