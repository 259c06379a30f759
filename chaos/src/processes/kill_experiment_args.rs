//! The command-line arguments of `kv-chaos local`, the experiment that kills nodes under load.

use std::path::PathBuf;

use clap::Args;
use meridian_cluster::topology::ClusterShape;

/// Kills real processes under load, and checks that no acknowledged write is lost.
#[derive(Clone, Debug, Args)]
pub struct KillExperimentArgs {
    /// Random seed for the targets and timing of the kills. Runs on real processes are not otherwise reproducible.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Cluster size as ZONESxNODES, for example 3x1, 3x3 or 1x3.
    #[arg(long, default_value = "3x1")]
    pub cluster: ClusterShape,
    /// Number of times to kill a node.
    #[arg(long, default_value_t = 20)]
    pub kills: u32,
    /// Maximum time from a restart to the next kill, in milliseconds. The minimum is half of this value.
    #[arg(long, default_value_t = 4000)]
    pub every_ms: u64,
    /// Number of writers per zone.
    #[arg(long, default_value_t = 16)]
    pub writers: u32,
    /// Simulate power loss: store the data on a FUSE file system that discards writes that were not fsynced when a node is killed.
    #[arg(long)]
    pub lossy: bool,
    /// Make the --lossy file system ignore fsync. The run must then report lost writes, which verifies that the test can
    /// detect them.
    #[arg(long, requires = "lossy")]
    pub deaf: bool,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 1)]
    pub core_threads: u32,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
    /// Save the node logs in this directory.
    #[arg(long)]
    pub keep: Option<PathBuf>,
}

impl KillExperimentArgs {
    /// Returns the command line that repeats this run.
    pub fn command_line(&self) -> String {
        let Self {
            seed,
            cluster,
            kills,
            every_ms,
            writers,
            lossy,
            deaf,
            core_threads,
            node_bin: _,
            keep: _,
        } = self;
        let lossy = if *lossy { " --lossy" } else { "" };
        let deaf = if *deaf { " --deaf" } else { "" };
        format!(
            "kv-chaos local --seed {seed} --cluster {cluster} --kills {kills} --every-ms {every_ms} --writers {writers} \
             --core-threads {core_threads}{lossy}{deaf}"
        )
    }
}
