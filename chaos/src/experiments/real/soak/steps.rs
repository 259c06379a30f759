//! The faults and administrative operations of a soak test. Each ends when the cluster has recovered.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_cluster::Cluster;
use serde_json::Value;
use tokio::time::sleep;

use super::load_state::LoadState;
use super::setup::{ASYNC, Kv, SNAPSHOT, SYNC, SoakArgs};
use crate::experiments::fault::FaultTarget;
use crate::experiments::real::fault_timeline::TimelineStep;
use crate::experiments::real::live_cluster::LiveCluster;

#[derive(Clone, Copy, Debug)]
pub(super) enum SoakStep {
    Restart,
    Wipe,
    Partition,
    Split,
    ChangeMode,
    Scrub,
    Backup,
    Restore,
}

impl SoakStep {
    pub(super) const ALL: [(Self, &str); 8] = [
        (Self::Restart, "kill and restart a node of zone-1"),
        (Self::Wipe, "wipe a node of zone-3"),
        (Self::Partition, "partition zone-2"),
        (Self::Split, "split the async keyspace"),
        (
            Self::ChangeMode,
            "change the snapshot keyspace to async and back",
        ),
        (Self::Scrub, "scrub"),
        (Self::Backup, "back up all keyspaces"),
        (
            Self::Restore,
            "restore the sync keyspace, and delete that copy",
        ),
    ];

    /// Runs the step. The caller sets a deadline.
    pub(super) async fn run(
        self,
        cluster: &mut LiveCluster<Cluster>,
        kv: &Kv,
        args: &SoakArgs,
        state: &LoadState,
    ) -> Result<(), String> {
        let kill = |node| TimelineStep::Kill(0, FaultTarget::Nodes(vec![node]));
        let partition =
            |is_start| TimelineStep::Partition(vec![(1, 0), (0, 1), (1, 2), (2, 1)], is_start);
        let downtime = args.duration() / 120;

        match self {
            Self::Restart => inject(cluster, kill(0), downtime, TimelineStep::Start(0)).await?,
            Self::Wipe => {
                // The writes that were acknowledged before this are replicated, and must survive.
                state
                    .is_zone_at_risk
                    .store(args.nodes == 1, Ordering::SeqCst);
                kv.await_recovery().await?;
                inject(
                    cluster,
                    kill(3 * usize::from(args.nodes) - 1),
                    downtime,
                    TimelineStep::StartEmpty(0),
                )
                .await?;
            }
            Self::Partition => {
                inject(
                    cluster,
                    partition(true),
                    args.duration() / 12,
                    partition(false),
                )
                .await?;
            }
            Self::Split => {
                let shown = kv.run(&format!("keyspace show {ASYNC} --json")).await?;
                let shards = serde_json::from_str::<Value>(&shown)
                    .ok()
                    .and_then(|shown| shown.get("shards")?.as_u64());
                let shards =
                    shards.ok_or_else(|| format!("kv shows no number of shards: {shown}"))?;
                kv.run(&format!(
                    "keyspace alter {ASYNC} --shards {} --wait 24h",
                    2 * shards
                ))
                .await?;
            }
            Self::ChangeMode => {
                kv.run(&format!(
                    "keyspace alter {SNAPSHOT} --mode async --wait 24h"
                ))
                .await?;
                kv.await_recovery().await?;
                kv.run(&format!(
                    "keyspace alter {SNAPSHOT} --mode snapshot --home zone-1 --wait 24h"
                ))
                .await?;
            }
            Self::Scrub => drop(kv.run("scrub").await?),
            Self::Backup => drop(kv.run("backup create backups").await?),
            Self::Restore => {
                kv.run(&format!("restore backups -k {SYNC} --as restored"))
                    .await?;
                kv.run("keyspace delete restored --yes").await?;
            }
        }

        kv.await_recovery().await?;
        state.is_zone_at_risk.store(false, Ordering::SeqCst);
        cluster.backend.check_running()
    }
}

async fn inject(
    cluster: &mut LiveCluster<Cluster>,
    start: TimelineStep,
    duration: Duration,
    end: TimelineStep,
) -> Result<(), String> {
    Box::pin(cluster.apply_step(start)).await?;
    sleep(duration).await;
    Box::pin(cluster.apply_step(end)).await
}
