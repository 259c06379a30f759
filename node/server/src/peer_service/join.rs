//! Handles the `Join` RPC, with which a joining node fetches the cluster's zones and members.
//!
//! With TLS, the node's certificate authorizes the join, because the CA issued it for that node
//! name. With plain text, anyone who can reach the port could join, so an operator must add the
//! node first.

use std::time::Duration;

use meridian_core::api::node_requests::{NodeAdd, NodeRequest};
use meridian_core::api::request::Response as CoreResponse;
use meridian_core::catalog::Catalog;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::peer::v1::{JoinRequest, JoinResponse};
use tonic::Status;

use super::PeerService;
use crate::access::Caller;
use crate::convert::cluster_file::join_response;
use crate::core_client::CoreCall;
use crate::usage::RequestKind;

/// How long to wait for a joining node to be added to the cluster, and for it to appear in this
/// node's copy of the cluster metadata.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

impl PeerService {
    pub(super) async fn handle_join(
        &self,
        caller: &Caller,
        request: JoinRequest,
    ) -> Result<JoinResponse, Status> {
        let identity = caller.identity();
        if let Some(identity) = identity.filter(|identity| identity.name() != request.node) {
            let message = format!(
                "the certificate was issued to {identity}, which is not the name of the joining node"
            );
            return Err(Status::failed_precondition(message));
        }
        let catalog = self.calls.cluster.catalog();
        if catalog.revision == 0 {
            return Err(Status::unavailable(
                "that node is not a member of a running cluster yet",
            ));
        }
        let is_registered = |catalog: &Catalog| {
            let mut nodes = catalog.nodes.values();
            nodes.any(|record| record.name == request.node)
        };
        if is_registered(&catalog) {
            return Ok(join_response(&self.calls.cluster.name, &catalog));
        }
        if identity.is_none() {
            let node = &request.node;
            return Err(Status::permission_denied(format!(
                "node {node} is not registered in the cluster. Add it first: kv node add {node} --in ZONE --addr HOST:PORT \
                 --peer-addr HOST:PORT"
            )));
        }
        self.add_node(&catalog, &request).await?;
        let mut catalogs = self.calls.cluster.watch_catalog();
        let registered = catalogs.wait_for(|catalog| is_registered(catalog));
        match tokio::time::timeout(JOIN_TIMEOUT, registered).await {
            Ok(Ok(catalog)) => Ok(join_response(&self.calls.cluster.name, &catalog)),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable(
                "the new node was added to the cluster, but the node that it contacted has not applied that change yet; retry the \
                 join to complete it",
            )),
        }
    }

    async fn add_node(&self, catalog: &Catalog, request: &JoinRequest) -> Result<(), Status> {
        let mut zones = catalog.zones.iter();
        let zone = zones.find(|(_, name)| **name == request.zone);
        let Some((zone, _)) = zone else {
            let zone = &request.zone;
            return Err(Status::invalid_argument(format!(
                "zone {zone:?} does not exist; to add it: kv zone add {zone}"
            )));
        };
        let call = NodeRequest::Add(NodeAdd {
            id: None,
            name: request.node.clone(),
            zone: *zone,
            addr: request.addr.clone(),
            peer_addr: request.peer_addr.clone(),
        });

        let calls = &self.calls;
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace: KeyspaceId::CONTROL,
            shard: ShardId(0),
            request: call.into(),
            authorized: crate::access::Authorized::internal(),
        };
        match calls.call(call, JOIN_TIMEOUT).await {
            Ok(CoreResponse::NodeChanged(_)) => Ok(()),
            Ok(_) => Err(Status::internal(
                "internal error: the response type does not match the request",
            )),
            Err(error) if error.is_retryable() => Err(Status::unavailable(error.to_string())),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }
}
