//! Formats the first lines of `kv status`: the overall health of the cluster and the recommended
//! actions.

use meridian_headline::{Finding, Headline};

/// Maximum number of findings in the summary. The lines below the node table list all problems.
const FINDINGS_MAX: usize = 5;

pub(super) fn text(headline: &Headline) -> String {
    let advice = |one: &Finding| match &one.command {
        Some(command) => format!("\n  {} {command}", one.advice),
        None => format!("\n  {}", one.advice),
    };
    let first = headline.findings.first().map(advice);
    let others = headline.findings.iter().take(FINDINGS_MAX).skip(1);
    let others = others.map(|one| format!("\n{}.{}", one.what, advice(one)));
    [headline.text.clone()]
        .into_iter()
        .chain(first)
        .chain(others)
        .collect()
}
