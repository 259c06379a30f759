//! Creates, lists and drops secondary indexes.

use std::time::Duration;

use meridian_proto::admin::v1 as wire;

use super::Admin;
use super::keyspaces::KeyspaceOptions;
use crate::node_admin::NodeAdmin;
use crate::reason;
use crate::values::error::{Error, ErrorKind};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Admin {
    /// Creates a secondary index as described at [`KeyspaceOptions::index`], and waits like [`Admin::await_index`]. It
    /// also succeeds if the index exists with the same definition.
    pub async fn create_index(
        &self,
        keyspace: &str,
        name: &str,
        prefix: &str,
        fields: &[impl AsRef<str> + Sync],
    ) -> Result<wire::Index, Error> {
        let options = KeyspaceOptions::default().index(name, prefix, fields);
        self.alter_keyspace(keyspace, options).await?;
        let built = self.await_index(keyspace, name, |_| {}).await;
        built.map_err(|error| error.after_change("the index was created"))
    }

    /// Waits until all reachable zones have built an index, and passes each unfinished state to `on_progress`.
    ///
    /// Fails with `INDEX_BUILDING` if the build is paused. It continues by itself once the cause is gone.
    pub async fn await_index(
        &self,
        keyspace: &str,
        name: &str,
        mut on_progress: impl FnMut(&wire::Index),
    ) -> Result<wire::Index, Error> {
        loop {
            let mut indexes = self.list_indexes(keyspace).await?.into_iter();
            let index = indexes.find(|index| index.name == name).ok_or_else(|| {
                let message = format!("keyspace {keyspace} has no index {name:?}");
                Error::new(ErrorKind::NotFound, reason::INDEX_NOT_FOUND, message)
            })?;
            if index.ready {
                return Ok(index);
            }
            if !index.pause_reason.is_empty() {
                let message = format!(
                    "the build of {name} is paused by {}; it continues once that is fixed. To find the node: kv status",
                    index.pause_reason
                );
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    reason::INDEX_BUILDING,
                    message,
                ));
            }

            on_progress(&index);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Lists the secondary indexes of a keyspace, with their sizes and the progress of their builds.
    pub async fn list_indexes(&self, keyspace: &str) -> Result<Vec<wire::Index>, Error> {
        let sizes =
            |node: NodeAdmin| async move { node.keyspace_sizes(wire::SizesRequest {}).await };
        let mut sizes = self.any_node(sizes).await?.keyspaces.into_iter();

        let size = sizes
            .find(|size| size.keyspace == keyspace)
            .ok_or_else(|| {
                let message = format!(
                    "keyspace {keyspace} does not exist; to list the keyspaces: kv keyspace list"
                );
                Error::new(ErrorKind::NotFound, reason::KEYSPACE_NOT_FOUND, message)
            })?;
        Ok(size.indexes)
    }

    /// Drops a secondary index, if it exists.
    pub async fn drop_index(&self, keyspace: &str, name: &str) -> Result<(), Error> {
        let options = KeyspaceOptions::default().without_index(name);
        self.alter_keyspace(keyspace, options).await.map(drop)
    }
}
