//! Reports nodes that admit clients which other nodes deny. A client can choose its node, so a cluster
//! is only as protected as its most permissive one.

use meridian_proto::admin::v1 as pb;

use crate::finding::Finding;

/// The uptimes of two nodes are sampled at different times, so a smaller difference does not show
/// which of them started first.
const UPTIME_TOLERANCE_MS: u64 = 1_000;

/// Returns a finding for each security setting on which the nodes disagree.
pub fn access_mismatches<'a>(
    statuses: impl IntoIterator<Item = &'a pb::StatusResponse>,
) -> Vec<Finding> {
    let statuses: Vec<_> = statuses.into_iter().collect();
    [check_grants(&statuses), check_tls(&statuses)]
        .into_iter()
        .flatten()
        .collect()
}

fn check_grants(statuses: &[&pb::StatusResponse]) -> Option<Finding> {
    let strict = select(statuses, |status| status.grants.starts_with("required"));
    let permissive = select(statuses, |status| status.grants == "by-certificate");
    if strict.is_empty() || permissive.is_empty() {
        return None;
    }

    let problem = format!(
        "The nodes disagree on grants: a client without a role is denied by {}, but has access through {}",
        names(&strict),
        names(&permissive)
    );
    let advice = "Give every node the same value of grants in node.toml, and restart the changed nodes one at a time.";
    Some(Finding::warn(problem, advice))
}

fn check_tls(statuses: &[&pb::StatusResponse]) -> Option<Finding> {
    let strict = select(statuses, |status| status.tls == "required");
    let longest_ms = strict.iter().map(|status| status.uptime_ms).max()?;
    // A migration to TLS waits for `kv health` between restarts, so a node that still awaits its
    // restart does not count. It has run for longer than any node that requires TLS.
    let permissive = select(statuses, |status| {
        matches!(status.tls.as_str(), "off" | "both")
            && status.uptime_ms <= longest_ms.saturating_add(UPTIME_TOLERANCE_MS)
    });
    if permissive.is_empty() {
        return None;
    }

    let problem = format!(
        "The nodes disagree on tls: a client without a certificate is denied by {}, but can connect to {}",
        names(&strict),
        names(&permissive)
    );
    let advice = "Give every node the same value of tls in node.toml, and restart the changed nodes one at a time.";
    Some(Finding::warn(problem, advice))
}

fn select<'a>(
    statuses: &[&'a pb::StatusResponse],
    matches: impl Fn(&pb::StatusResponse) -> bool,
) -> Vec<&'a pb::StatusResponse> {
    let all = statuses.iter().copied();
    all.filter(|status| matches(status)).collect()
}

fn names(statuses: &[&pb::StatusResponse]) -> String {
    let names: Vec<&str> = statuses.iter().map(|status| &*status.node).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the problems of nodes `n1`, `n2` and so on, given as (grants, tls, uptime in seconds).
    fn problems(nodes: &[(&str, &str, u64)]) -> String {
        let statuses: Vec<_> = (1..)
            .zip(nodes)
            .map(|(id, (grants, tls, uptime_s))| pb::StatusResponse {
                node: format!("n{id}"),
                grants: (*grants).to_owned(),
                tls: (*tls).to_owned(),
                uptime_ms: uptime_s * 1_000,
                ..pb::StatusResponse::default()
            })
            .collect();
        let findings = access_mismatches(&statuses).into_iter();
        findings.map(|finding| finding.what).collect()
    }

    #[test]
    fn nodes_that_disagree_on_grants_are_named() {
        let found = problems(&[
            ("required", "off", 9),
            ("by-certificate", "off", 9),
            ("required-by-cluster", "off", 9),
        ]);
        assert!(
            found.ends_with("denied by n1, n3, but has access through n2"),
            "{found}"
        );
    }

    #[test]
    fn equal_or_unreported_settings_are_no_mismatch() {
        for grants in [
            ["required", "required-by-cluster"],
            ["by-certificate", "by-certificate"],
            ["required", ""],
        ] {
            assert_eq!(problems(&grants.map(|grants| (grants, "both", 9))), "");
        }
    }

    #[test]
    fn node_that_starts_without_required_tls_is_named_unless_it_awaits_its_migration() {
        for uptime_s in [5, 60] {
            let found = problems(&[("", "required", 60), ("", "both", uptime_s)]);
            assert!(found.ends_with("by n1, but can connect to n2"), "{found}");
        }
        assert_eq!(problems(&[("", "required", 5), ("", "both", 60)]), "");
    }
}
