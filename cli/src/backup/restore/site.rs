//! A cluster into which keyspaces are restored: what is asked of it before and after they are filled.
//!
//! Each of these calls may be made twice: what is there already stays, and what has gone is gone.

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

/// How long nodes may take to hear of a new keyspace. Those that have not by then are cut off, or busy otherwise.
const HEARD_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// See the module.
pub(in crate::backup) struct Site {
    pub(in crate::backup) client: Client,
    pub(in crate::backup) cluster: Cluster,
    nodes: Nodes,
    /// Zones of which no node answers.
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

    /// Refuses what zones that are down would keep from ever serving.
    pub(in crate::backup) fn refuse_unfit(
        &self,
        keyspace: &str,
        policy: &wire::Policy,
    ) -> Result<(), Failure> {
        policy::refuse_unfit(keyspace, policy, &self.silent_zones)
    }

    /// Leaves out zones that are down, where each zone has to take everything: they would keep the keyspace from ever serving. Gives them.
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

    /// Makes a keyspace that serves nobody, and waits until nodes know of it.
    pub(super) async fn begin(
        &self,
        plan: &Plan<'_>,
    ) -> Result<wire::RestoreBeginResponse, Failure> {
        let request = wire::RestoreBeginRequest {
            name: plan.name.clone(),
            // So that each shard of the backup is one of the keyspace.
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

    /// Asks every node about the first shard, until none says that there is no such keyspace.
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

    /// Gives a keyspace its name: from now on it serves.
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

    /// Drops what there is of it.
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

    /// Deletes a keyspace that serves, if there is one of that name.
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
