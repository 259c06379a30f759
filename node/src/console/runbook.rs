//! Serves sections of the disaster recovery page. They are part of the binary, so that they match its
//! release and are available during an incident.

use axum::extract::Path;
use axum::http::StatusCode;

const PAGE: &str = include_str!("../../../docs/operations/disaster-recovery.md");

/// Responds with the section whose Markdown anchor is `anchor`, as plain text.
pub(super) fn serve_section(
    Path(anchor): Path<String>,
) -> std::future::Ready<(StatusCode, String)> {
    std::future::ready(match section(&anchor) {
        Some(text) => (
            StatusCode::OK,
            format!("From docs/operations/disaster-recovery.md:\n\n## {text}"),
        ),
        None => (
            StatusCode::NOT_FOUND,
            "the runbook has no such section\n".to_owned(),
        ),
    })
}

fn section(anchor: &str) -> Option<&'static str> {
    PAGE.split("\n## ").skip(1).find(|section| {
        let heading = section.lines().next().unwrap_or_default();
        heading.to_lowercase().replace(' ', "-") == anchor
    })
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
