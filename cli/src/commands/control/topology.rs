//! Fetches the cluster topology (its zones, nodes and keyspaces) from the node with the newest
//! cluster metadata.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

use super::catalog_survey::CatalogSurvey;

pub(crate) async fn fetch_topology(admin: &Admin) -> Result<wire::TopologyResponse, Error> {
    fetch_topology_with(&CatalogSurvey::take(admin).await, admin).await
}

pub(in crate::commands) async fn fetch_topology_with(
    survey: &CatalogSurvey,
    admin: &Admin,
) -> Result<wire::TopologyResponse, Error> {
    let call = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
    super::read_with_survey(survey, admin, call).await
}
