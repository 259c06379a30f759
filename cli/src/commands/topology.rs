//! Fetches the cluster topology from the node with the newest catalog.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

use super::control;
use super::survey::Survey;

pub(crate) async fn topology(admin: &Admin) -> Result<wire::TopologyResponse, Error> {
    topology_by(&Survey::take(admin).await, admin).await
}

pub(super) async fn topology_by(
    survey: &Survey,
    admin: &Admin,
) -> Result<wire::TopologyResponse, Error> {
    let ask = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
    control::read_by(survey, admin, ask).await
}
