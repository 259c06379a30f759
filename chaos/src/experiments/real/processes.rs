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
use crate::experiments::topology::ClusterTopology;

impl RealTrial<'_> {
    /// Runs the experiment for this keyspace on local node processes, which stop when the run ends.
    /// `program` is the path of `kv-node`.
    pub(in crate::experiments) fn run_on_processes(
        &self,
        program: Option<PathBuf>,
    ) -> Result<KeyspaceRun, String> {
        orphaned_nodes::kill_all()?;
        // Rejects the faults of the simulator before any node starts.
        schedule_steps(&self.experiment.faults)?;
        let dir = orphaned_nodes::create_owned_dir()?;
        until_interrupted(async {
            self.print_status("starting the nodes");
            let cluster = create_cluster(&self.experiment.topology, dir.path(), program)?;
            let disks = self
                .experiment
                .has_power_loss
                .then(|| PowerLossDisks::mount(&cluster, self.seed))
                .transpose()?;

            // After an error, the nodes are dropped before the disks.
            let mut nodes = cluster;
            nodes.start_all().await?;
            let mut cluster = LiveCluster::new(self.experiment, nodes, self.seed).await?;
            cluster.disks = disks;
            self.run_on(cluster).await
        })
    }
}

fn create_cluster(
    topology: &ClusterTopology,
    dir: &Path,
    program: Option<PathBuf>,
) -> Result<Cluster, String> {
    let shape = ClusterShape {
        zones: u8::try_from(topology.zones.len()).map_err(error_text)?,
        nodes_per_zone: u8::try_from(topology.nodes_per_zone).map_err(error_text)?,
    };
    let cluster = Cluster::create(&ClusterConfig {
        shape,
        program,
        dir: dir.to_owned(),
        core_threads: 1,
        first_subnet: std::process::id().to_le_bytes()[0],
    })?;
    Ok(cluster.allow_faults())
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
