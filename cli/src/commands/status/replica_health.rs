//! Determines whether every shard has all of its replicas, by combining the reports of all nodes
//! (`Copies` in `admin.v1`).
//!
//! `kv health`, `kv node settle` and `kv node drain` rely on this check.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};
use meridian_health_summary::CatchUpSummary;

use crate::commands::copy_pauses;

/// The state of the cluster's replicas, aggregated from the reports of all nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::commands) struct ReplicaHealth {
    unresponsive: Vec<String>,
    not_joined: Vec<String>,
    outdated: Vec<String>,
    /// Number of missing or incomplete replicas, keyed by zone, node and keyspace.
    missing: BTreeMap<(String, String, String), u32>,
    /// The nodes in `missing` that the shard leaders cannot reach. Their replicas may in fact be
    /// complete.
    unreachable: BTreeSet<String>,
    /// Number of Raft groups that no responding node leads.
    unreported_groups: u32,
    leaderless: u32,
    /// Number of shards that would not survive the loss of one more disk.
    fragile_shards: u32,
    /// Nodes that responded without a replica report, as nodes of an earlier release do.
    nodes_without_report: Vec<String>,
    /// For each node that is short of disk space, the explanation that copying to it is paused.
    paused: BTreeMap<String, String>,
    /// The progress of the nodes, zones and mirrors that are catching up.
    pub(in crate::commands) catch_ups: Vec<CatchUpSummary>,
}

/// Maximum number of times to query the nodes. One query that finds every replica complete is
/// enough. The retries keep a write that is still being replicated from making a replica appear
/// incomplete.
const ATTEMPTS_MAX: u32 = 3;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Queries the nodes up to `ATTEMPTS_MAX` times. Returns the first result in which all replicas are
/// complete, or else the last result.
pub(super) async fn fetch_with_retries(admin: &Admin) -> Result<ReplicaHealth, Error> {
    let mut health = fetch(admin).await?;
    for _ in 1..ATTEMPTS_MAX {
        if health.is_complete() {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        health = fetch(admin).await?;
    }
    Ok(health)
}

/// Refreshes the node list and queries every node once.
pub(in crate::commands) async fn fetch(admin: &Admin) -> Result<ReplicaHealth, Error> {
    admin.refresh().await?;
    let get_status = |node: NodeAdmin| async move { node.status(wire::StatusRequest {}).await };
    let responses = admin.each_node(get_status).await;
    let responses = responses.iter();
    Ok(ReplicaHealth::from_responses(responses.map(
        |(node, response)| (node.node.as_str(), response.as_ref().ok()),
    )))
}

impl ReplicaHealth {
    /// Aggregates the status responses, given by node name. `None` means that the node did not
    /// respond.
    pub(super) fn from_responses<'a>(
        responses: impl Iterator<Item = (&'a str, Option<&'a wire::StatusResponse>)>,
    ) -> Self {
        let mut health = Self::default();
        let mut reports: Vec<(&str, &wire::Copies)> = Vec::new();
        let (mut unreachable, mut statuses) = (BTreeSet::new(), Vec::new());
        for (node, response) in responses {
            statuses.extend(response);
            let name = node.to_owned();
            let pause = response.and_then(copy_pauses::describe);
            health.paused.extend(pause.map(|line| (name.clone(), line)));
            unreachable.extend(response.into_iter().flat_map(unreachable_nodes));
            match response.map(|status| &status.copies) {
                None => health.unresponsive.push(name),
                Some(None) => health.nodes_without_report.push(name),
                Some(Some(copies)) if copies.revision == 0 => health.not_joined.push(name),
                Some(Some(copies)) => reports.push((node, copies)),
            }
        }
        health.aggregate(&reports);
        health.unreachable = unreachable;
        health.catch_ups = CatchUpSummary::list(statuses);
        health
    }

    fn aggregate(&mut self, reports: &[(&str, &wire::Copies)]) {
        let newest = reports.iter().max_by_key(|(_, copies)| copies.revision);
        let Some((_, newest)) = newest else {
            return;
        };
        let outdated = reports
            .iter()
            .filter(|(_, copies)| copies.revision < newest.revision);
        self.outdated = outdated.map(|(node, _)| (*node).to_owned()).collect();
        for missing in reports.iter().flat_map(|(_, copies)| &copies.missing) {
            let (zone, node) = (missing.zone.clone(), missing.node.clone());
            let count = self.missing.entry((zone, node, missing.keyspace.clone()));
            *count.or_default() += missing.copies;
        }
        self.fragile_shards = reports.iter().map(|(_, copies)| copies.fragile).sum();
        let led: u32 = reports.iter().map(|(_, copies)| copies.led).sum();
        self.unreported_groups = newest.wanted.saturating_sub(led);
        self.count_leaderless();
    }

    /// Sets the number of leaderless groups. It is known only if every node has reported how many
    /// groups it leads.
    fn count_leaderless(&mut self) {
        if self.nodes_without_report.is_empty() && self.unresponsive.is_empty() {
            self.leaderless = self.unreported_groups;
        }
    }

    /// Drops the unresponsive nodes that are marked as dead and have no replicas left, because no
    /// shard depends on them.
    pub(in crate::commands) fn without_replaced_nodes(
        mut self,
        topology: &wire::TopologyResponse,
    ) -> Self {
        let nodes = topology.nodes.iter();
        for node in nodes.filter(|node| node.replacement.is_some() && node.replicas == 0) {
            self.unresponsive.retain(|name| *name != node.name);
        }
        self.count_leaderless();
        self
    }

    /// Returns whether `node` did not respond.
    pub(in crate::commands) fn is_unresponsive(&self, node: &str) -> bool {
        self.unresponsive.iter().any(|name| name == node)
    }

    /// Returns whether every replica is complete, as far as the nodes' reports indicate.
    pub(in crate::commands) fn is_complete(&self) -> bool {
        self.problem_count() == 0
    }

    /// Returns the number of outstanding problems: missing replicas, Raft groups without a leader,
    /// and nodes that are unresponsive, have not joined or have outdated cluster metadata.
    pub(in crate::commands) fn problem_count(&self) -> u32 {
        let nodes = self.unresponsive.len() + self.not_joined.len() + self.outdated.len();
        let nodes = nodes.saturating_as::<u32>();
        let missing: u32 = self.missing.values().sum();
        missing
            .saturating_add(self.leaderless)
            .saturating_add(nodes)
    }

    /// Returns the number of shards that have all their replicas but would not survive the loss of
    /// one more disk. No disk may be replaced while there are any.
    pub(in crate::commands) const fn fragile_shards(&self) -> u32 {
        self.fragile_shards
    }

    /// Returns a warning, with the remedy, about the shards that would not survive the loss of one
    /// more disk, or `None` if there are none.
    pub(in crate::commands) fn fragility_warning(&self) -> Option<String> {
        let count = self.fragile_shards;
        (count > 0).then(|| {
            format!(
                "do not replace any disk yet. Some shards ({count} in total) would be permanently unavailable after one \
                 more disk loss. They regain their fault tolerance once both of their replicas are running"
            )
        })
    }

    /// Returns the number of missing or incomplete replicas on `node`.
    pub(in crate::commands) fn missing_on(&self, node: &str) -> u32 {
        let on_node = self.missing.iter().filter(|((_, name, _), _)| name == node);
        on_node.map(|(_, copies)| copies).sum()
    }

    /// Describes the missing replicas that make it unsafe to restart `node` in `zone`, with one
    /// line per node.
    ///
    /// These are the replicas on other nodes whose shards may also have a replica on `node`: those
    /// in the same zone, and those of the keyspaces listed in `sync`.
    pub(in crate::commands) fn restart_blockers(
        &self,
        zone: &str,
        node: &str,
        sync: &[&str],
    ) -> Vec<String> {
        let mut by_node: BTreeMap<&str, u32> = BTreeMap::new();
        for ((other_zone, other, keyspace), copies) in &self.missing {
            let shares_shards =
                other_zone == zone && !keyspace.is_empty() || sync.contains(&keyspace.as_str());
            if other != node && shares_shards {
                *by_node.entry(other).or_default() += copies;
            }
        }
        by_node
            .into_iter()
            .map(|(node, copies)| missing_line(node, copies))
            .collect()
    }

    /// Describes every outstanding problem, with a remedy if waiting will not resolve the problem.
    pub(in crate::commands) fn problem_lines(&self) -> Vec<String> {
        let unresponsive = self.unresponsive.iter().map(|node| {
            format!(
                "node {node} is unreachable: start it. If its disk is lost, start it with an empty data directory: kv-node --join \
                 PEER_ADDRESS --node {node} --data DIRECTORY"
            )
        });
        let not_joined = self.not_joined.iter();
        let not_joined =
            not_joined.map(|node| format!("node {node} has not joined the cluster yet"));
        unresponsive
            .chain(not_joined)
            .chain(self.missing_lines())
            .collect()
    }

    /// Describes the problems that the responding nodes report: missing replicas, leaderless shards
    /// and outdated cluster metadata.
    pub(super) fn missing_lines(&self) -> Vec<String> {
        let outdated = self.outdated.iter();
        let outdated = outdated
            .map(|node| format!("node {node} has not received the latest cluster metadata"));
        let nodes: BTreeMap<&str, u32> = self
            .missing
            .keys()
            .map(|(_, node, _)| (node.as_str(), self.missing_on(node)))
            .collect();
        let missing = nodes.into_iter().map(|(node, copies)| {
            if self.unreachable.contains(node) {
                format!("shard leaders cannot reach node {node}, so {copies} of its replicas may be out of date")
            } else if let Some(pause) = self.paused.get(node) {
                format!("{} ({pause})", missing_line(node, copies))
            } else {
                missing_line(node, copies)
            }
        });
        let leaderless = (self.leaderless > 0).then(|| {
            format!(
                "shards without a leader: {} (see kv status)",
                self.leaderless
            )
        });
        missing.chain(leaderless).chain(outdated).collect()
    }

    /// Returns a note that lists the nodes whose replicas could not be checked, if there are any.
    pub(in crate::commands) fn unreported_note(&self) -> Option<String> {
        let nodes = self.nodes_without_report.join(", ");
        (!nodes.is_empty()).then(|| {
            format!(
                "warning: cannot verify that these nodes have all their shard data, because they did not report the state of their \
                 replicas: {nodes}. Either they run a release that is too old to report it, or one of their shard threads \
                 did not respond"
            )
        })
    }
}

/// Returns the nodes that, according to one node's `status`, lack some of their replicas and are
/// also unreachable.
fn unreachable_nodes(status: &wire::StatusResponse) -> impl Iterator<Item = String> {
    let missing = status.copies.iter().flat_map(|copies| &copies.missing);
    let is_unreachable = |node: &str| {
        let mut peers = status.peers.iter();
        let peer = peers.find(|peer| peer.node == node);
        peer.is_some_and(|peer| peer.silent_ms > 0 || !peer.connected)
    };
    let unreachable = missing.filter(move |missing| is_unreachable(&missing.node));
    unreachable.map(|missing| missing.node.clone())
}

fn missing_line(node: &str, copies: u32) -> String {
    format!("missing or incomplete shard replicas on node {node}: {copies}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(revision: u64, led: u32, missing: &[(&str, u32)]) -> wire::StatusResponse {
        let missing = missing.iter().map(|(node, copies)| wire::MissingCopies {
            keyspace: "k".to_owned(),
            zone: "a".to_owned(),
            node: (*node).to_owned(),
            copies: *copies,
        });
        wire::StatusResponse {
            copies: Some(wire::Copies {
                revision,
                wanted: 4,
                led,
                missing: missing.collect(),
                fragile: 0,
            }),
            ..wire::StatusResponse::default()
        }
    }

    fn health_from(responses: &[Option<wire::StatusResponse>]) -> ReplicaHealth {
        let names = ["n1", "n2", "n3"];
        ReplicaHealth::from_responses(names.into_iter().zip(responses.iter().map(Option::as_ref)))
    }

    #[test]
    fn replicas_are_complete_once_all_nodes_report_the_same_revision() {
        let healthy = || Some(status(7, 2, &[]));
        let copies = health_from(&[healthy(), healthy(), Some(status(7, 0, &[]))]);
        assert!(copies.is_complete() && copies.problem_lines().is_empty());
        let outdated = health_from(&[healthy(), healthy(), Some(status(6, 0, &[]))]);
        assert_eq!(
            outdated.problem_lines(),
            ["node n3 has not received the latest cluster metadata"]
        );
    }

    #[test]
    fn empty_node_is_reported_before_and_after_it_joins() {
        let healthy = || Some(status(7, 2, &[]));
        let new = health_from(&[healthy(), healthy(), Some(status(0, 0, &[]))]);
        assert_eq!(
            new.problem_lines(),
            ["node n3 has not joined the cluster yet"]
        );
        let filling = health_from(&[Some(status(7, 4, &[("n3", 4)])), Some(status(7, 0, &[]))]);
        assert_eq!(filling.missing_on("n3"), 4);
        assert_eq!(
            filling.problem_lines(),
            ["missing or incomplete shard replicas on node n3: 4"]
        );
    }

    #[test]
    fn replicas_of_an_unreachable_node_are_reported_as_possibly_outdated() {
        let mut leader = status(7, 4, &[("n2", 4)]);
        leader.peers = vec![wire::PeerStatus {
            node: "n2".to_owned(),
            connected: true,
            silent_ms: 6_000,
            ..wire::PeerStatus::default()
        }];
        let copies = health_from(&[Some(leader), Some(status(7, 0, &[]))]);
        assert_eq!(copies.missing_on("n2"), 4);
        assert_eq!(
            copies.problem_lines(),
            ["shard leaders cannot reach node n2, so 4 of its replicas may be out of date"]
        );
    }

    #[test]
    fn unresponsive_node_or_leaderless_shard_counts_as_a_problem() {
        let healthy = || Some(status(7, 2, &[]));
        assert!(!health_from(&[healthy(), healthy(), None]).is_complete());
        let leaderless = health_from(&[healthy(), Some(status(7, 0, &[]))]);
        assert_eq!(
            leaderless.problem_lines(),
            ["shards without a leader: 2 (see kv status)"]
        );
    }

    #[test]
    fn fragile_shards_do_not_block_a_restart() {
        let mut fragile = status(7, 4, &[]);
        fragile.copies.as_mut().unwrap().fragile = 3;
        let copies = health_from(&[
            Some(fragile),
            Some(status(7, 0, &[])),
            Some(status(7, 0, &[])),
        ]);
        assert!(copies.is_complete() && copies.problem_lines().is_empty());
        assert_eq!(copies.fragile_shards(), 3);
        let warning = copies.fragility_warning().unwrap();
        assert!(warning.contains("do not replace"), "{warning}");
    }

    #[test]
    fn nodes_of_an_earlier_release_are_listed_but_do_not_block() {
        let old = Some(wire::StatusResponse::default());
        let copies = health_from(&[Some(status(7, 2, &[])), old]);
        assert!(copies.is_complete());
        assert!(
            copies
                .unreported_note()
                .is_some_and(|line| line.contains("replicas: n2. "))
        );
    }

    #[test]
    fn node_can_restart_while_only_other_zones_are_missing_replicas() {
        let copies = health_from(&[Some(status(7, 4, &[("n3", 4)]))]);
        assert_eq!(copies.restart_blockers("a", "n1", &[]).len(), 1);
        assert!(copies.restart_blockers("a", "n3", &[]).is_empty());
        assert!(copies.restart_blockers("b", "n9", &[]).is_empty());
        assert_eq!(copies.restart_blockers("b", "n9", &["k"]).len(), 1);
    }
}
