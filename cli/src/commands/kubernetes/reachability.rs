//! Finds the nodes that the controller or most other nodes cannot reach. Their readiness probes may still succeed.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;

pub(super) async fn unreachable_nodes(admin: &Admin) -> Vec<String> {
    let responses = admin
        .each_node(|node| async move { node.status(wire::StatusRequest {}).await })
        .await;
    let is_cut_off = |name: &str| {
        let statuses = responses
            .iter()
            .filter_map(|(_, status)| status.as_ref().ok());
        let reports = statuses
            .flat_map(|status| &status.peers)
            .filter(|peer| peer.node == name);
        2 * reports
            .clone()
            .filter(|peer| !peer.connected || peer.silent_ms > 0)
            .count()
            > reports.count()
    };

    let unreachable = responses
        .iter()
        .filter(|(node, status)| status.is_err() || is_cut_off(&node.node));
    unreachable.map(|(node, _)| node.node.clone()).collect()
}
