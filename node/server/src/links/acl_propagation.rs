//! Checks whether all nodes have applied a change to users and roles. An operator who revokes a
//! permission needs to know on which nodes it is still in effect.

use std::time::Duration;

use futures::future::join_all;
use meridian_proto::peer::v1::UsersRequest;
use meridian_proto::peer::v1::peer_client::PeerClient;
use tokio::time::timeout;
use tonic::Status;

use super::Links;
use super::connect::connect;
use super::peer_address::PeerAddress;
use crate::cluster::ClusterState;

/// How long a node waits to receive a change to users and roles. This allows for several round
/// trips between distant zones, and an election.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a node's response, including its `APPLY_TIMEOUT`, before treating the node
/// as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits for up to `APPLY_TIMEOUT` until this node has applied revision `target` of the cluster's
/// users and roles, and returns the revision that it then has.
pub(crate) async fn await_users_revision(cluster: &ClusterState, target: u64) -> u64 {
    let mut rules = cluster.watch_access_rules();
    let reached = rules.wait_for(|rules| rules.users.revision >= target);
    drop(timeout(APPLY_TIMEOUT, reached).await);
    cluster.watch_access_rules().borrow().users.revision
}

impl Links {
    /// Returns the names of the nodes, including this one, that do not confirm in time that they
    /// have applied the given revision of the cluster's users and roles.
    pub(crate) async fn nodes_with_stale_users(
        &self,
        revision: u64,
        time_limit: Duration,
    ) -> Vec<String> {
        let time_limit = time_limit.min(RESPONSE_TIMEOUT);
        let catalog = self.context.cluster.catalog();
        let joined = catalog
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_pending_join());
        let checks = joined.map(|(id, node)| async move {
            let applied = match self.address_of(*id) {
                Some(address) => {
                    self.fetch_users_revision(&address, revision, time_limit)
                        .await
                }
                None => await_users_revision(&self.context.cluster, revision).await,
            };
            (applied < revision).then(|| node.name.clone())
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn fetch_users_revision(
        &self,
        address: &PeerAddress,
        revision: u64,
        time_limit: Duration,
    ) -> u64 {
        let call = async {
            let channel = connect(address, &self.context.tls).await?;
            let response = PeerClient::new(channel)
                .users(UsersRequest { revision })
                .await?;
            Ok::<_, Status>(response.into_inner().revision)
        };
        match timeout(time_limit, call).await {
            Ok(Ok(applied)) => applied,
            // Without a response, assume that the node has not applied any revision.
            Ok(Err(_)) | Err(_) => 0,
        }
    }
}
