//! The admin requests that a restore sends to the target cluster before and after it loads a
//! keyspace.
//!
//! All of these requests are idempotent, so they are safe to retry.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Client, Error, NodeAdmin, reason};

use super::super::cluster::Cluster;
use super::super::nodes::{self, Nodes};
use super::fill::Restored;
use super::plans::Plan;
use super::policy;
use crate::app::App;
use crate::exit::Failure;

/// How long to wait for all nodes to learn of a new keyspace. Nodes that take longer are
/// partitioned or overloaded.
const HEARD_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The cluster into which keyspaces are restored.
pub(in crate::backup) struct Site {
    pub(in crate::backup) client: Client,
    pub(in crate::backup) cluster: Cluster,
    nodes: Nodes,
    /// The zones in which no node responds.
    silent_zones: Vec<String>,
}

impl Site {
    pub(in crate::backup) async fn learn(app: &mut App<'_>) -> Result<Self, Failure> {
        let client = app.client().await?;
        let cluster = Cluster::learn(&client.admin()).await?;
        Ok(Self {
            silent_zones: nodes::silent(&client.admin(), &cluster.zones).await,
            nodes: Nodes::of(&client.admin(), &client.zone()),
            cluster,
            client,
        })
    }

    /// Rejects a `policy` that is invalid, or under which unreachable zones would prevent
    /// `keyspace` from ever becoming available.
    pub(in crate::backup) fn refuse_unfit(
        &self,
        keyspace: &str,
        policy: &wire::Policy,
    ) -> Result<(), Failure> {
        policy::refuse_unfit(keyspace, policy, &self.silent_zones)
    }

    /// Removes the unreachable zones from an `async` policy, and returns them.
    ///
    /// Every zone of an `async` keyspace must receive all versions, so an unreachable zone would
    /// block the restore forever.
    pub(in crate::backup) fn leave_out_silent(&self, policy: &mut wire::Policy) -> Vec<String> {
        let (left, silent): (Vec<String>, Vec<String>) = policy
            .zones
            .iter()
            .cloned()
            .partition(|zone| !self.silent_zones.contains(zone));
        if policy.mode != "async" || left.is_empty() {
            return Vec::new();
        }
        policy.zones = left;
        silent
    }

    /// Creates the hidden keyspace for `plan`, and waits until the nodes have learned of it.
    pub(super) async fn begin(
        &self,
        plan: &Plan<'_>,
    ) -> Result<wire::RestoreBeginResponse, Failure> {
        let request = wire::RestoreBeginRequest {
            name: plan.name.clone(),
            // Use the same number of shards, so that each shard of the backup maps to one shard of
            // the keyspace.
            shards: u32::try_from(plan.from.shards.len()).unwrap_or(u32::MAX),
            policy: Some(plan.policy.clone()),
        };
        let call = |node: NodeAdmin| {
            let request = request.clone();
            async move { node.restore_begin(request).await }
        };
        let made = self.nodes.ask(0, call).await?;
        if made.shards != request.shards {
            let (made, wanted) = (made.shards, request.shards);
            return Err(Failure::other(format!(
                "cannot restore: the new keyspace must have {wanted} shards, as in the backup, but the cluster created it with {made} \
                 shards"
            )));
        }
        self.wait_until_heard(made.keyspace).await;
        Ok(made)
    }

    /// Polls the first shard of `keyspace` on every node, until no node reports that the keyspace
    /// does not exist or `PROPAGATION_TIMEOUT` has passed.
    async fn wait_until_heard(&self, keyspace: u64) {
        let admin = self.client.admin();
        let until = Instant::now() + HEARD_MAX;
        while Instant::now() < until {
            let question = wire::RestoreWriteRequest {
                keyspace,
                ..wire::RestoreWriteRequest::default()
            };
            let answers = admin.each_node(|node| {
                let question = question.clone();
                async move { node.restore_write(question).await }
            });
            let mut answers = answers.await.into_iter();
            if !answers.any(|(_, answer)| answer.is_err_and(|error| is_unknown(&error))) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Publishes a loaded keyspace under its name, after which it serves requests. Then applies its
    /// deferred policy, if any.
    pub(in crate::backup) async fn end(&self, restored: &Restored<'_>) -> Result<(), Error> {
        self.end_or_not(restored.keyspace, false).await?;
        let Some(later) = &restored.later else {
            return Ok(());
        };
        let request = wire::KeyspaceAlterRequest {
            name: restored.name.clone(),
            policy: Some(later.clone()),
            ..wire::KeyspaceAlterRequest::default()
        };
        let call = |node: NodeAdmin| {
            let request = request.clone();
            async move { node.keyspace_alter(request).await }
        };
        Box::pin(self.nodes.ask(0, call)).await.map(|_altered| ())
    }

    /// Aborts the restore of the hidden keyspace with id `keyspace`, and drops its data.
    pub(in crate::backup) async fn give_up(&self, app: &mut App<'_>, keyspace: u64) {
        if let Err(error) = self.end_or_not(keyspace, true).await {
            app.out.hint(&format!(
                "note: could not delete the partially restored data, which uses disk space until the next restore under the \
                 same keyspace name: {error}"
            ));
        }
    }

    async fn end_or_not(&self, keyspace: u64, give_up: bool) -> Result<(), Error> {
        let request = wire::RestoreEndRequest { keyspace, give_up };
        let call = |node: NodeAdmin| async move { node.restore_end(request).await };
        self.nodes.ask(0, call).await.map(|_ended| ())
    }

    /// Deletes the published keyspace called `name`, if it exists.
    pub(in crate::backup) async fn delete(&self, name: &str) -> Result<(), Error> {
        let call = |node: NodeAdmin| {
            let name = name.to_owned();
            async move {
                node.keyspace_delete(wire::KeyspaceDeleteRequest { name })
                    .await
            }
        };
        match self.nodes.ask(0, call).await {
            Err(error) if !is_unknown(&error) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

fn is_unknown(error: &Error) -> bool {
    error.reason() == reason::KEYSPACE_NOT_FOUND
}
