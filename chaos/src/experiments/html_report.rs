//! Renders an experiment's report as one self-contained HTML file, by embedding the results in a
//! page template.

use super::outcome::ExperimentOutcome;

const TEMPLATE: &str = include_str!("html_report.html");

/// The script that draws the report's charts. It is shared with the web console.
const CHART_SCRIPT: &str = include_str!("../../../node/server/src/console/page/chart.js");
const CHART_STYLE: &str = include_str!("../../../node/server/src/console/page/chart.css");

/// The placeholder in the HTML template that is replaced by the experiment's results, as JSON.
const DATA_PLACEHOLDER: &str = "__DATA__";

pub(super) fn render(outcome: &ExperimentOutcome) -> Result<String, serde_json::Error> {
    fill(TEMPLATE, outcome)
}

/// Embeds the charts and `results` in a page. The results are JSON in a script element, so `<`, the only
/// character that could end the element, is escaped.
pub(super) fn fill(
    template: &str,
    results: &impl serde::Serialize,
) -> Result<String, serde_json::Error> {
    let data = serde_json::to_string(results)?.replace('<', "\\u003c");
    let page = template
        .replacen("__CHART_STYLE__", CHART_STYLE, 1)
        .replacen("__CHART_SCRIPT__", CHART_SCRIPT, 1);
    Ok(page.replacen(DATA_PLACEHOLDER, &data, 1))
}
