//! Describes the impact on clients: which keyspaces reject requests in which zones, and how many
//! writes await replication.

use std::collections::BTreeMap;

use meridian_proto::admin::v1 as pb;

use crate::finding::Finding;
use crate::survey::{Node, Survey};
use crate::words::{counted, keyspaces_doing, listed};

/// Returns the part of the summary text that follows the most severe finding, `first`.
pub(crate) fn of(survey: &Survey<'_>, first: &Finding) -> String {
    let mut clauses = refusals(survey);
    // Nodes report rejected requests only after a few seconds, so check the disks directly.
    let has_no_room = |status: &pb::StatusResponse| matches!(&*status.disk, "low" | "full");
    if clauses.is_empty() && survey.statuses().any(has_no_room) {
        clauses.push("Puts may be rejected".to_owned());
    }
    let is_named = |node: &Node<'_>| {
        first
            .place
            .as_deref()
            .is_some_and(|place| [node.name, node.zone].contains(&place))
    };
    let unknown = survey.places(|node| !node.is_known() && !is_named(node));
    let is_open = |status: &pb::StatusResponse| {
        status.peers.iter().any(|peer| peer.overdue)
            || status.serving
                && status
                    .keyspaces
                    .iter()
                    .any(|one| one.with_leader < one.groups)
    };
    let all_serve = survey
        .nodes
        .iter()
        .all(|node| node.status.is_some_and(|status| status.serving));
    clauses.push(if !unknown.is_empty() {
        format!(
            "It is unknown whether requests to {} are being served",
            listed(&unknown)
        )
    } else if survey.nodes.is_empty() || survey.statuses().any(is_open) {
        "Some requests may be delayed".to_owned()
    } else if clauses.is_empty() && all_serve {
        "Reads and writes are served normally".to_owned()
    } else {
        "Other requests are served normally".to_owned()
    });
    format!(
        "{}.{}",
        clauses.join(". "),
        waiting(survey).unwrap_or_default()
    )
}

fn refusals(survey: &Survey<'_>) -> Vec<String> {
    let mut by_places: BTreeMap<(Vec<&str>, &str), Vec<&str>> = BTreeMap::new();
    let gone = gone_zones(survey);
    for keyspace in &survey.topology.keyspaces {
        let requests = if is_mirror_outage(survey, keyspace) {
            "reads"
        } else {
            "writes"
        };
        by_places
            .entry((refusing(survey, keyspace, &gone), requests))
            .or_default()
            .push(&keyspace.name);
    }
    by_places.retain(|(places, _), _| !places.is_empty());
    let clause = |((places, requests), names): ((Vec<&str>, &str), Vec<&str>)| {
        let place = if places == survey.zones() {
            "all zones".to_owned()
        } else {
            listed(&places)
        };
        let subject = keyspaces_doing(&names, "rejects", "reject");
        format!("{subject} {requests} in {place}")
    };
    let mut clauses: Vec<String> = by_places.into_iter().map(clause).collect();
    clauses.extend(mirrored(survey, &gone));
    clauses
}

/// Returns whether a keyspace has mirrors and its home zone rejects nothing. Any rejected request
/// is then a read from a mirror.
fn is_mirror_outage(survey: &Survey<'_>, keyspace: &pb::Keyspace) -> bool {
    let policy = keyspace.policy.as_ref();
    let Some(policy) = policy.filter(|_| keyspace.mode == "snapshot") else {
        return false;
    };
    let at_home = survey.nodes_of(&policy.home).filter_map(|node| node.status);
    at_home
        .flat_map(|status| &status.refused)
        .all(|refusal| refusal.keyspace != keyspace.name)
}

/// Returns the zones that did not respond and that no other zone can reach.
fn gone_zones<'a>(survey: &Survey<'a>) -> Vec<&'a str> {
    let is_gone = |zone: &&str| {
        !survey.answers(zone) && survey.isolation(zone).is_some() && !survey.is_seen_from_island()
    };
    survey.zones().into_iter().filter(is_gone).collect()
}

/// Returns the zones and nodes that reject requests for `keyspace`, according to the nodes' own
/// reports.
///
/// For a `sync` keyspace, the result also includes `down_zones`. An isolated zone cannot reach a
/// majority of the zones, so no report from it is needed.
fn refusing<'a>(survey: &Survey<'a>, keyspace: &pb::Keyspace, gone: &[&str]) -> Vec<&'a str> {
    let says_so = |node: &Node<'_>| {
        node.status.is_some_and(|status| {
            status
                .refused
                .iter()
                .any(|one| one.keyspace == keyspace.name)
        })
    };
    let holds = |status: &pb::StatusResponse| {
        let mut held = status
            .keyspaces
            .iter()
            .filter(|one| one.groups > 0)
            .flat_map(|one| &one.keyspace);
        held.any(|one| one.id == keyspace.id)
    };
    // A node that has no replica, or did not respond, is assumed to be in the same state as the
    // other nodes of its zone.
    let follows = |node: &Node<'_>| {
        survey.nodes_of(node.zone).any(says_so) && !node.status.is_some_and(holds)
    };
    survey.places(|node| {
        says_so(node) || follows(node) || (keyspace.mode == "sync" && gone.contains(&node.zone))
    })
}

/// Describes the snapshot keyspaces whose home zone is down or partitioned from one of their
/// mirrors.
fn mirrored(survey: &Survey<'_>, gone: &[&str]) -> impl Iterator<Item = String> {
    let (mut homeless, mut stale) = (Vec::new(), Vec::new());
    let all = survey
        .topology
        .keyspaces
        .iter()
        .filter(|one| one.mode == "snapshot");
    for (name, policy) in all.filter_map(|one| Some((&*one.name, one.policy.as_ref()?))) {
        if gone.contains(&&*policy.home) {
            homeless.push(name);
        } else if policy
            .zones
            .iter()
            .any(|zone| survey.cut(&policy.home, zone).is_some())
        {
            stale.push(name);
        }
    }
    let homeless = (!homeless.is_empty()).then(|| promotion_needed(survey, &homeless));
    let stale = (!stale.is_empty()).then(|| {
        let subject = keyspaces_doing(&stale, "serves", "serve");
        format!("{subject} stale data in zones that cannot reach the home (primary) zone")
    });
    homeless.into_iter().chain(stale)
}

/// Returns the sentence about snapshot keyspaces whose home zone is unreachable.
fn promotion_needed(survey: &Survey<'_>, names: &[&str]) -> String {
    let subject = keyspaces_doing(
        names,
        "has an unreachable home (primary) zone",
        "have unreachable home (primary) zones",
    );
    let example = if names.len() > 1 { "for example, " } else { "" };
    let command = survey.promotion(names.first().copied().unwrap_or("KEYSPACE"));
    format!(
        "{subject}. To accept writes in another zone, promote that zone's read-only mirror ({example}{command})"
    )
}

/// Describes how many writes a partition keeps from being replicated. A write that several zones
/// are missing is counted once.
fn waiting(survey: &Survey<'_>) -> Option<String> {
    let mut is_all = survey.nodes.iter().all(Node::is_known);
    let mut lacking: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    for status in survey.statuses() {
        for one in status
            .waiting
            .iter()
            .filter(|one| survey.cut(&status.zone, &one.zone).is_some())
        {
            is_all &= one.untold_shards == 0;
            *lacking
                .entry(&status.zone)
                .or_default()
                .entry(&one.zone)
                .or_default() += one.entries;
        }
    }
    let writes: u64 = lacking
        .values()
        .filter_map(|by_zone| by_zone.values().max())
        .sum();
    let least = if is_all { "" } else { "At least " };
    (writes > 0).then(|| {
        let count = counted(writes, "write is", "writes are");
        format!(" {least}{count} waiting to be replicated.")
    })
}
