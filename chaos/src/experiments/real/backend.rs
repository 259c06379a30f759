//! The interface between an experiment and the environment that runs its nodes: local `processes`
//! or `containers`.

use std::time::Duration;

use meridian_client::Client;
use meridian_cluster::topology::TopologyNode;

/// An environment that runs nodes and can inject faults into them. Zones and nodes are identified
/// by name.
pub(super) trait ClusterBackend {
    /// Returns the names of the zones, in the order of the experiment.
    fn zones(&self) -> Vec<String>;

    /// Returns the names of all nodes, ordered by zone.
    fn nodes(&self) -> Vec<String>;

    /// Returns the nodes of `zone` that are local processes.
    fn processes_in(&self, zone: &str) -> Vec<TopologyNode>;

    /// Connects a client to `zone`. The client never sends data requests to another zone.
    async fn client(&self, zone: &str, timeout: Duration) -> Result<Client, String>;

    /// Starts (`is_start`) or ends a network partition on those of `links` that the backend can
    /// control from outside the nodes. Returns the other links, which the nodes' own fault
    /// injection must handle.
    fn cut(
        &mut self,
        links: &[(usize, usize)],
        is_start: bool,
    ) -> Result<Vec<(usize, usize)>, String>;

    /// Kills `nodes` without a graceful shutdown.
    fn kill(&mut self, nodes: &[String]) -> Result<(), String>;

    /// Restarts killed nodes and waits until they respond. If `wipe_disks` is true, they start with
    /// empty disks.
    async fn start(&mut self, nodes: &[String], wipe_disks: bool) -> Result<(), String>;

    /// Pauses `nodes` if `paused` is true, and resumes them otherwise.
    fn pause(&mut self, nodes: &[String], paused: bool) -> Result<(), String>;

    /// Returns the nodes that exited unexpectedly.
    fn exited_nodes(&mut self) -> Result<Vec<String>, String>;

    /// Returns the log output of `node` since the start of the experiment.
    fn log(&self, node: &str) -> String;
}
