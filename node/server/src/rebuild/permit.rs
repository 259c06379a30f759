//! Collects the nodes' reports on their replicas, checks the conditions for a rebuild, and requests the
//! grant from the control group.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::Request;
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use meridian_core::scrub::rebuild_policy::{
    NodeReport, NodeReports, RebuildCause, RebuildObstacle, check_rebuild,
};
use meridian_proto::peer::v1::{ReplicasRequest, ReplicasResponse};

use crate::access::Authorized;
use crate::core_client::{CoreClient, control_call};

/// How long to wait for the nodes' reports, and for the grant.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns this node's report for other nodes, or `None` if a core does not respond.
pub(crate) async fn own_report(calls: &CoreClient) -> Option<ReplicasResponse> {
    let health = calls.replica_health(TIMEOUT).await?;
    Some(ReplicasResponse {
        health: postcard::to_stdvec(&health).ok()?.into(),
        damaged: calls.status.is_damaged(),
    })
}

/// Returns the reports of all nodes that respond, including this one.
pub(super) async fn collect_reports(calls: &CoreClient) -> NodeReports {
    let others = calls.links.call_all_peers(TIMEOUT, |mut peer| async move {
        peer.replicas(ReplicasRequest {}).await
    });
    let (mut responses, own) = tokio::join!(others, own_report(calls));
    responses.extend(own.map(|own| (calls.cluster.local.id, own)));
    let decode = |(node, response): (NodeId, ReplicasResponse)| {
        let health = postcard::from_bytes(&response.health).ok()?;
        Some((
            node,
            NodeReport {
                health,
                is_damaged: response.damaged,
            },
        ))
    };
    responses.into_iter().filter_map(decode).collect()
}

/// Checks whether `node` may be rebuilt. Returns the catalog for which that holds.
pub(crate) async fn check(
    calls: &CoreClient,
    node: NodeId,
    cause: RebuildCause,
) -> Result<Arc<Catalog>, RebuildObstacle> {
    let catalog = calls.cluster.catalog();
    let reports = collect_reports(calls).await;
    check_rebuild(
        &catalog,
        node,
        cause,
        &reports,
        calls.cluster.clock.now().wall_ms,
    )?;
    Ok(catalog)
}

/// Requests the grant for `node`. It fails if the catalog has changed since `checked`.
pub(crate) async fn request_grant(
    calls: &CoreClient,
    node: NodeId,
    checked: &Catalog,
) -> Result<(), String> {
    let request = Request::from(NodeRequest::Rebuild {
        node,
        revision: checked.revision,
        at_ms: calls.cluster.clock.now().wall_ms,
    });
    let granted = calls
        .call(control_call(request, Authorized::internal()), TIMEOUT)
        .await;
    granted.map(drop).map_err(|error| error.to_string())
}
