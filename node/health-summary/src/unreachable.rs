//! Detects unreachable zones and nodes. A problem that is reported for a zone is not reported again
//! for each of its nodes.

use crate::cluster_view::{ClusterView, NodeWithStatus};
use crate::dead_nodes::down_node_finding;
use crate::finding::Finding;
use crate::format::join_names;
use crate::recovery_commands::RETIRE_NEEDS_QUORUM;
use crate::rejected_certificates::certificate_problem;

const NETWORK_ADVICE: &str =
    "Check the network. Pending writes are replicated when the connection is restored.";

pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let mut found = check_zones(view);
    found.extend(view.nodes.iter().filter_map(|node| check_node(view, node)));
    found.extend(check_slow_nodes(view).or_else(|| check_node_links(view)));
    found
}

fn check_zones(view: &ClusterView<'_>) -> Vec<Finding> {
    let zones = view.zones();
    // If both zones of a two-zone cluster are up, neither is the isolated one, so the link between
    // them is reported instead.
    let can_be_blamed = |zone| {
        if view.has_responded(zone) {
            zones.len() > 2
        } else {
            !view.is_from_isolated_zone()
        }
    };
    let (mut found, mut checked) = (Vec::new(), Vec::<&str>::new());
    for zone in zones.iter().copied() {
        if let Some(ms) = view.isolation_ms(zone).filter(|_| can_be_blamed(zone)) {
            if !has_rejected_node(view, zone) {
                found.push(isolated_zone_finding(view, zone, ms).with_location(zone));
            }
        } else {
            found.extend(
                checked
                    .iter()
                    .filter_map(|other| check_zone_link(view, other, zone)),
            );
            checked.push(zone);
        }
    }
    found
}

/// A zone in which a node answers with an invalid certificate is neither down nor partitioned.
fn has_rejected_node(view: &ClusterView<'_>, zone: &str) -> bool {
    view.nodes_of(zone)
        .any(|node| certificate_problem(view, node).is_some())
}

fn isolated_zone_finding(view: &ClusterView<'_>, zone: &str, ms: u64) -> Finding {
    let since = view.format_since(ms);
    if view.is_witness(zone) && !view.is_quorum_lost() {
        return crate::witnesses::unreachable_finding(view, zone, &since);
    }
    if view.is_from_isolated_zone() {
        // One zone cannot tell whether the others are down or its own network has failed.
        let mut others = view.zones();
        others.retain(|other| *other != zone);
        return Finding::bad(
            format!(
                "Zones {} have been down or unreachable from zone {zone} {since}",
                join_names(&others)
            ),
            "Check whether their nodes are running, and then the network.",
        );
    }
    if view.has_responded(zone) {
        return Finding::bad(
            format!("Zone {zone} has been partitioned from the other zones {since}"),
            NETWORK_ADVICE,
        );
    }
    let problem = format!("Zone {zone} has been down or partitioned {since}");
    if view.is_quorum_lost() {
        return Finding::bad(problem, &format!("{RETIRE_NEEDS_QUORUM}."));
    }
    let advice = "If the zone will come back, wait: its unreplicated writes are safe on its disks. If it is permanently lost, read \
        docs/operations/lost-zone.md first. Then remove the zone from the cluster:";
    Finding::bad(problem, advice).with_command(format!("kv zone retire {zone}")).with_runbook(
        "If the zone will come back, wait: its unreplicated writes are safe on its disks. If it is permanently lost, follow the runbook.",
        "lost-zone")
}

fn check_zone_link(view: &ClusterView<'_>, zone: &str, other: &str) -> Option<Finding> {
    let since = view.format_since(view.partition_ms(zone, other)?);
    let problem =
        format!("The network link between zones {zone} and {other} has been down {since}");

    let relays = view.relay_zones(zone, other);
    Some(if relays.is_empty() {
        Finding::bad(problem, NETWORK_ADVICE)
    } else {
        Finding::bad(
            format!(
                "{problem}, and their messages pass through {}",
                join_names(&relays)
            ),
            "Check the network. Until the link is restored, requests between the two zones are slower, and Pub/Sub messages are lost.",
        )
    })
}

fn check_node<'a>(view: &ClusterView<'a>, node: &NodeWithStatus<'a>) -> Option<Finding> {
    let ms = view
        .unreachable_ms(node)
        .filter(|_| certificate_problem(view, node).is_none())
        .filter(|_| view.isolation_ms(node.zone).is_none() || has_rejected_node(view, node.zone))?;
    let (name, zone, since) = (node.name, node.zone, view.format_since(ms));
    let finding = if node.status.is_some() {
        Finding::bad(
            format!("Node {name} in zone {zone} has been partitioned from the other nodes {since}"),
            NETWORK_ADVICE,
        )
    } else {
        let problem = format!("Node {name} in zone {zone} has been down or partitioned {since}");
        down_node_finding(view, name, problem)
    };
    Some(finding.with_location(name))
}

/// Reports nodes whose status request failed or whose heartbeat is overdue, but that do not count
/// as unreachable yet.
fn check_slow_nodes<'a>(view: &ClusterView<'a>) -> Option<Finding> {
    let advice = "The cause may be overload, a network partition or a crash. A node is reported as unreachable after 5 s without \
        contact.";
    let is_unexplained = |node: &NodeWithStatus<'a>| {
        let is_partitioned = !view.has_responded(node.zone)
            && view.partition_ms(&view.topology.zone, node.zone).is_some();
        !node.has_known_state() && view.unreachable_ms(node).is_none() && !is_partitioned
    };
    let names = view.names_matching(is_unexplained);
    if !names.is_empty() {
        return Some(Finding::warn(
            format!(
                "The status request to {} failed or timed out",
                join_names(&names)
            ),
            advice,
        ));
    }
    let is_overdue = |observer: &NodeWithStatus<'a>, node: &NodeWithStatus<'a>| {
        observer.peer_status(node).is_some_and(|peer| peer.overdue)
    };
    let names =
        view.names_matching(|node| view.nodes.iter().any(|observer| is_overdue(observer, node)));
    (!names.is_empty()).then(|| {
        Finding::warn(
            format!("Heartbeats from {} are late", join_names(&names)),
            advice,
        )
    })
}

/// Reports broken links between individual nodes.
fn check_node_links<'a>(view: &ClusterView<'a>) -> Option<Finding> {
    let reachable: Vec<&NodeWithStatus<'a>> = view
        .nodes
        .iter()
        .filter(|node| view.unreachable_ms(node).is_none())
        .collect();
    let unreachable_from = |observer: &NodeWithStatus<'a>| -> Vec<&str> {
        let others = reachable
            .iter()
            .filter(|other| view.partition_ms(observer.zone, other.zone).is_none());
        others
            .filter(|other| observer.silence_ms(other).is_some())
            .map(|other| other.name)
            .collect()
    };
    let per_node = reachable
        .iter()
        .map(|node| (node.name, unreachable_from(node)));
    let (name, peers) = per_node.max_by_key(|(_, peers)| peers.len())?;
    (!peers.is_empty()).then(|| {
        Finding::warn(
            format!(
                "Node {name} receives no messages from {}",
                join_names(&peers)
            ),
            "Check the network connections between these nodes.",
        )
    })
}
