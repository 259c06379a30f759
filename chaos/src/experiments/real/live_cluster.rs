//! Injects an experiment's faults into its running nodes, and ends them, one scheduled step at a
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::{Admin, Client};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use super::backend::ClusterBackend;
use super::fault_timeline::TimelineStep;
use super::keyspace_setup::SHARDS;
use super::power_loss::PowerLossDisks;
use super::zone_links::ZoneLinks;
use super::{POLL_INTERVAL, READY_TIMEOUT, keyspace_changes};
use crate::experiments::experiment::Experiment;
use crate::experiments::fault::FaultTarget;
use crate::experiments::workloads::stage::KEYSPACE;
use crate::processes::shard_leaders::newest_leader;

/// Timeout of an admin call, so that a paused node cannot block the experiment for longer.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The running nodes of an experiment, and the faults that currently affect them.
pub(super) struct LiveCluster<S> {
    pub(super) backend: S,
    /// Follows `backend`, so that the nodes stop before their disks are unmounted.
    pub(super) disks: Option<PowerLossDisks>,
    nodes: Vec<String>,
    links: ZoneLinks,
    pub(super) admin: Admin,
    /// The number of shards that the keyspace was created with.
    pub(super) shards: u32,
    /// Chooses the random targets.
    rng: SmallRng,
    /// The links that each `Isolate` step has cut, by fault index.
    isolated: BTreeMap<usize, Vec<(usize, usize)>>,
    /// The nodes that each fault affected, by fault index.
    affected: BTreeMap<usize, Vec<usize>>,
    down: BTreeSet<usize>,
    paused: BTreeSet<usize>,
}

impl<S: ClusterBackend> LiveCluster<S> {
    /// Connects to the cluster and applies the experiment's network delays between the zones.
    pub(super) async fn new(
        experiment: &Experiment,
        backend: S,
        seed: u64,
    ) -> Result<Self, String> {
        let zones = backend.zones();
        let first = zones.first().ok_or("the cluster has no zones")?;
        let admin = backend.client(first, ADMIN_TIMEOUT).await?.admin();
        let cluster = Self {
            nodes: backend.nodes(),
            links: ZoneLinks::new(zones, experiment),
            admin,
            shards: SHARDS,
            rng: SmallRng::seed_from_u64(seed),
            isolated: BTreeMap::new(),
            backend,
            disks: None,
            affected: BTreeMap::new(),
            down: BTreeSet::new(),
            paused: BTreeSet::new(),
        };
        cluster.links.send_to_nodes(&cluster.admin).await;
        Ok(cluster)
    }

    /// Returns one client per zone, each bound to the experiment's keyspace.
    pub(super) async fn clients(&self, timeout: Duration) -> Result<Vec<Client>, String> {
        let mut clients = Vec::new();
        for zone in self.backend.zones() {
            let client = self.backend.client(&zone, timeout).await?;
            clients.push(client.keyspace(KEYSPACE));
        }
        Ok(clients)
    }

    /// Applies one step of the fault schedule to the cluster, such as killing a node or ending a
    /// partition.
    pub(super) async fn apply_step(&mut self, step: TimelineStep) -> Result<(), String> {
        match step {
            TimelineStep::Partition(links, is_start) => self.cut(&links, is_start)?,
            TimelineStep::Isolate(fault, target) => self.isolate(fault, &target).await?,
            TimelineStep::Reconnect(fault) => {
                let links = self.isolated.remove(&fault).unwrap_or_default();
                self.cut(&links, false)?;
            }
            TimelineStep::MessageLoss(links, is_start) => self.links.set_lossy(&links, is_start),
            TimelineStep::Delay(links, by_ms) => self.links.set_extra_delay(&links, by_ms),
            TimelineStep::Kill(fault, target) => return self.kill(fault, &target).await,
            TimelineStep::Start(fault) => return self.restart(fault, false).await,
            TimelineStep::StartEmpty(fault) => return self.restart(fault, true).await,
            TimelineStep::Pause(fault, target) => return self.pause(fault, &target).await,
            TimelineStep::Resume(fault) => self.resume(fault)?,
            TimelineStep::ChangeMode(mode) => {
                let home = self.backend.zones().into_iter().next().unwrap_or_default();
                return keyspace_changes::change_mode(&self.admin, mode, home).await;
            }
            TimelineStep::Split(shards) => {
                return keyspace_changes::split(&self.admin, shards).await;
            }
        }
        self.links.send_to_nodes(&self.admin).await;
        Ok(())
    }

    /// Ends all faults: resumes or restarts every node and restores the links.
    pub(super) async fn heal(&mut self) -> Result<(), String> {
        for fault in self.affected.keys().copied().collect::<Vec<_>>() {
            self.resume(fault)?;
            self.restart(fault, false).await?;
        }
        self.links.heal();
        self.links.send_to_nodes(&self.admin).await;
        Ok(())
    }

    fn cut(&mut self, links: &[(usize, usize)], is_start: bool) -> Result<(), String> {
        let remaining = self.backend.cut(links, is_start)?;
        self.links.set_cut(&remaining, is_start);
        Ok(())
    }

    async fn isolate(&mut self, fault: usize, target: &FaultTarget) -> Result<(), String> {
        let node = self.resolve_target(target).await?.pop().unwrap_or(0);
        let zone = node * self.backend.zones().len() / self.nodes.len();

        let links = self.links.of_zone(zone);
        self.cut(&links, true)?;
        self.isolated.insert(fault, links);
        Ok(())
    }

    async fn resolve_target(&mut self, target: &FaultTarget) -> Result<Vec<usize>, String> {
        let shard = match target {
            FaultTarget::Nodes(nodes) => return Ok(nodes.clone()),
            FaultTarget::AnyNode => return Ok(vec![self.rng.random_range(0..self.nodes.len())]),
            FaultTarget::Leader => 0,
            FaultTarget::AnyLeader => self.rng.random_range(0..self.shards),
        };

        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            let leader = newest_leader(&self.admin, KEYSPACE, shard).await;
            if let Some(node) = self
                .nodes
                .iter()
                .position(|node| Some(node) == leader.as_ref())
            {
                return Ok(vec![node]);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!(
            "timed out waiting for shard {shard} to elect a leader"
        ))
    }

    async fn kill(&mut self, fault: usize, target: &FaultTarget) -> Result<(), String> {
        let nodes = self.resolve_target(target).await?;
        let mut alive = nodes.clone();
        alive.retain(|node| self.down.insert(*node));
        // A killed node is no longer paused, and must not be resumed later.
        self.paused.retain(|node| !alive.contains(node));
        self.affected.insert(fault, nodes);

        let names = self.node_names(&alive);
        self.backend.kill(&names)?;
        self.disks
            .as_mut()
            .map_or(Ok(()), |disks| disks.lose_power(&names))
    }

    fn node_names(&self, nodes: &[usize]) -> Vec<String> {
        let names = nodes.iter().filter_map(|node| self.nodes.get(*node));
        names.cloned().collect()
    }

    async fn restart(&mut self, fault: usize, wipe_disks: bool) -> Result<(), String> {
        let mut nodes = self.affected.remove(&fault).unwrap_or_default();
        nodes.retain(|node| self.down.remove(node));
        if nodes.is_empty() {
            return Ok(());
        }
        let names = self.node_names(&nodes);
        self.backend.start(&names, wipe_disks).await?;
        self.disks.iter().for_each(PowerLossDisks::on_nodes_ready);

        // The first calls may still use a connection to the killed process. A container in an isolated zone never responds.
        let deadline = Instant::now() + ADMIN_TIMEOUT;
        loop {
            let applied = self.links.send_to_nodes(&self.admin).await;
            if names.iter().all(|name| applied.contains(name)) || Instant::now() >= deadline {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn pause(&mut self, fault: usize, target: &FaultTarget) -> Result<(), String> {
        let nodes = self.resolve_target(target).await?;
        let mut alive = nodes.clone();
        alive.retain(|node| !self.down.contains(node) && self.paused.insert(*node));
        self.affected.insert(fault, nodes);
        self.backend.pause(&self.node_names(&alive), true)
    }

    fn resume(&mut self, fault: usize) -> Result<(), String> {
        let mut nodes = self.affected.get(&fault).cloned().unwrap_or_default();
        nodes.retain(|node| self.paused.remove(node));
        self.backend.pause(&self.node_names(&nodes), false)
    }
}
