//! Creates, alters, lists and deletes keyspaces.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_proto::admin::v1 as wire;
use meridian_proto::routing::HASH_TAGS_SUFFIX;
use tokio::time::{sleep, timeout};

use super::Admin;
use crate::node_admin::NodeAdmin;
use crate::values::error::{Error, ErrorKind};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a change waits for nodes that have not applied it. Only a node that is frozen or partitioned takes this long.
const PROPAGATION_WAIT: Duration = Duration::from_secs(5);

/// The options of a keyspace. Those that are empty or 0 keep their default, or in an alter their value.
///
/// ```
/// # use meridian_client::KeyspaceOptions;
/// let options = KeyspaceOptions::default().setting("max-size", 10_u64 << 30).setting("strict-zones", "on");
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyspaceOptions {
    /// The replication policy.
    pub policy: wire::Policy,
    /// The number of shards. In an alter, it splits the keyspace, and `policy` must be empty.
    pub shards: u32,
    /// Whether keys with the same hash tag share a shard. It cannot be altered.
    pub hash_tags: bool,
    /// In an alter, whether to remove the limit on the replication lag.
    pub no_max_lag: bool,
    /// Further settings, by the names of their `kv` options. Sizes are in bytes, and times in milliseconds.
    pub settings: BTreeMap<String, String>,
}

impl KeyspaceOptions {
    /// Returns these options with the setting `name`.
    #[must_use]
    pub fn setting(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.settings.insert(name.to_owned(), value.to_string());
        self
    }

    /// Returns these options with a secondary index of the keys with `prefix`, in which `{*}` stands for any hash tag.
    /// Each field is `PATH:text` or `PATH:number`.
    #[must_use]
    pub fn index(self, name: &str, prefix: &str, fields: &[impl AsRef<str>]) -> Self {
        let fields: Vec<&str> = fields.iter().map(AsRef::as_ref).collect();
        self.setting(
            &format!("index.{name}"),
            serde_json::json!({"prefix": prefix, "fields": fields}),
        )
    }

    /// Returns these options such that an alter drops the secondary index `name`.
    #[must_use]
    pub fn without_index(self, name: &str) -> Self {
        self.setting(&format!("index.{name}"), "")
    }
}

impl Admin {
    /// Creates a keyspace, and waits up to five seconds until every reachable node knows it. With 0 `shards`, and for
    /// empty fields of `policy`, the cluster's defaults apply.
    pub async fn create_keyspace(
        &self,
        name: &str,
        policy: wire::Policy,
        shards: u32,
    ) -> Result<wire::Keyspace, Error> {
        let options = KeyspaceOptions {
            policy,
            shards,
            ..KeyspaceOptions::default()
        };
        self.create_keyspace_with(name, options).await
    }

    /// Like [`create_keyspace`](Self::create_keyspace), with any options. They all take effect in one step.
    pub async fn create_keyspace_with(
        &self,
        name: &str,
        options: KeyspaceOptions,
    ) -> Result<wire::Keyspace, Error> {
        let suffix = if options.hash_tags {
            HASH_TAGS_SUFFIX
        } else {
            ""
        };
        let request = &wire::KeyspaceCreateRequest {
            name: format!("{name}{suffix}"),
            mode: String::new(),
            shards: options.shards,
            policy: Some(options.policy),
            settings: options.settings,
        };
        let create = |node: NodeAdmin| async move { node.keyspace_create(request.clone()).await };
        let created = self.any_node(create).await?.keyspace;
        let created = created.ok_or_else(|| {
            Error::bad_response(
                "invalid response from the node: it does not describe the new keyspace",
            )
        })?;
        let is_current =
            |shown: Option<&wire::Keyspace>| shown.is_some_and(|shown| shown.id == created.id);
        self.await_propagation(&created.name, is_current).await;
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
        let options = KeyspaceOptions {
            policy,
            shards,
            hash_tags: true,
            ..KeyspaceOptions::default()
        };
        self.create_keyspace_with(name, options).await
    }

    /// Changes the given options of a keyspace in one step, and waits up to five seconds until every reachable node has
    /// the new settings. A change that moves data continues in the background, as the result's `altering` shows.
    pub async fn alter_keyspace(
        &self,
        name: &str,
        options: KeyspaceOptions,
    ) -> Result<wire::Keyspace, Error> {
        if options.hash_tags {
            return Err(Error::invalid(
                "hash tags can be chosen only when a keyspace is created",
            ));
        }

        let request = &wire::KeyspaceAlterRequest {
            name: name.to_owned(),
            policy: Some(options.policy),
            shards: options.shards,
            no_max_lag: options.no_max_lag,
            settings: options.settings,
            ..wire::KeyspaceAlterRequest::default()
        };
        let alter = |node: NodeAdmin| async move { node.keyspace_alter(request.clone()).await };
        let altered = self.any_node(alter).await?.keyspace;
        let altered = altered.ok_or_else(|| {
            Error::bad_response("invalid response from the node: it does not describe the keyspace")
        })?;

        let is_current = |shown: Option<&wire::Keyspace>| {
            shown.is_some_and(|shown| shown.settings == altered.settings)
        };
        self.await_propagation(name, is_current).await;
        Ok(altered)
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
        self.await_propagation(name, |shown| shown.is_none()).await;
        Ok(())
    }

    /// Waits until what each reachable node knows of the keyspace `name` satisfies `is_current`.
    async fn await_propagation(
        &self,
        name: &str,
        is_current: impl Fn(Option<&wire::Keyspace>) -> bool,
    ) {
        let request = &wire::KeyspaceShowRequest {
            name: name.to_owned(),
        };
        let show = |node: NodeAdmin| async move { node.keyspace_show(request.clone()).await };
        let is_behind =
            |(_, shown): (NodeAdmin, Result<wire::KeyspaceShowResponse, Error>)| match shown {
                Ok(shown) => !is_current(shown.keyspace.as_ref()),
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
