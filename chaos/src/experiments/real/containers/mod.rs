//! The backend that runs an experiment on the containers started by `make up`. The cluster exists
//! before the experiment, and is restored afterward.
//!
//! An entire zone is partitioned by disconnecting its containers from the network between the
//! zones. Faults on individual links use the nodes' own fault injection.
//!
//! Invariant: an experiment modifies only that cluster's containers and a keyspace that the
//! experiment created. Every change is recorded in the `undo_log` before it is made, and `undo`
//! relies only on that log.
//!
//! * `cluster`: finds the cluster and connects to it;
//! * `docker_cli`: runs Docker commands on the containers;
//! * `compatibility`: determines which experiments the cluster can run.

mod cluster;
mod compatibility;
mod docker_cli;
pub(in crate::experiments) mod undo;
mod undo_log;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_client::Client;
use meridian_client::proto::admin::v1 as admin;
use meridian_cluster::topology::TopologyNode;

use super::backend::ClusterBackend;
use super::fault_timeline::schedule_steps;
use super::live_cluster::LiveCluster;
use super::{POLL_INTERVAL, READY_TIMEOUT, RealTrial, error_text, until_interrupted};
use crate::experiments::outcome::KeyspaceRun;
use crate::experiments::workloads::stage::KEYSPACE;
use cluster::ContainerCluster;
pub(in crate::experiments) use compatibility::adapt_to_containers;
use undo_log::UndoLog;

/// Timeout of an admin call or a liveness probe.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

impl RealTrial<'_> {
    /// Runs the experiment for this keyspace on the existing container cluster, and then restores
    /// the cluster's previous state.
    pub(in crate::experiments) fn run_on_containers(&self) -> Result<KeyspaceRun, String> {
        let steps = schedule_steps(&self.experiment.faults)?;
        undo::restore_containers()?;
        let cluster = ContainerCluster::find()?;
        cluster.check_healthy()?;
        let zones = self.experiment.topology.zones.len();
        let undo_log = until_interrupted(prepare_undo_log(
            &cluster,
            compatibility::needs_fault_injection(&steps, zones),
        ))?;
        undo_log.save(&cluster.dir)?;
        let result = until_interrupted(self.run_on_cluster(cluster.clone(), undo_log));
        if let Err(error) = undo::restore_containers() {
            self.print_status(&format!("{error}; run `kv-chaos heal` to retry"));
        }
        result
    }

    async fn run_on_cluster(
        &self,
        cluster: ContainerCluster,
        undo_log: UndoLog,
    ) -> Result<KeyspaceRun, String> {
        self.print_status("running on the container cluster");
        if undo_log.faults.is_none() {
            self.print_status("delays between zones are not applied, because the nodes run without --allow-fault-injection");
        }
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_err(error_text)?;
        let dir = cluster.dir.clone();
        let backend = ContainerBackend {
            zone_count: self.experiment.topology.zones.len(),
            since_s: since.as_secs(),
            isolations: BTreeMap::new(),
            down: BTreeSet::new(),
            cluster,
            undo_log,
        };
        let cluster = LiveCluster::new(self.experiment, backend, self.seed).await?;
        self.run_on(cluster, &dir).await
    }
}

/// Retries `attempt` until it succeeds or `READY_TIMEOUT` elapses. After a partition, it takes time
/// to elect leaders and for all nodes to agree.
async fn retry<T, F>(attempt: impl Fn() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let deadline = tokio::time::Instant::now() + READY_TIMEOUT;
    loop {
        let result = attempt().await;
        if result.is_ok() || tokio::time::Instant::now() >= deadline {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates the undo log, which records the state needed to restore the cluster. Fails if the
/// experiment cannot run on this cluster.
async fn prepare_undo_log(
    cluster: &ContainerCluster,
    needs_faults: bool,
) -> Result<UndoLog, String> {
    let admin = cluster.client(0, ADMIN_TIMEOUT).await?.admin();
    if retry(|| undo::has_keyspace(&admin)).await? {
        return Err(format!(
            "cannot create keyspace {KEYSPACE:?} for the experiment: the name is taken by a keyspace that kv-chaos did not \
             create; if you do not need its data, run `kv keyspace delete {KEYSPACE}`"
        ));
    }
    let listed =
        admin.any_node(|node| async move { node.fault_list(admin::FaultListRequest {}).await });
    let faults = match listed.await {
        Ok(listed) => Some(listed.faults),
        Err(error) if error.reason() == meridian_client::reason::FAULTS_DISABLED => None,
        Err(error) => return Err(error_text(error)),
    };
    if needs_faults && faults.is_none() {
        return Err(
            "this experiment injects faults into individual links between zones, which requires nodes that run with \
             --allow-fault-injection; start the cluster with `make up WAN=1`"
                .to_owned(),
        );
    }
    Ok(UndoLog::new(faults.as_deref()))
}

/// The container cluster on which an experiment is running.
struct ContainerBackend {
    cluster: ContainerCluster,
    undo_log: UndoLog,
    /// The number of the cluster's zones that take part in the experiment.
    zone_count: usize,
    since_s: u64,
    /// The number of active faults that isolate each zone.
    isolations: BTreeMap<usize, u32>,
    down: BTreeSet<String>,
}

impl ContainerBackend {
    /// Runs a Docker command on the containers of `nodes`, after recording these nodes in the undo
    /// log.
    fn run_logged(&mut self, nodes: &[String], command: &str) -> Result<(), String> {
        self.undo_log.record_nodes(nodes, &self.cluster.dir)?;
        docker_cli::run_on_nodes(&self.cluster.containers, nodes, command)
    }

    fn set_isolated(&mut self, zone: usize, is_start: bool) -> Result<(), String> {
        let cuts = self.isolations.entry(zone).or_default();
        let before = *cuts;
        *cuts = if is_start {
            before + 1
        } else {
            before.saturating_sub(1)
        };
        if (before == 0) == (*cuts == 0) {
            return Ok(());
        }
        let nodes = self.cluster.zone_nodes(zone);
        self.undo_log.record_nodes(&nodes, &self.cluster.dir)?;
        let mut containers = self.cluster.containers.iter();
        containers.try_for_each(|container| match nodes.contains(&container.node) {
            true if is_start => docker_cli::docker(&container.disconnect_args()).map(drop),
            true => docker_cli::docker(&container.connect_args()).map(drop),
            false => Ok(()),
        })
    }
}

impl ClusterBackend for ContainerBackend {
    fn zones(&self) -> Vec<String> {
        let zones = self.cluster.zones.iter().take(self.zone_count);
        zones.map(|zone| zone.name.clone()).collect()
    }

    fn nodes(&self) -> Vec<String> {
        let zones = 0..self.zone_count;
        zones
            .flat_map(|zone| self.cluster.zone_nodes(zone))
            .collect()
    }

    fn processes_in(&self, _zone: &str) -> Vec<TopologyNode> {
        Vec::new()
    }

    async fn client(&self, zone: &str, timeout: Duration) -> Result<Client, String> {
        let index = self
            .cluster
            .zones
            .iter()
            .position(|candidate| candidate.name == zone);
        self.cluster.client(index.unwrap_or(0), timeout).await
    }

    fn cut(
        &mut self,
        links: &[(usize, usize)],
        is_start: bool,
    ) -> Result<Vec<(usize, usize)>, String> {
        let (isolated, remaining) = compatibility::split_isolated_zones(links, self.zone_count);
        let mut isolated = isolated.into_iter();
        isolated.try_for_each(|zone| self.set_isolated(zone, is_start))?;
        Ok(remaining)
    }

    fn kill(&mut self, nodes: &[String]) -> Result<(), String> {
        self.down.extend(nodes.iter().cloned());
        self.run_logged(nodes, "kill")
    }

    async fn start(&mut self, nodes: &[String], _wipe_disks: bool) -> Result<(), String> {
        self.run_logged(nodes, "start")?;
        self.down.retain(|node| !nodes.contains(node));
        self.cluster.wait_alive(nodes).await
    }

    fn pause(&mut self, nodes: &[String], paused: bool) -> Result<(), String> {
        self.run_logged(nodes, if paused { "pause" } else { "unpause" })
    }

    fn exited_nodes(&mut self) -> Result<Vec<String>, String> {
        let current = docker_cli::list_containers(&self.cluster.compose_file())?;
        let restarts_before = |node: &str| {
            let mut containers = self.cluster.containers.iter();
            containers
                .find(|container| container.node == node)
                .map_or(0, |container| container.restarts)
        };
        let exited = current.iter().filter(|container| {
            let is_down = !container.running && !self.down.contains(&container.node);
            is_down || container.restarts > restarts_before(&container.node)
        });
        Ok(exited.map(|container| container.node.clone()).collect())
    }

    fn log(&self, node: &str) -> String {
        let mut containers = self.cluster.containers.iter();
        let container = containers.find(|candidate| candidate.node == node);
        container.map_or_else(String::new, |candidate| {
            docker_cli::read_log(&candidate.name, self.since_s)
        })
    }
}
