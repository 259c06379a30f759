//! Handles the `Rebuild` RPC, with which a node that cannot open its store requests the grant to
//! discard it.

use meridian_core::scrub::rebuild_policy::RebuildCause;
use meridian_proto::peer::v1::{JoinResponse, RebuildRequest};
use tonic::Status;

use super::PeerService;
use crate::access::Caller;
use crate::convert::cluster_file::join_response;
use crate::rebuild::{check, request_grant};

impl PeerService {
    pub(super) async fn handle_rebuild(
        &self,
        caller: &Caller,
        request: RebuildRequest,
    ) -> Result<JoinResponse, Status> {
        let (name, catalog) = (&request.node, self.calls.cluster.catalog());
        if let Some(identity) = caller.identity().filter(|identity| identity.name() != name) {
            let message =
                format!("the certificate was issued to {identity}, and not to node {name}");
            return Err(Status::failed_precondition(message));
        }
        let mut nodes = catalog
            .nodes
            .iter()
            .filter(|_| request.cluster == self.calls.cluster.name);
        let Some((node, _)) = nodes.find(|(_, record)| record.name == *name) else {
            return Err(Status::not_found(format!(
                "cluster {} has no node {name}",
                request.cluster
            )));
        };
        let calls = &self.calls;
        let checked = check(calls, *node, RebuildCause::UnusableStore)
            .await
            .map_err(|obstacle| {
                if obstacle.is_transient() {
                    Status::unavailable(obstacle.to_string())
                } else {
                    Status::failed_precondition(obstacle.to_string())
                }
            })?;
        request_grant(calls, *node, &checked)
            .await
            .map_err(Status::unavailable)?;
        tracing::warn!(
            node = name,
            "a node cannot open its store, and was granted a rebuild"
        );
        Ok(join_response(&self.calls.cluster.name, &checked))
    }
}
