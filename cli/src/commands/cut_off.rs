//! Reports network partitions and the replication backlogs that they cause.
//!
//! The report combines the responses of all nodes, so it does not depend on which side of a
//! partition `kv` contacted. Lost contact between two entire zones is reported by zone. Any other
//! lost contact is reported by node: a node that is down, or that is partitioned while the rest of
//! its zone is not.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_client::proto::admin::v1 as wire;
use meridian_headline::{RETIRE_NEEDS_QUORUM, lacks_quorum};
use serde_json::{Value, json};

use crate::human;

/// Losses of contact that began within this many milliseconds of each other are reported in one
/// line.
const TOGETHER_MS: u64 = 5_000;

/// A replication backlog older than this many milliseconds is reported even if there is no
/// partition.
const LONG_MS: u64 = 5_000;

/// A zone from which no message has arrived for this many milliseconds is reported as possibly lost
/// permanently.
const LOST_MS: u64 = 10_000;

/// A node and, if it responded, its status, which shows the peers that it can reach.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen<'a> {
    pub(super) zone: &'a str,
    pub(super) node: &'a str,
    pub(super) status: Option<&'a wire::StatusResponse>,
}

impl Seen<'_> {
    /// Returns the milliseconds since this node last received a message from `other`. Returns
    /// `None` if `other` is reachable or this node has not reported on it.
    fn silence(&self, other: &Seen<'_>) -> Option<u64> {
        let mut peers = self.status?.peers.iter();
        let peer = peers.find(|peer| peer.node == other.node)?;
        (peer.silent_ms > 0).then_some(peer.silent_ms)
    }

    /// Returns whether `other` has an established connection to this node and messages are arriving
    /// on it.
    fn hears(&self, other: &Seen<'_>) -> bool {
        let mut peers = self.status.iter().flat_map(|status| &status.peers);
        let peer = peers.find(|peer| peer.node == other.node);
        peer.is_some_and(|peer| peer.connected && peer.level.is_some() && peer.silent_ms == 0)
    }
}

/// A directed link without traffic: the observing node or zone, the peer from which it receives
/// nothing, and the duration in milliseconds.
type Pair<'a> = (&'a str, &'a str, u64);

/// A set of nodes or zones that all lost contact with the same peers at about the same time.
#[derive(Debug)]
struct Silence<'a> {
    listeners: Vec<&'a str>,
    silent: Vec<&'a str>,
    ms: u64,
}

/// Returns the lines of the report: lost contact between zones and between nodes, replication
/// backlogs, and advice for zones that may be lost.
pub(super) fn lines(nodes: &[Seen<'_>]) -> Vec<String> {
    // A node that did not respond, and that no peer reports as unreachable, has not joined yet.
    let is_there = |node: &&Seen<'_>| {
        let is_missed = |other: &Seen<'_>| other.silence(node).is_some();
        node.status.is_some() || nodes.iter().any(is_missed)
    };
    let nodes: Vec<Seen<'_>> = nodes.iter().filter(is_there).copied().collect();
    let cuts = between_zones(&nodes);
    let is_cut = |from: &str, to: &str| cuts.iter().any(|cut| (cut.0, cut.1) == (from, to));
    let alone = between_nodes(&nodes, is_cut);
    let zones = gathered(&cuts)
        .into_iter()
        .map(|silence| silence.line("zone"));
    let alone = gathered(&alone)
        .into_iter()
        .map(|silence| silence.line("node"));
    let waits = waiting(&nodes, |from, to| is_cut(from, to) || is_cut(to, from));
    let answers: Vec<_> = nodes.iter().filter_map(|node| node.status).collect();
    let is_leaderless = lacks_quorum(&answers);
    let lost = lost_zones(&nodes, &cuts).map(|zone| way_out(zone, is_leaderless));
    zones.chain(alone).chain(waits).chain(lost).collect()
}

/// Returns the zones in which no node responded, and with which every responding zone has been out
/// of contact for at least `ZONE_LOST_MS`.
fn lost_zones<'a>(nodes: &[Seen<'a>], cuts: &[Pair<'a>]) -> impl Iterator<Item = &'a str> {
    let answers = |zone: &str| {
        let mut of_zone = nodes.iter().filter(|node| node.zone == zone);
        of_zone.any(|node| node.status.is_some())
    };
    let all: BTreeSet<&str> = nodes.iter().map(|node| node.zone).collect();
    let (there, silent): (Vec<&str>, Vec<&str>) = all.into_iter().partition(|zone| answers(zone));
    let is_missed = |zone: &&str| {
        let missed = |from: &&str| {
            let mut cuts = cuts.iter();
            cuts.any(|(one, other, ms)| (one, other) == (from, zone) && *ms >= LOST_MS)
        };
        !there.is_empty() && there.iter().all(missed)
    };
    let lost: Vec<&str> = silent.into_iter().filter(is_missed).collect();
    lost.into_iter()
}

fn way_out(zone: &str, is_leaderless: bool) -> String {
    if is_leaderless {
        return format!("\nzone {zone} is unreachable and may be lost. {RETIRE_NEEDS_QUORUM}");
    }
    format!(
        "\nzone {zone} is unreachable and may be lost. If the outage is temporary, wait: the zone's unreplicated writes are safe on \
         its disks. If the zone is permanently lost, remove it from the cluster with: kv zone retire {zone}"
    )
}

fn zone_pairs<'a>(nodes: &[Seen<'a>]) -> Vec<(&'a str, &'a str)> {
    let zones: BTreeSet<&str> = nodes.iter().map(|node| node.zone).collect();
    let with_others = |from| zones.iter().map(move |to| (from, *to));
    let pairs = zones.iter().copied().flat_map(with_others);
    pairs.filter(|(from, to)| from != to).collect()
}

fn between_zones<'a>(nodes: &[Seen<'a>]) -> Vec<Pair<'a>> {
    let pairs = zone_pairs(nodes).into_iter();
    pairs
        .filter_map(|(from, to)| Some((from, to, cut(nodes, from, to)?)))
        .collect()
}

/// Returns the milliseconds for which no responding node in zone `from` has received a message from
/// any node in zone `to`, or `None` if the zones are not known to be partitioned.
fn cut(nodes: &[Seen<'_>], from: &str, to: &str) -> Option<u64> {
    let listeners = nodes.iter().filter(|node| node.zone == from);
    let mut least = None;
    for listener in listeners.filter(|node| node.status.is_some()) {
        for other in nodes.iter().filter(|node| node.zone == to) {
            let ms = listener.silence(other)?;
            least = Some(least.map_or(ms, |least: u64| least.min(ms)));
        }
    }
    least
}

fn between_nodes<'a>(nodes: &[Seen<'a>], is_cut: impl Fn(&str, &str) -> bool) -> Vec<Pair<'a>> {
    let mut pairs = Vec::new();
    for listener in nodes {
        let others = nodes
            .iter()
            .filter(|other| !is_cut(listener.zone, other.zone));
        let silent = others.filter_map(|other| Some((other.node, listener.silence(other)?)));
        pairs.extend(silent.map(|(other, ms)| (listener.node, other, ms)));
    }
    pairs
}

/// Groups the broken links for display. First collects the peers that each observer cannot reach,
/// then merges the observers that cannot reach the same peers.
fn gathered<'a>(pairs: &[Pair<'a>]) -> Vec<Silence<'a>> {
    let at_once = |known: u64, ms: u64| known.abs_diff(ms) <= TOGETHER_MS;
    let mut by_listener: Vec<Silence<'a>> = Vec::new();
    for &(listener, silent, ms) in pairs {
        let same =
            |known: &&mut Silence<'_>| known.listeners == [listener] && at_once(known.ms, ms);
        match by_listener.iter_mut().find(same) {
            Some(known) => known.silent.push(silent),
            None => by_listener.push(Silence {
                listeners: vec![listener],
                silent: vec![silent],
                ms,
            }),
        }
    }
    let mut all: Vec<Silence<'a>> = Vec::new();
    for one in by_listener {
        let same =
            |known: &&mut Silence<'_>| known.silent == one.silent && at_once(known.ms, one.ms);
        match all.iter_mut().find(same) {
            Some(known) => known.listeners.extend(one.listeners),
            None => all.push(one),
        }
    }
    all
}

impl Silence<'_> {
    fn line(&self, what: &str) -> String {
        let (ending, has) = match self.listeners.len() {
            1 => ("", "has"),
            _ => ("s", "have"),
        };
        let (listeners, silent) = (self.listeners.join(", "), self.silent.join(", "));
        let age = human::age(Duration::from_millis(self.ms));
        format!(
            "\nlost contact: {what}{ending} {listeners} {has} received no messages from {silent} for {age}"
        )
    }
}

/// Returns a line for each replication backlog between two zones that are partitioned or whose lag
/// exceeds `LONG_LAG_MS`, and a line for each backlog of unknown size.
fn waiting(nodes: &[Seen<'_>], are_cut: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    for (from, to) in zone_pairs(nodes) {
        let of_zone = nodes.iter().filter(|node| node.zone == from);
        let told = of_zone.filter_map(|node| node.status);
        let waits = told.flat_map(|status| &status.waiting);
        let waits: Vec<_> = waits.filter(|waiting| waiting.zone == to).collect();
        let entries: u64 = waits.iter().map(|waiting| waiting.entries).sum();
        let bytes: u64 = waits.iter().map(|waiting| waiting.bytes).sum();
        let lag_ms = waits.iter().map(|waiting| waiting.lag_ms).max();
        let lag_ms = lag_ms.unwrap_or_default();
        let untold: u32 = waits.iter().map(|waiting| waiting.untold_shards).sum();
        if untold > 0 {
            lines.push(format!(
                "\nzone {to} has not yet reported its replication progress for {untold} of the shards, so their backlog \
                 from zone {from} is unknown"
            ));
        }
        if entries > 0 && (are_cut(from, to) || lag_ms > LONG_MS) {
            let age = human::age(Duration::from_millis(lag_ms));
            let ending = if entries == 1 { "y" } else { "ies" };
            lines.push(format!(
                "\nreplication backlog from {from} to {to}: {entries} entr{ending} ({bytes} bytes), oldest written {age} ago"
            ));
        }
    }
    lines
}

/// Returns, as JSON, the peers from which a node receives no messages.
pub(super) fn unheard(status: &wire::StatusResponse) -> Vec<Value> {
    let silent = status.peers.iter().filter(|peer| peer.silent_ms > 0);
    silent
        .map(|peer| json!({"zone": peer.zone, "node": peer.node, "silent_ms": peer.silent_ms}))
        .collect()
}

/// Returns, as JSON, the replication backlog from a node's groups to each other zone.
pub(super) fn waits(status: &wire::StatusResponse) -> Vec<Value> {
    let waits = status.waiting.iter().map(|waiting| {
        json!({
            "zone": waiting.zone,
            "entries": waiting.entries,
            "bytes": waiting.bytes,
            "lag_ms": waiting.lag_ms,
            "untold_shards": waiting.untold_shards,
        })
    });
    waits.collect()
}

/// Returns whether a node has lost contact with all nodes of all other zones.
pub(super) fn is_cut_off(status: &wire::StatusResponse) -> bool {
    let mut others = status.peers.iter().filter(|peer| peer.zone != status.zone);
    let first = others.next();
    first.is_some_and(|first| first.silent_ms > 0) && others.all(|peer| peer.silent_ms > 0)
}

/// Returns the name of a node that is in contact with `node`. Used for a node that did not respond
/// to `kv`.
pub(super) fn heard_by<'a>(nodes: &[Seen<'a>], node: &str) -> Option<&'a str> {
    let gone = nodes.iter().find(|seen| seen.node == node)?;
    let hears = |seen: &&Seen<'_>| seen.hears(gone);
    nodes.iter().find(hears).map(|seen| seen.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: u64 = 120_000;

    /// Builds the status of a node in `zone` that cannot reach the nodes in `unreachable` but
    /// reaches all others.
    fn status(zone: &str, silent: &[&str], waits: &[(&str, u64)]) -> wire::StatusResponse {
        let peer = |(zone, node): &(&str, &str)| wire::PeerStatus {
            overdue: false,
            zone: (*zone).to_owned(),
            node: (*node).to_owned(),
            connected: true,
            level: Some(1),
            silent_ms: if silent.contains(node) { LONG } else { 0 },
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
            waiting: waits.iter().map(waiting).collect(),
            ..wire::StatusResponse::default()
        }
    }

    const NODES: [(&str, &str); 4] = [("a", "n1"), ("a", "n2"), ("b", "n3"), ("c", "n4")];

    fn told(statuses: &[Option<wire::StatusResponse>]) -> String {
        let seen = NODES
            .iter()
            .zip(statuses)
            .map(|((zone, node), status)| Seen {
                zone,
                node,
                status: status.as_ref(),
            });
        lines(&seen.collect::<Vec<_>>()).concat()
    }

    #[test]
    fn a_zone_that_nobody_hears_is_told_with_both_ways_out() {
        let misses = |zone| Some(status(zone, &["n4"], &[]));
        let lost = told(&[misses("a"), misses("a"), misses("b"), None]);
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
        let stuck = told(&[Some(leaderless.clone()), Some(leaderless), None, None]);
        assert!(
            stuck.contains("has no quorum") && !stuck.contains("kv zone retire"),
            "{stuck}"
        );
        // A zone that is still in contact with zone `c` will relay its writes, so `c` is not lost.
        let heard = told(&[misses("a"), misses("a"), Some(status("b", &[], &[])), None]);
        assert!(!heard.contains("retire"), "{heard}");
    }

    #[test]
    fn a_zone_that_is_cut_off_is_named_from_both_sides_with_what_waits() {
        let said = told(&[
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
        assert_eq!(said, expected.join("\n"));
    }

    #[test]
    fn a_zone_that_has_not_told_its_new_leaders_what_it_has_is_not_said_to_lack_it() {
        let mut first = status("a", &[], &[("b", 0)]);
        first.waiting[0].untold_shards = 4;
        let all = [Some(first), None, Some(status("b", &[], &[])), None];
        let said = told(&all);
        assert_eq!(
            said,
            "\nzone b has not yet reported its replication progress for 4 of the shards, so their backlog from zone a is unknown"
        );
    }

    #[test]
    fn a_cut_in_one_direction_is_told_of_that_one_alone() {
        let said = told(&[
            Some(status("a", &[], &[])),
            Some(status("a", &[], &[])),
            Some(status("b", &["n1", "n2"], &[])),
            Some(status("c", &[], &[])),
        ]);
        assert_eq!(
            said,
            "\nlost contact: zone b has received no messages from a for 2 min"
        );
    }

    #[test]
    fn a_node_that_is_down_or_cut_off_while_its_zone_is_not_is_named_itself() {
        let deaf = ["n1", "n3", "n4"];
        let others = [("a", 0), ("b", 2), ("c", 3)];
        let mut all = [const { None }; 4];
        for (zone, place) in others {
            all[place] = Some(status(zone, &["n2"], &[]));
        }
        let missed = "\nlost contact: nodes n1, n3, n4 have received no messages from n2 for 2 min";
        assert_eq!(told(&all), missed);
        all[1] = Some(status("a", &deaf, &[]));
        let said = told(&all);
        assert!(said.contains(missed), "{said}");
        assert!(
            said.contains("node n2 has received no messages from n1, n3, n4 for"),
            "{said}"
        );
    }

    #[test]
    fn nothing_is_told_of_a_cluster_that_is_well_nor_of_a_node_that_has_not_come() {
        let all =
            [("a", 0), ("a", 1), ("b", 2)].map(|(zone, _)| Some(status(zone, &[], &[("c", 1)])));
        let [first, second, third] = all;
        assert_eq!(told(&[first, second, third, None]), "");
    }

    #[test]
    fn a_node_that_does_not_answer_here_may_be_heard_elsewhere() {
        let well = status("a", &["n4"], &[]);
        let seen = NODES.map(|(zone, node)| Seen {
            zone,
            node,
            status: (node == "n1").then_some(&well),
        });
        assert_eq!(heard_by(&seen, "n3"), Some("n1"));
        assert_eq!(heard_by(&seen, "n4"), None);
        assert!(!is_cut_off(&well));
        assert!(is_cut_off(&status("a", &["n3", "n4"], &[])));
    }
}
