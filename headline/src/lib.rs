//! Summarizes the health of a cluster: the problem, when it began, its impact on clients, and the
//! recommended action. The console and `kv status` both display this summary.
//!
//! ```text
//! cluster_view    which nodes responded, and which peers each of them reaches
//! unreachable     findings about unreachable zones and nodes
//! degraded        findings about other problems: disks, clocks, replicas
//! client_impact   which requests are rejected where, and how many writes await replication
//! remedy          the arguments and preconditions of suggested commands
//! ```
//!
//! This crate performs no I/O and reads no clock. The caller passes in the status responses and the
//! current time.
//!
//! Invariants:
//! * The summary calls the cluster healthy, or requests served normally, only if every node that it
//!   does not name has responded.
//! * A zone or node that is merely slow is never reported as partitioned.

mod ailing;
mod apart;
mod effect;
mod finding;
mod remedy;
mod survey;
#[cfg(test)]
mod tests;
mod words;

use meridian_proto::admin::v1 as pb;
use serde::Serialize;

pub use finding::{Finding, Severity};
pub use remedy::{RETIRE_NEEDS_QUORUM, lacks_quorum, mirror_to_promote};
use survey::Survey;
use words::counted;

/// A short description of a cluster's health, with the list of problems behind it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Headline {
    /// The severity of the most severe finding.
    pub severity: Severity,
    /// A description of the most severe finding, followed by the impact on clients.
    pub text: String,
    /// All detected problems, the most severe first.
    pub findings: Vec<Finding>,
}

impl Headline {
    /// Builds the summary from the status of each node that responded. `now_ms` is the current time
    /// in milliseconds since the Unix epoch.
    pub fn of<'a>(
        topology: &'a pb::TopologyResponse,
        answers: impl IntoIterator<Item = &'a pb::StatusResponse>,
        now_ms: u64,
    ) -> Self {
        let survey = Survey::new(topology, answers, now_ms);
        let mut findings = apart::findings(&survey);
        findings.extend(ailing::findings(&survey));
        if findings.iter().all(|one| one.severity < Severity::Bad) {
            findings.extend(ailing::not_serving(&survey));
        }
        findings.sort_by_key(|one| std::cmp::Reverse(one.severity));
        let (severity, text) = match findings.first() {
            Some(first) => (
                first.severity,
                format!("{}. {}", first.what, effect::of(&survey, first)),
            ),
            None => (Severity::Well, all_well(&survey)),
        };
        Self {
            severity,
            text,
            findings,
        }
    }
}

fn all_well(survey: &Survey<'_>) -> String {
    let (nodes, zones) = (survey.nodes.len(), survey.zones().len());
    format!(
        "The cluster is healthy: {} in {}.",
        counted(nodes, "node is serving", "nodes are serving"),
        counted(zones, "zone", "zones")
    )
}
