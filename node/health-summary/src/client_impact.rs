//! Describes how a cluster's problems affect clients: which keyspaces reject requests in which
//! zones, and how many writes await replication.

use std::collections::BTreeMap;

use meridian_proto::admin::v1 as pb;

use crate::cluster_view::{ClusterView, NodeWithStatus};
use crate::finding::Finding;
use crate::format::{join_names, keyspaces_with_verb, pluralize};

/// Describes the impact of the cluster's problems on clients. In the health summary, this text
/// follows the description of the most severe problem, `first`.
pub(crate) fn describe(view: &ClusterView<'_>, first: &Finding) -> String {
    let mut clauses = describe_rejections(view);
    // Nodes report rejected requests only after a few seconds, so check the disks directly.
    let is_low_on_space = |status: &pb::StatusResponse| matches!(&*status.disk, "low" | "full");
    if clauses.is_empty() && view.statuses().any(is_low_on_space) {
        clauses.push("Puts may be rejected".to_owned());
    }
    let is_named = |node: &NodeWithStatus<'_>| {
        first
            .place
            .as_deref()
            .is_some_and(|name| [node.name, node.zone].contains(&name))
    };
    let unknown = view.names_matching(|node| !node.has_known_state() && !is_named(node));
    let may_delay = |status: &pb::StatusResponse| {
        status.peers.iter().any(|peer| peer.overdue)
            || status.serving
                && status
                    .keyspaces
                    .iter()
                    .any(|keyspace| keyspace.with_leader < keyspace.groups)
    };
    let has_rejections = view.statuses().any(|status| {
        !status.redis_rejections.is_empty() || !status.keyspaces_over_quota.is_empty()
    });
    let all_serve = view
        .nodes
        .iter()
        .all(|node| node.status.is_some_and(|status| status.serving));
    clauses.push(if !unknown.is_empty() {
        format!(
            "It is unknown whether requests to {} are being served",
            join_names(&unknown)
        )
    } else if view.nodes.is_empty() || view.statuses().any(may_delay) {
        "Some requests may be delayed".to_owned()
    } else if clauses.is_empty() && all_serve && !has_rejections {
        "Reads and writes are served normally".to_owned()
    } else {
        "Other requests are served normally".to_owned()
    });
    format!(
        "{}.{}",
        clauses.join(". "),
        describe_backlog(view).unwrap_or_default()
    )
}

/// The requests that a keyspace rejects in some place.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rejected {
    All,
    Writes,
    Reads,
}

impl Rejected {
    const fn describe(self) -> &'static str {
        match self {
            Self::All => "reads and writes",
            Self::Writes => "writes",
            Self::Reads => "reads",
        }
    }

    /// Returns the most that the node with `status` rejects in `keyspace`.
    fn reported(
        view: &ClusterView<'_>,
        status: &pb::StatusResponse,
        keyspace: &pb::Keyspace,
    ) -> Option<Self> {
        let is_own = |rejection: &&pb::Refusal| rejection.keyspace == keyspace.name;
        let kind = |rejection: &pb::Refusal| {
            if is_mirror_outage(view, keyspace) {
                Self::Reads
            } else if rejection.reads {
                Self::All
            } else {
                Self::Writes
            }
        };

        let default_reads = status
            .refused_default_reads
            .iter()
            .filter(is_own)
            .map(|_| Self::Reads);
        status
            .refused
            .iter()
            .filter(is_own)
            .map(kind)
            .chain(default_reads)
            .min()
    }
}

fn describe_rejections(view: &ClusterView<'_>) -> Vec<String> {
    let mut by_location: BTreeMap<(Rejected, Vec<&str>), Vec<&str>> = BTreeMap::new();
    let down_zones = find_down_zones(view);
    for keyspace in &view.topology.keyspaces {
        for requests in [Rejected::All, Rejected::Writes, Rejected::Reads] {
            let locations = view.names_matching(|node| {
                rejected_at(view, node, keyspace, &down_zones) == Some(requests)
            });
            by_location
                .entry((requests, locations))
                .or_default()
                .push(&keyspace.name);
        }
    }
    by_location.retain(|(_, locations), _| !locations.is_empty());

    let clause = |((requests, locations), names): ((Rejected, Vec<&str>), Vec<&str>)| {
        let location = if locations == view.zones() {
            "all zones".to_owned()
        } else {
            join_names(&locations)
        };
        let subject = keyspaces_with_verb(&names, "rejects", "reject");
        format!("{subject} {} in {location}", requests.describe())
    };
    let mut clauses: Vec<String> = by_location.into_iter().map(clause).collect();
    clauses.extend(describe_mirrors(view, &down_zones));
    clauses
}

/// Returns whether a keyspace has mirrors and its home zone rejects nothing. Any rejected request
/// is then a read from a mirror.
fn is_mirror_outage(view: &ClusterView<'_>, keyspace: &pb::Keyspace) -> bool {
    let policy = keyspace.policy.as_ref();
    let Some(policy) = policy.filter(|_| keyspace.mode == "snapshot") else {
        return false;
    };
    let at_home = view.nodes_of(&policy.home).filter_map(|node| node.status);
    at_home
        .flat_map(|status| &status.refused)
        .all(|rejection| rejection.keyspace != keyspace.name)
}

/// Returns the zones that did not respond and that no other zone can reach.
fn find_down_zones<'a>(view: &ClusterView<'a>) -> Vec<&'a str> {
    let is_down = |zone: &&str| {
        !view.has_responded(zone)
            && view.isolation_ms(zone).is_some()
            && !view.is_from_isolated_zone()
    };
    view.zones().into_iter().filter(is_down).collect()
}

/// Returns the requests to `keyspace` that fail at `node`, according to the nodes' own reports.
///
/// A `sync` keyspace rejects everything in `down_zones`. An isolated zone cannot reach a majority of the
/// zones, so no report from it is needed.
fn rejected_at(
    view: &ClusterView<'_>,
    node: &NodeWithStatus<'_>,
    keyspace: &pb::Keyspace,
    down_zones: &[&str],
) -> Option<Rejected> {
    // Clients do not connect to a witness.
    if view.is_witness(node.zone) {
        return None;
    }
    if keyspace.mode == "sync" && down_zones.contains(&node.zone) {
        return Some(Rejected::All);
    }

    let reported = |status| Rejected::reported(view, status, keyspace);
    match node.status {
        Some(status) => reported(status),
        // A node that did not respond is assumed to be in the same state as the others of its zone.
        None => view
            .nodes_of(node.zone)
            .filter_map(|other| reported(other.status?))
            .min(),
    }
}

/// Describes the snapshot keyspaces whose home zone is down or partitioned from one of their
/// mirrors, or whose mirror is stale for another reason.
fn describe_mirrors(view: &ClusterView<'_>, down_zones: &[&str]) -> impl Iterator<Item = String> {
    let (mut home_down, mut stale, mut behind) = (Vec::new(), Vec::new(), Vec::new());
    let keyspaces = view
        .topology
        .keyspaces
        .iter()
        .filter(|keyspace| keyspace.mode == "snapshot");
    for (name, policy) in
        keyspaces.filter_map(|keyspace| Some((&*keyspace.name, keyspace.policy.as_ref()?)))
    {
        if down_zones.contains(&&*policy.home) {
            home_down.push(name);
        } else if policy
            .zones
            .iter()
            .any(|zone| view.is_cut_off(&policy.home, zone))
        {
            stale.push(name);
        } else if view
            .statuses()
            .flat_map(|status| &status.stale_mirrors)
            .any(|mirror| mirror.keyspace == name)
        {
            behind.push(name);
        }
    }
    let home_down = (!home_down.is_empty()).then(|| describe_promotion(view, &home_down));
    let stale = (!stale.is_empty()).then(|| {
        let subject = keyspaces_with_verb(&stale, "serves", "serve");
        format!("{subject} stale data in zones that cannot reach the home (primary) zone")
    });
    let behind = (!behind.is_empty()).then(|| {
        let subject = keyspaces_with_verb(&behind, "serves", "serve");
        format!("{subject} stale data from a mirror")
    });
    home_down.into_iter().chain(stale).chain(behind)
}

/// Returns a sentence that says that the home zone of the snapshot keyspaces `names` is
/// unreachable, and how to promote a mirror so that they accept writes again.
fn describe_promotion(view: &ClusterView<'_>, names: &[&str]) -> String {
    let subject = keyspaces_with_verb(
        names,
        "has an unreachable home (primary) zone",
        "have unreachable home (primary) zones",
    );
    let example = if names.len() > 1 { "for example, " } else { "" };
    let command = view.promote_command(names.first().copied().unwrap_or("KEYSPACE"));
    format!(
        "{subject}. To accept writes in another zone, promote that zone's read-only mirror ({example}{command})"
    )
}

/// Describes how many writes a partition keeps from being replicated. A write that several zones
/// are missing is counted once.
fn describe_backlog(view: &ClusterView<'_>) -> Option<String> {
    let mut is_exact = view.nodes.iter().all(NodeWithStatus::has_known_state);
    let mut backlog: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    for status in view.statuses() {
        for waiting in status
            .waiting
            .iter()
            .filter(|waiting| view.partition_ms(&status.zone, &waiting.zone).is_some())
        {
            is_exact &= waiting.untold_shards == 0;
            *backlog
                .entry(&status.zone)
                .or_default()
                .entry(&waiting.zone)
                .or_default() += waiting.entries;
        }
    }
    let writes: u64 = backlog
        .values()
        .filter_map(|by_zone| by_zone.values().max())
        .sum();
    let qualifier = if is_exact { "" } else { "At least " };
    (writes > 0).then(|| {
        let count = pluralize(writes, "write is", "writes are");
        format!(" {qualifier}{count} waiting to be replicated.")
    })
}
