//! The result of a soak test, as text and as a page with its curves.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;

use super::samples::Curves;
use crate::experiments::html_report;
use crate::experiments::outcome::FaultSummary;

#[derive(Debug, Default, Serialize)]
pub(super) struct SoakReport {
    pub(super) about: String,
    pub(super) length_ms: u64,
    pub(super) step_ms: u64,
    pub(super) steps: Vec<FaultSummary>,
    pub(super) curves: Curves,
    /// The checks that have passed.
    pub(super) checks: Vec<String>,
    pub(super) violations: Vec<String>,
    pub(super) violation_count: u64,
    /// The number of the clients' errors of each reason, with the first message.
    pub(super) errors: BTreeMap<String, (u64, String)>,
}

impl SoakReport {
    pub(super) fn write_page(&self, path: &Path) -> Result<(), String> {
        let page = html_report::fill(include_str!("report.html"), self)
            .map_err(|error| error.to_string())?;
        std::fs::write(path, page)
            .map_err(|error| format!("cannot write the report to {}: {error}", path.display()))
    }

    pub(super) fn text(&self) -> String {
        let errors = self
            .errors
            .iter()
            .map(|(reason, (count, first))| format!("errors: {count} {reason}, first {first}"));
        let checks = self.checks.iter().map(|check| format!("ok: {check}"));
        let violations = self
            .violations
            .iter()
            .map(|violation| format!("FAILED {violation}"));
        let verdict = match self.violation_count {
            0 => format!("soak: passed with {}", self.about),
            count => format!("soak: {count} checks FAILED with {}", self.about),
        };
        errors
            .chain(checks)
            .chain(violations)
            .chain([verdict])
            .collect::<Vec<_>>()
            .join("\n")
    }
}
