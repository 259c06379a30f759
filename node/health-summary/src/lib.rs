//! Summarizes the health of a cluster: the problem, when it began, its impact on clients, and the
//! recommended action. The console and `kv status` both display this summary.
//!
//! ```text
//! cluster_view       which nodes responded, and which peers each of them reaches
//! unreachable        findings about unreachable zones and nodes
//! dead_nodes         findings about the replacement of a node that is down
//! node_problems      findings about other problems: disks, clocks, replicas
//! catch_ups          the progress of replicas, zones and mirrors that are behind
//! store_damage       findings of scrubs, and rebuilds
//! witnesses          findings about witnesses and their logs
//! quorum_recovery    the steps that remain after `kv cluster recover`
//! access_settings    findings about nodes that admit clients which other nodes deny
//! client_impact      which requests are rejected where, and how many writes await replication
//! recovery_commands  the arguments and preconditions of suggested commands
//! ```
//!
//! This crate performs no I/O and reads no clock. The caller passes in the status responses and the
//! current time.
//!
//! Invariants:
//! * The summary calls the cluster healthy, or requests served normally, only if every node that it
//!   does not name has responded.
//! * A zone or node that is merely slow is never reported as partitioned.

mod access_settings;
mod catch_ups;
mod client_impact;
mod cluster_view;
mod dead_nodes;
mod dropped_packets;
mod finding;
mod format;
mod index_state;
mod node_problems;
mod quorum_recovery;
mod quotas;
mod recovery_commands;
mod redis_rejections;
mod rejected_certificates;
mod store_damage;
#[cfg(test)]
mod tests;
mod unreachable;
mod usage_text;
mod witnesses;

use meridian_proto::admin::v1 as pb;
use serde::Serialize;

pub use access_settings::access_mismatches;
pub use catch_ups::CatchUpSummary;
use cluster_view::ClusterView;
pub use finding::{Finding, Runbook, Severity};
pub use format::format_bytes;
use format::pluralize;
pub use index_state::format_index_state;
pub use recovery_commands::{RETIRE_NEEDS_QUORUM, is_quorum_lost, mirror_to_promote};
pub use usage_text::{format_client, format_phases};

/// A short description of a cluster's health, with the list of problems behind it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HealthSummary {
    /// The severity of the most severe problem that was detected.
    pub severity: Severity,
    /// A description of the most severe problem, followed by the impact on clients.
    pub text: String,
    /// All detected problems, the most severe first.
    pub findings: Vec<Finding>,
}

impl HealthSummary {
    /// Builds the summary from the status of each node that responded. `now_ms` is the current time
    /// in milliseconds since the Unix epoch.
    pub fn new<'a>(
        topology: &'a pb::TopologyResponse,
        statuses: impl IntoIterator<Item = &'a pb::StatusResponse>,
        now_ms: u64,
    ) -> Self {
        let view = ClusterView::new(topology, statuses, now_ms);
        // Nodes that reject each other look partitioned, and the advice for that would do harm.
        if let Some(finding) = node_problems::check_upgrade(&view) {
            let text = format!("{}.", finding.what);
            return Self {
                severity: finding.severity,
                text,
                findings: vec![finding],
            };
        }

        let mut findings = rejected_certificates::findings(&view);
        findings.extend(dropped_packets::findings(&view));
        findings.extend(unreachable::findings(&view));
        findings.extend(quorum_recovery::findings(&view));
        findings.extend(witnesses::log_findings(&view));
        findings.extend(catch_ups::findings(&view));
        findings.extend(node_problems::findings(&view));
        findings.extend(access_mismatches(
            view.nodes.iter().filter_map(|node| node.status),
        ));
        findings.extend(dead_nodes::returned_node_findings(&view));
        findings.extend(quotas::findings(&view));
        findings.extend(redis_rejections::findings(&view));
        if findings
            .iter()
            .all(|finding| finding.severity < Severity::Bad)
        {
            findings.extend(node_problems::check_serving(&view));
        }
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        let (severity, text) = match findings.first() {
            Some(first) => (
                first.severity,
                format!("{}. {}", first.what, client_impact::describe(&view, first)),
            ),
            None => (Severity::Well, healthy_text(&view)),
        };
        Self {
            severity,
            text,
            findings,
        }
    }
}

fn healthy_text(view: &ClusterView<'_>) -> String {
    let (nodes, zones) = (view.nodes.len(), view.zones().len());
    format!(
        "The cluster is healthy: {} in {}.",
        pluralize(nodes, "node is serving", "nodes are serving"),
        pluralize(zones, "zone", "zones")
    )
}
