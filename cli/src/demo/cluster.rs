//! Manages a demo cluster: its directory, its node processes, and the state file through which
//! another `kv` process can attach to it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Client, NodeAdmin};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::node_process::{DemoNodeProcess, NodePaths};
use super::readiness;
use super::topology::{DELAYS_MS, DemoNode, DemoTopology, ZONES};
use crate::exit::Failure;

pub(super) const READY_TIMEOUT: Duration = Duration::from_mins(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The contents of the state file, which another `kv` process needs to attach to the cluster.
#[derive(Debug, Serialize, Deserialize)]
struct DemoStateFile {
    plan: DemoTopology,
    program: PathBuf,
    pids: BTreeMap<String, i32>,
}

/// A demo cluster. Dropping it kills its nodes and deletes its files, unless it has been detached
/// to keep running in the background.
pub(crate) struct DemoCluster {
    pub(crate) topology: DemoTopology,
    dir: PathBuf,
    program: PathBuf,
    processes: BTreeMap<String, DemoNodeProcess>,
    is_detached: bool,
}

impl DemoCluster {
    /// Creates `dir` and writes `cluster.toml`, which lists the zones and nodes, to it. Does not
    /// start any node.
    pub(super) fn create(dir: PathBuf, topology: DemoTopology) -> Result<Self, Failure> {
        let cluster = Self {
            topology,
            program: node_program()?,
            processes: BTreeMap::new(),
            is_detached: false,
            dir,
        };
        std::fs::create_dir_all(&cluster.dir)?;
        std::fs::write(cluster.cluster_file(), topology.cluster_file())?;
        Ok(cluster)
    }

    /// Attaches to the cluster that `state_file` describes. The cluster keeps running when this
    /// process exits.
    pub(crate) fn attach(state_file: &Path) -> Option<Self> {
        let text = std::fs::read(state_file).ok()?;
        let state: DemoStateFile = serde_json::from_slice(&text).ok()?;
        let mut cluster = Self {
            topology: state.plan,
            dir: state_file.parent()?.to_owned(),
            program: state.program,
            processes: BTreeMap::new(),
            is_detached: true,
        };
        for (name, pid) in state.pids {
            if let Some(process) = DemoNodeProcess::find(pid, &cluster.node_paths(&name).data) {
                cluster.processes.insert(name, process);
            }
        }
        Some(cluster)
    }

    pub(super) fn any_running(&mut self) -> bool {
        self.processes.values_mut().any(DemoNodeProcess::is_running)
    }

    fn cluster_file(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// Returns the path of the file in `dir` that describes a running demo cluster, which
    /// [`DemoCluster::attach`] reads.
    pub(super) fn state_file(dir: &Path) -> PathBuf {
        dir.join("demo.json")
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    fn node_paths(&self, name: &str) -> NodePaths {
        NodePaths {
            program: self.program.clone(),
            cluster_file: self.cluster_file(),
            data: self.dir.join(name),
            output: self.dir.join(format!("{name}.out")),
            log: self.dir.join(format!("{name}.log")),
        }
    }

    fn save_state(&self) -> Result<(), Failure> {
        let pids = self.processes.iter();
        let state = DemoStateFile {
            plan: self.topology,
            program: self.program.clone(),
            pids: pids
                .map(|(name, process)| (name.clone(), process.pid))
                .collect(),
        };
        let text = serde_json::to_vec(&state).map_err(std::io::Error::other)?;
        Ok(std::fs::write(Self::state_file(&self.dir), text)?)
    }

    /// Starts every node, waits until every zone serves reads, and sets the simulated latency
    /// between zones.
    pub(super) async fn start_all(&mut self) -> Result<(), Failure> {
        let nodes = self.topology.nodes();
        for node in &nodes {
            let process = DemoNodeProcess::start(node, &self.node_paths(&node.name))?;
            self.processes.insert(node.name.clone(), process);
        }
        self.save_state()?;
        for node in &nodes {
            self.wait_ready(node).await?;
        }
        let endpoints = |zone| {
            let zone_nodes = nodes.iter().filter(move |node| node.zone == zone);
            zone_nodes.map(DemoNode::addr).collect()
        };
        for zone in ZONES {
            readiness::wait_for_zone(zone, endpoints(zone)).await?;
        }
        self.set_delays().await
    }

    async fn wait_ready(&mut self, node: &DemoNode) -> Result<(), Failure> {
        let paths = self.node_paths(&node.name);
        match self.processes.get_mut(&node.name) {
            Some(process) => process.wait_until_ready(node, &paths, READY_TIMEOUT).await,
            None => Err(Failure::other(format!("node {} is not running", node.name))),
        }
    }

    /// Returns a link to the web console of any node, or `None` if no node provides one. The demo
    /// works without it.
    pub(super) async fn console_link(&self) -> Option<String> {
        let admin = self.admin().await.ok()?;
        let opened = admin
            .any_node(|node| async move { node.console_open(wire::ConsoleOpenRequest {}).await });
        let link = opened.await.ok()?.link;
        (!link.is_empty()).then_some(link)
    }

    async fn admin(&self) -> Result<Admin, Failure> {
        let client = Client::builder()
            .endpoints(self.topology.endpoints())
            .timeout(CALL_TIMEOUT)
            .connect()
            .await?;
        Ok(client.admin())
    }

    async fn set_delays(&self) -> Result<(), Failure> {
        let admin = self.admin().await?;
        for (from, to, delay_ms) in DELAYS_MS {
            let request = wire::FaultDelayRequest {
                from: from.to_owned(),
                to: to.to_owned(),
                delay_ms,
                one_way: false,
            };
            let responses = admin
                .each_node(|node| {
                    let request = request.clone();
                    async move { node.fault_delay(request).await }
                })
                .await;
            for (_, response) in responses {
                response?;
            }
        }
        Ok(())
    }

    /// Returns the node called `name`, or all nodes of the zone called `name`.
    fn nodes_named(&self, name: &str) -> Result<Vec<DemoNode>, Failure> {
        let mut nodes = self.topology.nodes();
        nodes.retain(|node| node.name == name || node.zone == name);
        if nodes.is_empty() {
            return Err(Failure::usage(format!(
                "the demo cluster has no node or zone named {name:?}"
            )));
        }
        Ok(nodes)
    }

    /// Kills a node, or all nodes of a zone, to simulate a crash. Returns the names of the nodes
    /// that were running.
    pub(crate) async fn kill(&mut self, name: &str) -> Result<Vec<String>, Failure> {
        let mut killed = Vec::new();
        for node in self.nodes_named(name)? {
            if let Some(mut process) = self.processes.remove(&node.name)
                && process.is_running()
            {
                process.kill().await;
                killed.push(node.name);
            }
        }
        self.save_state()?;
        Ok(killed)
    }

    /// Starts a stopped node, or the stopped nodes of a zone, and copies the active link faults to
    /// them from the other nodes. Returns the names of the started nodes.
    pub(crate) async fn start(&mut self, name: &str) -> Result<Vec<String>, Failure> {
        let mut started = Vec::new();
        for node in self.nodes_named(name)? {
            let running = self
                .processes
                .get_mut(&node.name)
                .is_some_and(DemoNodeProcess::is_running);
            if running {
                continue;
            }
            let process = DemoNodeProcess::start(&node, &self.node_paths(&node.name))?;
            self.processes.insert(node.name.clone(), process);
            self.save_state()?;
            self.wait_ready(&node).await?;
            self.copy_faults_to(&node).await?;
            started.push(node.name);
        }
        Ok(started)
    }

    async fn copy_faults_to(&self, target: &DemoNode) -> Result<(), Failure> {
        let node = NodeAdmin::at(&target.addr(), CALL_TIMEOUT)?;
        for other in self
            .topology
            .nodes()
            .into_iter()
            .filter(|other| other.name != target.name)
        {
            let other = NodeAdmin::at(&other.addr(), CALL_TIMEOUT)?;
            let Ok(active) = other.fault_list(wire::FaultListRequest {}).await else {
                continue;
            };
            for fault in active.faults {
                apply_fault(&node, fault).await?;
            }
        }
        Ok(())
    }

    /// Detaches the cluster, so that it keeps running when this process exits.
    pub(super) fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Stops all nodes and deletes their files.
    pub(super) async fn stop(mut self) {
        for process in self.processes.values() {
            process.signal(Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for process in self.processes.values_mut() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if !process.wait_for_exit(remaining).await {
                process.kill().await;
            }
        }
        self.is_detached = false;
    }
}

/// Applies `fault` on one node: the simulated delay, message loss and blocking for traffic from one
/// zone to another.
async fn apply_fault(node: &NodeAdmin, fault: wire::Fault) -> Result<(), Failure> {
    let wire::Fault {
        from,
        to,
        blocked,
        delay_ms,
        loss,
        block_for_ms,
        delay_for_ms,
        loss_for_ms,
        bits_per_s,
        bandwidth_for_ms,
    } = fault;
    let one_way = true;
    if delay_ms > 0 {
        let (from, to) = (from.clone(), to.clone());
        let request = wire::FaultDelayRequest {
            from,
            to,
            delay_ms,
            one_way,
        };
        let node = node.clone().with_faults_for(delay_for_ms);
        node.fault_delay(request).await?;
    }
    if bits_per_s > 0 {
        let (from, to) = (from.clone(), to.clone());
        let request = wire::FaultBandwidthRequest {
            from,
            to,
            bits_per_s,
            one_way,
        };
        let node = node.clone().with_faults_for(bandwidth_for_ms);
        node.fault_bandwidth(request).await?;
    }
    if loss > 0.0 {
        let (from, to) = (from.clone(), to.clone());
        let request = wire::FaultLossRequest {
            from,
            to,
            probability: loss,
            one_way,
        };
        let node = node.clone().with_faults_for(loss_for_ms);
        node.fault_loss(request).await?;
    }
    if blocked {
        let request = wire::FaultBlockRequest { from, to, one_way };
        let node = node.clone().with_faults_for(block_for_ms);
        node.fault_block(request).await?;
    }
    Ok(())
}

impl Drop for DemoCluster {
    /// Kills any nodes that were not stopped gracefully and deletes the directory, unless the
    /// cluster is detached.
    fn drop(&mut self) {
        if self.is_detached {
            return;
        }
        for process in self.processes.values_mut() {
            if process.is_running() {
                process.signal(Signal::KILL);
            }
        }
        drop(std::fs::remove_dir_all(&self.dir));
    }
}

/// Returns the path of the server binary: `KV_NODE_BIN` if set, or else `kv-node` in the directory
/// of this executable.
fn node_program() -> Result<PathBuf, Failure> {
    if let Some(program) = std::env::var_os("KV_NODE_BIN") {
        return Ok(PathBuf::from(program));
    }
    let current_exe = std::env::current_exe()?;
    let binary = current_exe.with_file_name("kv-node");
    if binary.exists() {
        Ok(binary)
    } else {
        let path = binary.display();
        Err(Failure::other(format!(
            "cannot find the server binary {path}: build kv-node, or set KV_NODE_BIN to its path"
        )))
    }
}
