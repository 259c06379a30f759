//! Formats the first lines of `kv status`: the overall health of the cluster and the recommended
//! actions.

use meridian_health_summary::{Finding, HealthSummary};

/// Maximum number of problems that the summary at the top of `kv status` shows. The lines below the
/// node table list all problems.
const FINDINGS_MAX: usize = 5;

pub(super) fn format_summary(summary: &HealthSummary) -> String {
    let advice = |finding: &Finding| match &finding.command {
        Some(command) => format!("\n  {} {command}", finding.advice),
        None => format!("\n  {}", finding.advice),
    };
    let first = summary.findings.first().map(advice);
    let others = summary.findings.iter().take(FINDINGS_MAX).skip(1);
    let others = others.map(|finding| format!("\n{}.{}", finding.what, advice(finding)));
    [summary.text.clone()]
        .into_iter()
        .chain(first)
        .chain(others)
        .collect()
}
