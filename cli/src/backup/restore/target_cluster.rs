//! The admin requests that a restore sends to the target cluster before and after it loads a
//! keyspace.
//!
//! All of these requests are idempotent, so they are safe to retry.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Client, Error, NodeAdmin, reason};

use super::hidden_keyspace::HiddenKeyspace;
use super::replication_policy;
use super::settings::RestoredSettings;
use crate::app::App;
use crate::backup::cluster::ClusterOverview;
use crate::backup::zone_nodes::{self, ZoneNodes, last_reason};
use crate::commands::keyspaces::request_name;
use crate::exit::Failure;

/// How long to wait for all nodes to learn of a new keyspace. Nodes that take longer are
/// partitioned or overloaded.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The cluster into which keyspaces are restored.
pub(crate) struct TargetCluster {
    pub(crate) client: Client,
    pub(in crate::backup) cluster: ClusterOverview,
    nodes: ZoneNodes,
    /// The zones in which no node responds.
    unreachable_zones: Vec<String>,
    /// Whether the cluster must deny unknown names before it gets any data.
    pub(super) denies_unknown_names: bool,
}

impl TargetCluster {
    pub(crate) async fn connect(app: &mut App<'_>) -> Result<Self, Failure> {
        let client = app.client().await?;
        let cluster = ClusterOverview::fetch(&client.admin()).await?;
        Ok(Self {
            unreachable_zones: zone_nodes::unreachable_zones(&client.admin(), &cluster.zones).await,
            nodes: ZoneNodes::new(&client.admin(), &client.zone()),
            denies_unknown_names: false,
            cluster,
            client,
        })
    }

    /// Returns whether a keyspace called `name` existed when the connection was made.
    pub(crate) fn has_keyspace(&self, name: &str) -> bool {
        self.cluster.keyspace(name).is_some()
    }

    /// Fails if a zone that must receive the data of `keyspace` is unreachable.
    pub(crate) fn check_reachable(&self, keyspace: &HiddenKeyspace) -> Result<(), Failure> {
        let zones = keyspace.receiving_zones(&self.client.zone());
        let Some(zone) = zones
            .iter()
            .find(|zone| self.unreachable_zones.contains(zone))
        else {
            return Ok(());
        };
        Err(Failure::WithAdvice {
            error: zone_nodes::unreachable_error(zone),
            advice: "select the reachable zones with --zones and --home, and add the others later with `kv keyspace alter`".to_owned(),
        })
    }

    /// Rejects a `policy` that is invalid, or under which unreachable zones would prevent
    /// `keyspace` from ever becoming available.
    pub(in crate::backup) fn validate_policy(
        &self,
        keyspace: &str,
        policy: &wire::Policy,
    ) -> Result<(), Failure> {
        if self.cluster.has_witness && policy.mode == "sync" && policy.zones.len() == 2 {
            return Ok(());
        }
        replication_policy::validate(keyspace, policy, &self.unreachable_zones)
    }

    /// Removes the unreachable zones from an `async` policy, and returns them.
    ///
    /// Every zone of an `async` keyspace must receive all versions, so an unreachable zone would
    /// block the restore forever.
    pub(in crate::backup) fn exclude_unreachable(&self, policy: &mut wire::Policy) -> Vec<String> {
        let (reachable, unreachable): (Vec<String>, Vec<String>) = policy
            .zones
            .iter()
            .cloned()
            .partition(|zone| !self.unreachable_zones.contains(zone));
        if policy.mode != "async" || reachable.is_empty() {
            return Vec::new();
        }
        policy.zones = reachable;
        unreachable
    }

    /// Creates a keyspace that is hidden from clients while it is loaded, and waits until the nodes
    /// have learned of it. With 0 `shards`, the cluster chooses their number.
    pub(crate) async fn begin_restore(
        &self,
        name: &str,
        has_hash_tags: bool,
        shards: u32,
        policy: &wire::Policy,
        settings: &RestoredSettings,
    ) -> Result<HiddenKeyspace, Error> {
        let request = wire::RestoreBeginRequest {
            name: request_name(name, has_hash_tags),
            shards,
            policy: Some(policy.clone()),
            settings: settings.requested.clone(),
            backed_up_settings: settings.backed_up.clone(),
            deny_unknown_names: self.denies_unknown_names,
        };
        let call = |node: NodeAdmin| {
            let request = request.clone();
            async move { node.restore_begin(request).await }
        };
        let created = self.nodes.call_any(0, call).await?;

        self.wait_for_propagation(created.keyspace).await;
        Ok(HiddenKeyspace::new(name, created))
    }

    /// Polls the first shard of `keyspace` on every node, until no node reports that the keyspace
    /// does not exist or `PROPAGATION_TIMEOUT` has passed.
    async fn wait_for_propagation(&self, keyspace: u64) {
        let admin = self.client.admin();
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        while Instant::now() < deadline {
            let probe = wire::RestoreWriteRequest {
                keyspace,
                ..wire::RestoreWriteRequest::default()
            };
            let responses = admin.each_node(|node| {
                let probe = probe.clone();
                async move { node.restore_write(probe).await }
            });
            let mut responses = responses.await.into_iter();
            if !responses
                .any(|(_, response)| response.is_err_and(|error| is_keyspace_not_found(&error)))
            {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes a fully restored keyspace available to clients under its name. Then applies the
    /// changes that could not be made during the restore, if there are any.
    pub(crate) async fn publish(&self, loaded: &HiddenKeyspace) -> Result<(), Error> {
        self.send_restore_end(loaded.id, false).await?;
        if loaded.deferred_settings.is_empty() {
            return Ok(());
        }
        let request = wire::KeyspaceAlterRequest {
            name: loaded.name.clone(),

            settings: loaded.deferred_settings.clone(),
            ..wire::KeyspaceAlterRequest::default()
        };
        let call = |node: NodeAdmin| {
            let request = request.clone();
            async move { node.keyspace_alter(request).await }
        };
        Box::pin(self.nodes.call_any(0, call))
            .await
            .map(|_altered| ())
    }

    /// Aborts the unfinished restore into the keyspace with id `keyspace`, and drops the data
    /// loaded so far.
    pub(crate) async fn abort_restore(&self, app: &mut App<'_>, keyspace: u64) {
        if let Err(error) = self.send_restore_end(keyspace, true).await
            && !is_keyspace_not_found(&error)
        {
            app.out.hint(&format!(
                "note: could not delete the partially loaded data, which `kv keyspace list --unfinished` shows: {error}"
            ));
        }
    }

    async fn send_restore_end(&self, keyspace: u64, give_up: bool) -> Result<(), Error> {
        let request = wire::RestoreEndRequest { keyspace, give_up };
        let call = |node: NodeAdmin| async move { node.restore_end(request).await };
        self.nodes.call_any(0, call).await.map(|_ended| ())
    }

    /// Deletes the keyspace that clients know as `name`, if it exists. A keyspace that is still
    /// being restored under that name is not affected.
    pub(in crate::backup) async fn delete_keyspace(&self, name: &str) -> Result<(), Error> {
        let call = |node: NodeAdmin| {
            let name = name.to_owned();
            async move {
                node.keyspace_delete(wire::KeyspaceDeleteRequest { name })
                    .await
            }
        };
        match self.nodes.call_any(0, call).await {
            Err(error) if !is_keyspace_not_found(&error) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Explains a failed load whose hidden keyspace has disappeared. `operation` is the command's verb.
pub(crate) fn explain_abandoned(failure: Failure, operation: &str) -> Failure {
    if !matches!(&failure, Failure::Client(error) if is_keyspace_not_found(error)) {
        return failure;
    }

    Failure::other(format!(
        "the {operation} was abandoned, and its keyspace was not created: a node has lost data that was already loaded, or \
             another command has replaced or deleted the unfinished keyspace; {operation} again once `kv health` passes"
    ))
}

fn is_keyspace_not_found(error: &Error) -> bool {
    last_reason(error) == reason::KEYSPACE_NOT_FOUND
}
