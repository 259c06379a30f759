//! Creates, lists and deletes keyspaces.

use std::time::Duration;

use meridian_proto::admin::v1 as wire;
use meridian_proto::routing::HASH_TAGS_SUFFIX;
use tokio::time::{sleep, timeout};

use crate::admin::{Admin, NodeAdmin};
use crate::error::{Error, ErrorKind};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a change waits for nodes that have not applied it. Only a node that is frozen or partitioned takes this long.
const PROPAGATION_WAIT: Duration = Duration::from_secs(5);

impl Admin {
    /// Creates a keyspace, and waits up to five seconds until every reachable node knows it. With 0 `shards`, and for
    /// empty fields of `policy`, the cluster's defaults apply.
    pub async fn create_keyspace(
        &self,
        name: &str,
        policy: wire::Policy,
        shards: u32,
    ) -> Result<wire::Keyspace, Error> {
        let request = &wire::KeyspaceCreateRequest {
            name: name.to_owned(),
            mode: String::new(),
            shards,
            policy: Some(policy),
        };
        let create = |node: NodeAdmin| async move { node.keyspace_create(request.clone()).await };
        let created = self.any_node(create).await?.keyspace;
        let created = created.ok_or_else(|| {
            Error::bad_response(
                "invalid response from the node: it does not describe the new keyspace",
            )
        })?;
        self.await_propagation(&created.name, |id| id == Some(created.id))
            .await;
        Ok(created)
    }

    /// Like [`create_keyspace`](Self::create_keyspace), for a keyspace in which keys with the same hash tag, such as
    /// `order/{7}` and `payment/{7}`, share a shard.
    pub async fn create_keyspace_with_hash_tags(
        &self,
        name: &str,
        policy: wire::Policy,
        shards: u32,
    ) -> Result<wire::Keyspace, Error> {
        self.create_keyspace(&format!("{name}{HASH_TAGS_SUFFIX}"), policy, shards)
            .await
    }

    /// Lists the keyspaces that a node of the client's zone knows.
    pub async fn list_keyspaces(&self) -> Result<Vec<wire::Keyspace>, Error> {
        let list =
            |node: NodeAdmin| async move { node.keyspace_list(wire::KeyspaceListRequest {}).await };
        Ok(self.any_node(list).await?.keyspaces)
    }

    /// Deletes a keyspace and its data, and waits up to five seconds until no reachable node knows it.
    pub async fn delete_keyspace(&self, name: &str) -> Result<(), Error> {
        let request = &wire::KeyspaceDeleteRequest {
            name: name.to_owned(),
        };
        self.any_node(|node: NodeAdmin| async move { node.keyspace_delete(request.clone()).await })
            .await?;
        self.await_propagation(name, |id| id.is_none()).await;
        Ok(())
    }

    /// Waits until the id that each reachable node has for the keyspace `name` satisfies `is_current`.
    async fn await_propagation(&self, name: &str, is_current: impl Fn(Option<u64>) -> bool) {
        let request = &wire::KeyspaceShowRequest {
            name: name.to_owned(),
        };
        let show = |node: NodeAdmin| async move { node.keyspace_show(request.clone()).await };
        let is_behind =
            |(_, shown): (NodeAdmin, Result<wire::KeyspaceShowResponse, Error>)| match shown {
                Ok(shown) => !is_current(shown.keyspace.map(|keyspace| keyspace.id)),
                Err(error) => error.kind() == ErrorKind::NotFound && !is_current(None),
            };
        let poll = async {
            while self.each_node(show).await.into_iter().any(is_behind) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(PROPAGATION_WAIT, poll).await.is_err() {
            tracing::warn!(
                keyspace = name,
                "the change of the keyspace is committed, but has not reached every node yet"
            );
        }
    }
}
