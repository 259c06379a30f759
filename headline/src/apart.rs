//! Detects unreachable zones and nodes. A problem that is reported for a zone is not reported again
//! for each of its nodes.

use crate::finding::Finding;
use crate::remedy::RETIRE_NEEDS_QUORUM;
use crate::survey::{Node, Survey};
use crate::words::listed;

const MEND: &str =
    "Check the network. Pending writes are replicated when the connection is restored.";

pub(crate) fn findings(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found = zones(survey);
    found.extend(survey.nodes.iter().filter_map(|node| absent(survey, node)));
    found.extend(late(survey).or_else(|| unheard_by_some(survey)));
    found
}

fn zones(survey: &Survey<'_>) -> Vec<Finding> {
    let zones = survey.zones();
    // If both zones of a two-zone cluster are up, neither is the isolated one, so the link between
    // them is reported instead.
    let is_named = |zone| {
        if survey.answers(zone) {
            zones.len() > 2
        } else {
            !survey.is_seen_from_island()
        }
    };
    let (mut found, mut rest) = (Vec::new(), Vec::<&str>::new());
    for zone in zones.iter().copied() {
        if let Some(ms) = survey.isolation(zone).filter(|_| is_named(zone)) {
            found.push(isolated(survey, zone, ms).at(zone));
        } else {
            found.extend(rest.iter().filter_map(|other| pair(survey, other, zone)));
            rest.push(zone);
        }
    }
    found
}

fn isolated(survey: &Survey<'_>, zone: &str, ms: u64) -> Finding {
    let since = survey.since(ms);
    if survey.answers(zone) {
        return Finding::bad(
            format!("Zone {zone} has been partitioned from the other zones {since}"),
            MEND,
        );
    }
    let what = format!("Zone {zone} has been down or partitioned {since}");
    if survey.lacks_quorum() {
        return Finding::bad(what, &format!("{RETIRE_NEEDS_QUORUM}."));
    }
    let advice = "If the zone will come back, wait: its unreplicated writes are safe on its disks. If it is permanently lost, read \
        docs/operations/disaster-recovery.md first. Then remove the zone from the cluster:";
    Finding::bad(what, advice).by(format!("kv zone retire {zone}"))
}

fn pair(survey: &Survey<'_>, one: &str, other: &str) -> Option<Finding> {
    let since = survey.since(survey.cut(one, other)?);
    Some(Finding::bad(
        format!("The network link between zones {one} and {other} has been down {since}"),
        MEND,
    ))
}

fn absent<'a>(survey: &Survey<'a>, node: &Node<'a>) -> Option<Finding> {
    let ms = survey
        .absence(node)
        .filter(|_| survey.isolation(node.zone).is_none())?;
    let (name, zone, since) = (node.name, node.zone, survey.since(ms));
    let found = if node.status.is_some() {
        Finding::bad(
            format!("Node {name} in zone {zone} has been partitioned from the other nodes {since}"),
            MEND,
        )
    } else {
        let advice = "Start the node. If its disk is lost, use an empty data directory. Then wait until its replicas have caught up:";
        Finding::bad(
            format!("Node {name} in zone {zone} has been down or partitioned {since}"),
            advice,
        )
        .by("kv node settle")
    };
    Some(found.at(name))
}

/// Reports nodes whose status request failed or whose heartbeat is overdue, but that do not count
/// as unreachable yet.
fn late<'a>(survey: &Survey<'a>) -> Option<Finding> {
    let advice = "The cause may be overload, a network partition or a crash. A node is reported as unreachable after 5 s without \
        contact.";
    let is_open = |node: &Node<'a>| {
        let is_behind_cut =
            !survey.answers(node.zone) && survey.cut(&survey.topology.zone, node.zone).is_some();
        !node.is_known() && survey.absence(node).is_none() && !is_behind_cut
    };
    let places = survey.places(is_open);
    if !places.is_empty() {
        return Some(Finding::warn(
            format!(
                "The status request to {} failed or timed out",
                listed(&places)
            ),
            advice,
        ));
    }
    let is_overdue = |listener: &Node<'a>, node: &Node<'a>| {
        listener.view_of(node).is_some_and(|peer| peer.overdue)
    };
    let places = survey.places(|node| {
        survey
            .nodes
            .iter()
            .any(|listener| is_overdue(listener, node))
    });
    (!places.is_empty()).then(|| {
        Finding::warn(
            format!("Heartbeats from {} are late", listed(&places)),
            advice,
        )
    })
}

/// Reports broken links between individual nodes.
fn unheard_by_some<'a>(survey: &Survey<'a>) -> Option<Finding> {
    let there: Vec<&Node<'a>> = survey
        .nodes
        .iter()
        .filter(|node| survey.absence(node).is_none())
        .collect();
    let missed_by = |listener: &Node<'a>| -> Vec<&str> {
        let others = there
            .iter()
            .filter(|other| survey.cut(listener.zone, other.zone).is_none());
        others
            .filter(|other| listener.misses(other).is_some())
            .map(|other| other.name)
            .collect()
    };
    let all = there.iter().map(|node| (node.name, missed_by(node)));
    let (name, missed) = all.max_by_key(|(_, missed)| missed.len())?;
    (!missed.is_empty()).then(|| {
        Finding::warn(
            format!("Node {name} receives no messages from {}", listed(&missed)),
            "Check the network connections between these nodes.",
        )
    })
}
