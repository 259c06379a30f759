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
use super::place::PeerPlace;
use crate::shared::Shared;

/// How long a node waits to receive the change. This allows for several round trips between distant
/// zones, and an election.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// How long to wait for a node's response, including its `APPLY_TIMEOUT`, before treating the node
/// as unreachable.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);

/// Waits for up to `APPLY_TIMEOUT` until this node has applied users revision `target`, and returns
/// the revision that it then has.
pub(super) async fn known_here(shared: &Shared, wanted: u64) -> u64 {
    let mut users = shared.watch_users();
    let heard = users.wait_for(|users| users.revision >= wanted);
    drop(timeout(HEARD_WITHIN, heard).await);
    shared.watch_users().borrow().revision
}

impl Links {
    /// Returns the names of the nodes, including this one, that do not confirm in time that they
    /// have applied users revision `revision`.
    pub(crate) async fn users_behind(&self, revision: u64, within: Duration) -> Vec<String> {
        let within = within.min(ANSWERED_WITHIN);
        let catalog = self.shared.catalog();
        let come = catalog.nodes.iter().filter(|(_, node)| !node.is_awaited());
        let asked = come.map(|(id, node)| async move {
            let known = match self.place_of(*id) {
                Some(place) => self.users_known_by(&place, revision, within).await,
                None => known_here(&self.shared, revision).await,
            };
            (known < revision).then(|| node.name.clone())
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn users_known_by(&self, place: &PeerPlace, revision: u64, within: Duration) -> u64 {
        let asked = async {
            let channel = connect(place, &self.shared.tls).await?;
            let answer = PeerClient::new(channel)
                .users(UsersRequest { revision })
                .await?;
            Ok::<_, Status>(answer.into_inner().revision)
        };
        match timeout(within, asked).await {
            Ok(Ok(known)) => known,
            // Without a response, assume that the node has not applied any revision.
            Ok(Err(_)) | Err(_) => 0,
        }
    }
}
