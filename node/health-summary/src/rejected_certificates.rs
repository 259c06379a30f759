//! Detects the nodes that run, but whose TLS certificate the other nodes reject.

use crate::cluster_view::{ClusterView, NodeWithStatus};
use crate::finding::Finding;

pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let finding = |node| {
        let problem = certificate_problem(view, node)?;
        let NodeWithStatus { name, zone, .. } = node;
        let finding = Finding::bad(
            format!(
                "The TLS certificate of node {name} in zone {zone} {problem}, so other nodes reject it"
            ),
            "The node is running. Check its intermediate CAs and the clocks, or issue a new certificate and copy it to the node:",
        );
        Some(
            finding
                .with_command(format!("kv certs node {name}"))
                .with_location(name),
        )
    };
    view.nodes.iter().filter_map(finding).collect()
}

/// Returns the problem that most of the other responding nodes have with the certificate of `node`. A minority is more
/// likely to have a wrong clock or an outdated CA itself.
pub(crate) fn certificate_problem<'a>(
    view: &ClusterView<'a>,
    node: &NodeWithStatus<'a>,
) -> Option<&'a str> {
    let reports = view
        .nodes
        .iter()
        .filter_map(|observer| observer.peer_status(node));
    let (accepting, rejecting): (Vec<&str>, Vec<&str>) = reports
        .map(|peer| &*peer.certificate_problem)
        .partition(|problem| problem.is_empty());
    rejecting.get(accepting.len()).copied()
}
