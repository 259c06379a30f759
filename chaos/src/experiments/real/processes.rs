//! The backend that starts the experiment's nodes as processes on this machine, with fault
//! injection enabled on their links.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_client::Client;
use meridian_cluster::topology::{ClusterShape, TopologyNode};
use meridian_cluster::{Cluster, ClusterConfig};

use super::backend::ClusterBackend;
use super::fault_timeline::schedule_steps;
use super::live_cluster::LiveCluster;
use super::power_loss::PowerLossDisks;
use super::{RealTrial, error_text, orphaned_nodes, until_interrupted};
use crate::experiments::outcome::KeyspaceRun;
use crate::experiments::workloads::stage::KEYSPACE;

/// The settings of local nodes that come from the command line.
#[derive(Clone, Debug, Default)]
pub(in crate::experiments) struct NodeOptions {
    /// The path of `kv-node`.
    pub(in crate::experiments) program: Option<PathBuf>,
    /// The number of core threads per node, 1 by default.
    pub(in crate::experiments) core_threads: Option<u32>,
    /// A bug to turn on in the Redis front end.
    pub(in crate::experiments) bug: Option<String>,
    /// Whether the disks of `power-loss` ignore fsync.
    pub(in crate::experiments) ignores_fsync: bool,
    /// A directory that receives the nodes' logs.
    pub(in crate::experiments) log_dir: Option<PathBuf>,
}

impl RealTrial<'_> {
    /// Runs the experiment for this keyspace on local node processes, which stop when the run ends.
    pub(in crate::experiments) fn run_on_processes(
        &self,
        options: &NodeOptions,
    ) -> Result<KeyspaceRun, String> {
        orphaned_nodes::kill_all()?;
        // Rejects the faults of the simulator before any node starts.
        schedule_steps(&self.experiment.faults)?;
        let dir = orphaned_nodes::create_owned_dir()?;
        let run = until_interrupted(async {
            self.print_status("starting the nodes");
            let cluster = self.create_cluster(dir.path(), options)?;
            let mount = || PowerLossDisks::mount(&cluster, self.seed, options.ignores_fsync);
            let disks = self.experiment.has_power_loss.then(mount).transpose()?;

            // After an error, the nodes are dropped before the disks.
            let mut nodes = cluster;
            nodes.start_all().await?;
            let mut cluster = LiveCluster::new(self.experiment, nodes, self.seed).await?;
            cluster.disks = disks;
            Box::pin(self.run_on(cluster, dir.path())).await
        });

        if let Some(log_dir) = &options.log_dir {
            copy_logs(dir.path(), log_dir).map_err(|error| {
                format!(
                    "cannot copy the node logs to {}: {error}",
                    log_dir.display()
                )
            })?;
        }
        run
    }

    fn create_cluster(&self, dir: &Path, options: &NodeOptions) -> Result<Cluster, String> {
        let topology = &self.experiment.topology;
        let shape = ClusterShape {
            zones: u8::try_from(topology.zones.len()).map_err(error_text)?,
            nodes_per_zone: u8::try_from(topology.nodes_per_zone).map_err(error_text)?,
        };
        let config = ClusterConfig::new(
            shape,
            options.program.clone(),
            dir,
            options.core_threads.unwrap_or(1),
        );

        let cluster = Cluster::create(&config)?
            .allow_faults()
            .with_injected_bug(options.bug.clone());
        match &self.experiment.workload {
            Some((_, profile)) if profile.uses_redis => cluster.with_redis(KEYSPACE),
            Some(_) | None => Ok(cluster),
        }
    }
}

fn copy_logs(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        if entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "log")
        {
            std::fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Removes the contents of `dir`, which may be a mount point.
fn empty_directory(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            std::fs::remove_dir_all(path)?;
        } else {
            std::fs::remove_file(path)?;
        }
    }
    std::fs::File::open(dir)?.sync_all()
}

impl ClusterBackend for Cluster {
    fn zones(&self) -> Vec<String> {
        self.topology.zones()
    }

    fn nodes(&self) -> Vec<String> {
        let nodes = self.topology.nodes().into_iter();
        nodes.map(|node| node.name).collect()
    }

    fn processes_in(&self, zone: &str) -> Vec<TopologyNode> {
        let nodes = self.topology.nodes().into_iter();
        nodes.filter(|node| node.zone == zone).collect()
    }

    async fn client(&self, zone: &str, timeout: Duration) -> Result<Client, String> {
        Self::client(self, zone, timeout).await.map_err(error_text)
    }

    fn cut(
        &mut self,
        links: &[(usize, usize)],
        _is_start: bool,
    ) -> Result<Vec<(usize, usize)>, String> {
        Ok(links.to_vec())
    }

    fn kill(&mut self, nodes: &[String]) -> Result<(), String> {
        nodes.iter().try_for_each(|node| Self::kill(self, node))
    }

    async fn start(&mut self, nodes: &[String], wipe_disks: bool) -> Result<(), String> {
        let mut restarted: Vec<TopologyNode> = self.topology.nodes();
        restarted.retain(|node| nodes.contains(&node.name));
        for node in restarted.iter().filter(|_| wipe_disks) {
            empty_directory(&self.data_dir(&node.name)).map_err(error_text)?;
        }
        self.start_several(&restarted).await
    }

    fn pause(&mut self, nodes: &[String], paused: bool) -> Result<(), String> {
        let mut nodes = nodes.iter();
        nodes.try_for_each(|node| Self::pause(self, node, paused))
    }

    fn exited_nodes(&mut self) -> Result<Vec<String>, String> {
        Ok(Self::exited_nodes(self))
    }

    fn log(&self, node: &str) -> String {
        std::fs::read_to_string(Self::log_path(self, node)).unwrap_or_default()
    }
}
