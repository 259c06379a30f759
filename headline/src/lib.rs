//! How a cluster is, in one sentence: what has happened, since when, and what it means for clients; then what to do. The console and
//! `kv status` say it in the same words.
//!
//! ```text
//! survey   who has answered, and who hears whom      apart    zones and nodes that are not heard
//! effect   what is refused where, and what waits     ailing   what else is amiss: disks, clocks, copies
//! remedy   what a suggested command needs to know
//! ```
//!
//! What it is not: it asks nobody, and has no clock.
//!
//! Invariants: "well" and "goes on" are said only where every node that is not named has answered; nothing is "cut off" that is only late.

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

/// See the crate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Headline {
    /// Of the worst finding.
    pub severity: Severity,
    /// That finding, and what clients meet.
    pub text: String,
    /// All that is amiss, the worst first.
    pub findings: Vec<Finding>,
}

impl Headline {
    /// By the answers of those nodes that have given one, at a time in milliseconds since 1970.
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
