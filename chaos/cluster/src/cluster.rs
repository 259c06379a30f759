//! A cluster of real `kv-node` processes that keeps its files in its own directory.
//!
//! This module only starts, pauses and kills processes. It knows nothing about the data, and injects no
//! network faults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use meridian_client::{Client, ClientBuilder, ReadOptions};

use crate::node_process::{LaunchConfig, NodeProcess, log_tail};
use crate::tls::TlsSetup;
use crate::topology::{ClusterShape, Topology, TopologyNode};

const READY_TIME_MAX: Duration = Duration::from_mins(1);
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of keys that are read to check that all shards of a zone serve requests. With this
/// many, each of 8 shards has a key except in about one case in 100,000.
const PROBE_KEYS: u32 = 100;

/// The parameters for creating a cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The number of zones, and of nodes per zone.
    pub shape: ClusterShape,
    /// The path of the node binary. `None` selects `KV_NODE_BIN`, or else `kv-node` in the
    /// directory of the running program.
    pub program: Option<PathBuf>,
    /// The directory that contains all files of the cluster.
    pub dir: PathBuf,
    /// The number of core threads per node.
    pub core_threads: u32,
    /// The `N` of the first loopback subnet, 127.78.`N`.0/24, that is tried in the search for free
    /// addresses.
    pub first_subnet: u8,
}

impl ClusterConfig {
    /// Returns a configuration whose first subnet depends on the process id, so that concurrent runs
    /// rarely try the same one.
    pub fn new(
        shape: ClusterShape,
        program: Option<PathBuf>,
        dir: &Path,
        core_threads: u32,
    ) -> Self {
        Self {
            shape,
            program,
            dir: dir.to_owned(),
            core_threads,
            first_subnet: std::process::id().to_le_bytes()[0],
        }
    }
}

/// A cluster of node processes. Dropping it kills the processes.
#[derive(Debug)]
pub struct Cluster {
    /// The zones, nodes and addresses of the cluster.
    pub topology: Topology,
    program: PathBuf,
    dir: PathBuf,
    core_threads: u32,
    allow_faults: bool,
    tls: Option<TlsSetup>,
    /// The node configuration file that selects the keyspace for Redis clients, or `None` if the
    /// nodes do not serve Redis.
    redis_config: Option<PathBuf>,
    injected_bug: Option<String>,
    processes: BTreeMap<String, NodeProcess>,
}

impl Cluster {
    /// Writes the cluster file, which lists the zones and nodes, and creates the nodes' data
    /// directories. No node is started yet.
    pub fn create(config: &ClusterConfig) -> Result<Self, String> {
        let topology = Topology::find_free(config.shape, config.first_subnet)
            .ok_or("cannot start the test cluster: no loopback subnet in 127.78.0.0/16 is free")?;
        let cluster = Self {
            topology,
            program: find_program(config.program.as_deref())?,
            dir: config.dir.clone(),
            core_threads: config.core_threads,
            allow_faults: false,
            tls: None,
            redis_config: None,
            injected_bug: None,
            processes: BTreeMap::new(),
        };
        std::fs::write(cluster.cluster_file(), topology.cluster_file())
            .map_err(|error| error.to_string())?;
        for node in topology.nodes() {
            std::fs::create_dir_all(cluster.data_dir(&node.name))
                .map_err(|error| error.to_string())?;
        }
        Ok(cluster)
    }

    /// Returns the name of the first zone.
    pub fn first_zone(&self) -> String {
        self.topology.zones().into_iter().next().unwrap_or_default()
    }

    /// Makes the nodes start with network fault injection enabled.
    #[must_use]
    pub const fn allow_faults(mut self) -> Self {
        self.allow_faults = true;
        self
    }

    /// Makes the nodes start with TLS required, and creates their certificates.
    pub fn with_tls(self) -> Result<Self, String> {
        let tls = Some(TlsSetup::create(&self.dir, self.topology)?);
        Ok(Self { tls, ..self })
    }

    /// Makes the nodes serve `keyspace` to Redis clients as database 0, without TLS.
    pub fn with_redis(self, keyspace: &str) -> Result<Self, String> {
        let path = self.dir.join("redis.toml");
        let config = format!("redis_databases = [{keyspace:?}]\n");
        std::fs::write(&path, config).map_err(|error| error.to_string())?;
        Ok(Self {
            redis_config: Some(path),
            ..self
        })
    }

    /// Turns on a bug in the nodes' Redis front end.
    #[must_use]
    pub fn with_injected_bug(self, injected_bug: Option<String>) -> Self {
        Self {
            injected_bug,
            ..self
        }
    }

    fn cluster_file(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// Returns the path of the node binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Returns the data directory of a node.
    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn launch_config(&self, name: &str) -> LaunchConfig {
        let tls_config = self.tls.as_ref().map(|tls| tls.config.clone());
        LaunchConfig {
            program: self.program.clone(),
            cluster_file: self.cluster_file(),
            data_dir: self.data_dir(name),
            output: self.dir.join(format!("{name}.out")),
            log: self.log_path(name),
            core_threads: self.core_threads,
            allow_faults: self.allow_faults,
            redis: self.redis_config.is_some(),
            config: tls_config.or_else(|| self.redis_config.clone()),
            injected_bug: self.injected_bug.clone(),
        }
    }

    /// Returns the path of a node's log file.
    pub fn log_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.log"))
    }

    /// Starts all nodes, and waits until every zone serves requests.
    pub async fn start_all(&mut self) -> Result<(), String> {
        for node in self.topology.nodes() {
            self.spawn(&node)?;
        }
        for node in self.topology.nodes() {
            self.wait_ready(&node).await?;
        }
        for zone in self.topology.zones() {
            self.wait_serving(&zone).await?;
        }
        Ok(())
    }

    fn spawn(&mut self, node: &TopologyNode) -> Result<(), String> {
        let launch = self.launch_config(&node.name);
        let process = NodeProcess::start(node, &launch)
            .map_err(|error| format!("cannot start {}: {error}", launch.program.display()))?;
        self.processes.insert(node.name.clone(), process);
        Ok(())
    }

    async fn wait_ready(&mut self, node: &TopologyNode) -> Result<(), String> {
        let launch = self.launch_config(&node.name);
        let process = self
            .processes
            .get_mut(&node.name)
            .ok_or("internal error: waiting for a node that was never started")?;
        let ready = process.wait_ready(&launch, READY_TIME_MAX).await;
        ready.map_err(|error| format!("node {} failed to start: {error}", node.name))
    }

    /// Starts a node, and waits until it is ready.
    pub async fn start(&mut self, node: &TopologyNode) -> Result<(), String> {
        self.spawn(node)?;
        self.wait_ready(node).await
    }

    /// Starts several nodes, and then waits until all are ready. Use this for nodes that may need
    /// each other to become ready.
    pub async fn start_several(&mut self, nodes: &[TopologyNode]) -> Result<(), String> {
        for node in nodes {
            self.spawn(node)?;
        }
        for node in nodes {
            self.wait_ready(node).await?;
        }
        Ok(())
    }

    /// Pauses a node with SIGSTOP (`paused` is `true`), or resumes it with SIGCONT.
    pub fn pause(&self, name: &str, paused: bool) -> Result<(), String> {
        let process = self.processes.get(name);
        let process = process.ok_or_else(|| format!("node {name} is not running"))?;
        process.pause(paused).map_err(|error| error.to_string())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, name: &str) -> Result<(), String> {
        let Some(mut process) = self.processes.remove(name) else {
            return Err(format!("node {name} is not running"));
        };
        if !process.is_running() {
            return Err(format!("node {name} exited unexpectedly"));
        }
        process.kill().map_err(|error| error.to_string())
    }

    /// Returns the names of the nodes that have exited without being killed.
    pub fn exited_nodes(&mut self) -> Vec<String> {
        let exited = self
            .processes
            .iter_mut()
            .filter_map(|(name, process)| (!process.is_running()).then(|| name.clone()));
        exited.collect()
    }

    /// Fails with the end of a node's log if that node has exited without being killed.
    pub fn check_running(&mut self) -> Result<(), String> {
        let Some(name) = self.exited_nodes().into_iter().next() else {
            return Ok(());
        };
        let lines = log_tail(&self.log_path(&name));
        Err(format!("node {name} exited unexpectedly\n{lines}"))
    }

    /// Returns the process ids of the nodes, ordered by node name.
    pub fn pids(&self) -> Vec<u32> {
        self.processes.values().map(NodeProcess::pid).collect()
    }

    /// Connects a client that sends requests only to the nodes of `zone`.
    pub async fn client(
        &self,
        zone: &str,
        timeout: Duration,
    ) -> Result<Client, meridian_client::Error> {
        self.client_builder(zone).timeout(timeout).connect().await
    }

    /// Returns a builder for a client that sends requests only to the nodes of `zone`.
    pub fn client_builder(&self, zone: &str) -> ClientBuilder {
        let nodes = self.topology.nodes().into_iter();
        let zone_nodes = nodes.filter(|node| node.zone == zone);
        let builder = Client::builder()
            .endpoints(zone_nodes.map(|node| node.addr()))
            .zone(zone)
            .stay_in_zone();
        match &self.tls {
            Some(tls) => builder.cert(&tls.operator_cert),
            None => builder,
        }
    }

    async fn wait_serving(&self, zone: &str) -> Result<(), String> {
        let deadline = Instant::now() + READY_TIME_MAX;
        loop {
            let Err(error) = self.probe(zone).await else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(format!(
                    "timed out waiting for {zone} to serve requests: {error}"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn probe(&self, zone: &str) -> Result<(), meridian_client::Error> {
        let client = self.client(zone, CALL_TIME_MAX).await?;
        let keys = (0..PROBE_KEYS)
            .map(|n| format!("probe-{n}").into())
            .collect();
        let results = client.batch_get(keys, &ReadOptions::default()).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    }
}

/// Returns the path of the node binary: `explicit` if given, else `KV_NODE_BIN`, else `kv-node` in
/// this program's directory.
fn find_program(explicit: Option<&Path>) -> Result<PathBuf, String> {
    if let Some(program) = explicit {
        return Ok(program.to_owned());
    }
    if let Some(program) = std::env::var_os("KV_NODE_BIN") {
        return Ok(PathBuf::from(program));
    }
    let current_exe = std::env::current_exe().map_err(|error| error.to_string())?;
    let default_path = current_exe.with_file_name("kv-node");
    if default_path.exists() {
        Ok(default_path)
    } else {
        Err(format!(
            "{} does not exist; build kv-node, or set KV_NODE_BIN to its path",
            default_path.display()
        ))
    }
}
