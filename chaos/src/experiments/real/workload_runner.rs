//! Runs the named workload of an experiment beside its faults.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_client::ReadLevel;
use meridian_cluster::topology::TopologyNode;
use tokio::time::sleep;

use super::backend::ClusterBackend;
use super::keyspace_setup::wait_until_serving;
use super::live_cluster::LiveCluster;
use super::load::zones_by_store;
use crate::experiments::experiment::{Experiment, ExperimentKeyspace};
use crate::experiments::workloads::stage::{Stage, StageZone};
use crate::experiments::workloads::workload::Findings;
use crate::workloads::WorkloadSession;

/// The timeout of a workload's calls. It outlasts most faults, so that few outcomes are unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The time within which a workload must finish its checks after the faults.
const FINISH_TIMEOUT: Duration = Duration::from_mins(5);

/// Connects to every zone, and waits until those that accept writes are ready.
pub(super) async fn prepare_stage(
    keyspace: &ExperimentKeyspace,
    cluster: &LiveCluster<impl ClusterBackend>,
    session: &WorkloadSession,
    dir: &Path,
) -> Result<Stage, String> {
    let clients = cluster.clients(CALL_TIMEOUT).await?;
    let writable = zones_by_store(keyspace, clients.len()).concat();
    for client in writable.into_iter().filter_map(|zone| clients.get(zone)) {
        wait_until_serving(client, ReadLevel::Linearizable).await?;
    }

    let zones = cluster
        .backend
        .zones()
        .into_iter()
        .zip(clients)
        .map(|(name, client)| {
            let nodes = cluster.backend.processes_in(&name);
            StageZone {
                name,
                client,
                endpoints: nodes.iter().map(TopologyNode::addr).collect(),
                redis_addrs: nodes.iter().map(TopologyNode::redis_addr).collect(),
            }
        });
    Ok(Stage {
        zones: zones.collect(),
        mode: keyspace.policy.mode,
        home: keyspace
            .policy
            .home
            .map_or(0, |home| usize::from(home.0) - 1),
        shards: cluster.shards,
        dir: dir.to_owned(),
        session: session.clone(),
        signals: std::sync::Arc::default(),
    })
}

/// Runs the workload. Returns `None` if the experiment has none, or if the run was abandoned.
pub(super) async fn run_workload(
    experiment: &Experiment,
    stage: &Stage,
) -> Result<Option<Findings>, String> {
    let Some((workload, _)) = &experiment.workload else {
        stage.begin();
        return Ok(None);
    };

    let overdue = async {
        stage.stopped().await;
        if stage.signals.is_abandoned.load(Ordering::Relaxed) {
            return Ok(None);
        }
        sleep(FINISH_TIMEOUT).await;
        Err("timed out waiting for the workload to finish after the faults".to_owned())
    };
    let findings = tokio::select! {
        findings = workload.get().run(stage) => findings.map(Some),
        result = overdue => result,
    };
    stage.signals.has_ended.store(true, Ordering::Relaxed);
    findings
}
