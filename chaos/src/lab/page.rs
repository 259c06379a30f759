//! The report as one HTML file: the page with the outcome in it.

use super::outcome::Outcome;

const PAGE: &str = include_str!("page.html");

/// Charts are those of the console.
const CHART_SCRIPT: &str = include_str!("../../../node/src/console/page/chart.js");
const CHART_STYLE: &str = include_str!("../../../node/src/console/page/chart.css");

/// Where the outcome goes.
const PLACE: &str = "__DATA__";

/// The page. The outcome is data in a script element, which only `<` could end.
pub(super) fn html(outcome: &Outcome) -> Result<String, serde_json::Error> {
    let data = serde_json::to_string(outcome)?.replace('<', "\\u003c");
    let page = PAGE.replacen("__CHART_STYLE__", CHART_STYLE, 1).replacen(
        "__CHART_SCRIPT__",
        CHART_SCRIPT,
        1,
    );
    Ok(page.replacen(PLACE, &data, 1))
}
