//! Serves the runbook for a lost zone. It is part of the binary, so that it matches the node's
//! release and is available during an incident.

use axum::extract::Path;
use axum::http::StatusCode;

const PAGE: &str = include_str!("../../../../docs/operations/lost-zone.md");

/// Responds with the section whose Markdown anchor is `anchor`, as plain text.
pub(super) fn serve_section(
    Path(anchor): Path<String>,
) -> std::future::Ready<(StatusCode, String)> {
    std::future::ready(match section(&anchor) {
        Some(text) => (
            StatusCode::OK,
            format!("From docs/operations/lost-zone.md:\n\n{text}"),
        ),
        None => (
            StatusCode::NOT_FOUND,
            "the runbook has no such section\n".to_owned(),
        ),
    })
}

/// Returns the section with the given anchor. The anchor of the title selects the whole page.
fn section(anchor: &str) -> Option<String> {
    if heading_anchor(PAGE) == anchor {
        return Some(PAGE.to_owned());
    }

    PAGE.split("\n## ")
        .find(|text| heading_anchor(text) == anchor)
        .map(|text| format!("## {text}"))
}

/// Returns the Markdown anchor of the heading in the first line of `text`.
fn heading_anchor(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let heading = line.trim_start_matches("# ");
    heading.to_lowercase().replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_that_findings_link_to_exist_and_others_do_not() {
        assert!(section("lost-zone").unwrap().contains("kv zone retire"));
        assert!(section("promote-a-mirror").unwrap().contains("kv promote"));
        assert_eq!(section("../node.toml"), None);
    }
}
