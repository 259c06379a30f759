//! The disks of local nodes that lose their unsynced data when the node is killed.

use std::collections::BTreeMap;

use meridian_cluster::Cluster;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::processes::lossy_fs::LossyDisk;

/// One mounted disk per node. It must be dropped after the nodes have stopped.
pub(super) struct PowerLossDisks {
    disks: BTreeMap<String, LossyDisk>,
    rng: SmallRng,
    ignores_fsync: bool,
}

impl PowerLossDisks {
    /// Mounts a disk on the data directory of each node, which must not have started yet.
    pub(super) fn mount(cluster: &Cluster, seed: u64, ignores_fsync: bool) -> Result<Self, String> {
        let mut disks = BTreeMap::new();
        for node in cluster.topology.nodes() {
            let disk = LossyDisk::mount(&cluster.data_dir(&node.name));
            let disk = disk.map_err(|error| {
                format!(
                    "power-loss needs a FUSE file system, which cannot be mounted here: {error}"
                )
            })?;
            disks.insert(node.name, disk);
        }
        Ok(Self {
            disks,
            ignores_fsync,
            rng: SmallRng::seed_from_u64(seed),
        })
    }

    /// Starts to ignore fsync, if requested. What a node has written during its start must survive, or it could not start again.
    pub(super) fn on_nodes_ready(&self) {
        if self.ignores_fsync {
            self.disks.values().for_each(LossyDisk::ignore_fsync);
        }
    }

    /// Discards unsynced data of the killed `nodes`.
    pub(super) fn lose_power(&mut self, nodes: &[String]) -> Result<(), String> {
        for (node, disk) in self
            .disks
            .iter_mut()
            .filter(|(node, _)| nodes.contains(node))
        {
            let lost = disk.lose_power(&mut self.rng);
            lost.map_err(|error| format!("cannot remount the disk of {node}: {error}"))?;
        }
        Ok(())
    }
}
