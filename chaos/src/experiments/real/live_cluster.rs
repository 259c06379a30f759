//! Injects an experiment's faults into its running nodes, and ends them, one scheduled step at a
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Admin, Client};

use super::backend::ClusterBackend;
use super::error_text;
use super::fault_timeline::TimelineStep;
use super::keyspace_setup::KEYSPACE;
use super::power_loss::PowerLossDisks;
use super::zone_links::ZoneLinks;
use crate::experiments::experiment::{Experiment, FaultTarget};

/// Timeout of an admin call, so that a paused node cannot block the experiment for longer.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The running nodes of an experiment, and the faults that currently affect them.
pub(super) struct LiveCluster<S> {
    pub(super) backend: S,
    /// Follows `backend`, so that the nodes stop before their disks are unmounted.
    pub(super) disks: Option<PowerLossDisks>,
    nodes: Vec<String>,
    links: ZoneLinks,
    admin: Admin,
    /// The nodes that each fault affected, by fault index.
    affected: BTreeMap<usize, Vec<usize>>,
    down: BTreeSet<usize>,
    paused: BTreeSet<usize>,
}

impl<S: ClusterBackend> LiveCluster<S> {
    /// Connects to the cluster and applies the experiment's network delays between the zones.
    pub(super) async fn new(experiment: &Experiment, backend: S) -> Result<Self, String> {
        let zones = backend.zones();
        let first = zones.first().ok_or("the cluster has no zones")?;
        let admin = backend.client(first, ADMIN_TIMEOUT).await?.admin();
        let cluster = Self {
            nodes: backend.nodes(),
            links: ZoneLinks::new(zones, experiment),
            admin,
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
            TimelineStep::Partition(links, is_start) => {
                let remaining = self.backend.cut(&links, is_start)?;
                self.links.set_cut(&remaining, is_start);
            }
            TimelineStep::MessageLoss(links, is_start) => self.links.set_lossy(&links, is_start),
            TimelineStep::Delay(links, by_ms) => self.links.set_extra_delay(&links, by_ms),
            TimelineStep::Kill(fault, target) => return self.kill(fault, &target).await,
            TimelineStep::Start(fault) => return self.restart(fault, false).await,
            TimelineStep::StartEmpty(fault) => return self.restart(fault, true).await,
            TimelineStep::Pause(fault, target) => return self.pause(fault, &target).await,
            TimelineStep::Resume(fault) => self.resume(fault)?,
            TimelineStep::ChangeMode(mode) => {
                let policy = admin::Policy {
                    mode: mode.name().to_owned(),
                    ..admin::Policy::default()
                };
                return Box::pin(self.alter(policy)).await;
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

    async fn resolve_target(&self, target: &FaultTarget) -> Vec<usize> {
        match target {
            FaultTarget::Nodes(nodes) => nodes.clone(),
            FaultTarget::Leader => vec![self.find_leader().await.unwrap_or(0)],
        }
    }

    /// Returns the node that leads the first shard, according to the first node that responds.
    async fn find_leader(&self) -> Option<usize> {
        let response = self
            .admin
            .any_node(|node| async move { node.topology(admin::TopologyRequest {}).await });
        let leaders = response.await.ok()?.leaders;
        let is_first_shard =
            |leader: &&admin::LeaderHint| leader.keyspace == KEYSPACE && leader.shard == 0;
        let name = &leaders.iter().find(is_first_shard)?.node;
        self.nodes.iter().position(|node| node == name)
    }

    async fn kill(&mut self, fault: usize, target: &FaultTarget) -> Result<(), String> {
        let nodes = self.resolve_target(target).await;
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
        self.backend
            .start(&self.node_names(&nodes), wipe_disks)
            .await?;
        self.links.send_to_nodes(&self.admin).await;
        Ok(())
    }

    async fn pause(&mut self, fault: usize, target: &FaultTarget) -> Result<(), String> {
        let nodes = self.resolve_target(target).await;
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

    /// Requests a change of the keyspace's replication policy. During a partition the change may
    /// have to wait, and the fault schedule continues in the meantime.
    async fn alter(&self, policy: admin::Policy) -> Result<(), String> {
        let request = admin::KeyspaceAlterRequest {
            name: KEYSPACE.to_owned(),
            policy: Some(policy),
            ..admin::KeyspaceAlterRequest::default()
        };
        let response = self.admin.any_node(|node| {
            let request = request.clone();
            async move { node.keyspace_alter(request).await }
        });
        Box::pin(response).await.map(drop).map_err(error_text)
    }
}
