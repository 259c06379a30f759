//! The identity of the server at an address, and its comparison with the cluster and node that the
//! client expects.
//!
//! An address does not identify a node: after a node stops, a node of another cluster may take its
//! address. This check prevents such accidents. It does not authenticate the server; TLS does that.

use std::fmt;

use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::{TopologyRequest, TopologyResponse};
use meridian_proto::kv::v1::HelloRequest;
use meridian_proto::kv::v1::kv_client::KvClient;
use tonic::{Code, Status};

use crate::connection::password_auth::LoginInterceptor;
use crate::connection::proxy_transport::NodeTransport;
use crate::reason;
use crate::values::constants::MESSAGE_SIZE_BYTES_MAX;
use crate::values::error::Error;

/// The identity of a node and its cluster. An empty field is unknown and matches any value, so a
/// server that reports no identity is accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerIdentity {
    pub(crate) cluster: String,
    /// The random id that was generated when the cluster was bootstrapped. It distinguishes
    /// clusters of the same name.
    pub(crate) cluster_id: String,
    pub(crate) node: String,
}

/// The result of requesting a server's identity.
#[derive(Debug)]
pub(crate) enum HandshakeResult {
    /// The server reported its identity, which is valid for the lifetime of the connection.
    Complete(ServerIdentity),
    /// The node has not joined a cluster yet, so it has a cluster name and a node name but no
    /// cluster id. The status is the error with which it rejected the topology request.
    NotAdmitted(ServerIdentity, Status),
    /// The server does not disclose its identity to a client with these credentials. It therefore
    /// rejects all of that client's data access too.
    Denied,
}

impl ServerIdentity {
    /// Returns the identity of the node that sent this topology.
    pub(crate) fn from_topology(topology: &TopologyResponse) -> Self {
        Self {
            cluster: topology.cluster.clone(),
            cluster_id: topology.cluster_id.clone(),
            node: topology.node.clone(),
        }
    }

    /// Checks that `found`, the identity that a server reported, matches this expected identity.
    pub(crate) fn check(&self, found: &Self) -> Result<(), IdentityMismatch> {
        let agree = |a: &str, b: &str| a.is_empty() || b.is_empty() || a == b;
        if agree(&self.cluster, &found.cluster)
            && agree(&self.cluster_id, &found.cluster_id)
            && agree(&self.node, &found.node)
        {
            return Ok(());
        }
        Err(IdentityMismatch(format!(
            "the server at this address is {found}, but the client expects {self}"
        )))
    }
}

impl fmt::Display for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node.as_str() {
            "" => f.write_str("a node")?,
            node => write!(f, "node {node}")?,
        }
        if !self.cluster.is_empty() {
            write!(f, " of cluster {}", self.cluster)?;
        }
        if !self.cluster_id.is_empty() {
            write!(f, " (cluster id {})", self.cluster_id)?;
        }
        Ok(())
    }
}

/// The error returned when the server at an address is not the expected one.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct IdentityMismatch(String);

/// Requests the identity of the server on a connection.
pub(crate) async fn handshake(
    channel: &NodeTransport,
    login: &LoginInterceptor,
) -> Result<HandshakeResult, Status> {
    let channel = login.wrap_channel(channel.clone());
    let hello = match KvClient::new(channel.clone()).hello(HelloRequest {}).await {
        Ok(hello) => hello.into_inner(),
        Err(status) if is_denied(&status) => return Ok(HandshakeResult::Denied),

        Err(status) => return Err(status),
    };
    let identity = ServerIdentity {
        cluster: hello.cluster,
        cluster_id: hello.cluster_id,
        node: hello.served_by.unwrap_or_default().node,
    };
    if !identity.cluster_id.is_empty() {
        return Ok(HandshakeResult::Complete(identity));
    }
    // A node that has not joined has no cluster id. The call for the topology fails with its reason.
    let mut admin = AdminClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
    match admin.topology(TopologyRequest {}).await {
        Ok(topology) => Ok(HandshakeResult::Complete(ServerIdentity::from_topology(
            topology.get_ref(),
        ))),

        Err(status) if Error::from_status(&status).reason() == reason::NOT_ADMITTED => {
            Ok(HandshakeResult::NotAdmitted(identity, status))
        }
        Err(status) => Err(status),
    }
}

fn is_denied(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unauthenticated | Code::PermissionDenied
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity([cluster, cluster_id, node]: [&str; 3]) -> ServerIdentity {
        ServerIdentity {
            cluster: cluster.to_owned(),
            cluster_id: cluster_id.to_owned(),
            node: node.to_owned(),
        }
    }

    #[test]
    fn only_fields_that_both_sides_know_are_compared() {
        let expected = identity(["shop", "1", "n1"]);
        for found in [["shop", "1", "n1"], ["shop", "", "n1"], ["", "", ""]] {
            assert!(expected.check(&identity(found)).is_ok(), "{found:?}");
        }
        assert!(identity(["shop", "1", ""]).check(&expected).is_ok());
    }

    #[test]
    fn different_cluster_name_cluster_id_or_node_name_is_a_mismatch() {
        let expected = identity(["shop", "1", "n1"]);
        for found in [["test", "", "n1"], ["shop", "2", "n1"], ["shop", "1", "n2"]] {
            let message = expected.check(&identity(found)).unwrap_err().to_string();
            assert!(message.ends_with("expects node n1 of cluster shop (cluster id 1)"));
        }
    }
}
