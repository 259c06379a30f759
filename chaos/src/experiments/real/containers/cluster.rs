//! Finds the cluster started by `make up`: its files, its zones and nodes, and the addresses at
//! which clients reach them.

use std::path::PathBuf;
use std::time::Duration;

use meridian_client::{Client, ClientBuilder};
use serde::Deserialize;

use super::docker_cli::{self, Container};
use super::{ADMIN_TIMEOUT, error_text, retry};

/// A cluster that runs in Docker containers.
#[derive(Clone, Debug)]
pub(super) struct ContainerCluster {
    /// The directory with the cluster's files and the undo log of an experiment.
    pub(super) dir: PathBuf,
    pub(super) zones: Vec<ClusterZone>,
    pub(super) containers: Vec<Container>,
}

/// A zone and its nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterZone {
    pub(super) name: String,
    pub(super) nodes: Vec<String>,
}

#[derive(Deserialize)]
struct ClusterFile {
    zone: Vec<ZoneEntry>,
    node: Vec<NodeEntry>,
}

#[derive(Deserialize)]
struct ZoneEntry {
    name: String,
}

#[derive(Deserialize)]
struct NodeEntry {
    name: String,
    zone: String,
}

/// Returns the directory in which `make up` keeps the files of its cluster.
pub(super) fn cluster_dir() -> Result<PathBuf, String> {
    let env_var = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let state = match (env_var("XDG_STATE_HOME"), env_var("HOME")) {
        (Some(state), _) => PathBuf::from(state),
        (None, Some(home)) => PathBuf::from(home).join(".local/state"),
        (None, None) => {
            return Err(
                "cannot locate the container cluster's files: set XDG_STATE_HOME or HOME"
                    .to_owned(),
            );
        }
    };
    Ok(state.join("meridian/containers"))
}

impl ContainerCluster {
    /// Finds the container cluster that `make up` started, whether or not its containers are
    /// healthy.
    pub(super) fn find() -> Result<Self, String> {
        let dir = cluster_dir()?;
        let not_running = "no container cluster is running; start one with `make up`";
        let file = std::fs::read_to_string(dir.join("config/cluster.toml"));
        let zones = parse_zones(
            &file.map_err(|error| format!("{not_running} ({}: {error})", dir.display()))?,
        )?;
        let cluster = Self {
            containers: docker_cli::list_containers(&dir.join("compose.yaml"))?,
            dir,
            zones,
        };
        if cluster.containers.is_empty() {
            return Err(not_running.to_owned());
        }
        Ok(cluster)
    }

    pub(super) fn compose_file(&self) -> PathBuf {
        self.dir.join("compose.yaml")
    }

    /// Returns the names of the nodes in `zone`.
    pub(super) fn zone_nodes(&self, zone: usize) -> Vec<String> {
        let zone = self.zones.get(zone);
        zone.map_or_else(Vec::new, |zone| zone.nodes.clone())
    }

    /// Fails if any node is already stopped, paused or disconnected before the experiment starts.
    pub(super) fn check_healthy(&self) -> Result<(), String> {
        let mut nodes = self.zones.iter().flat_map(|zone| &zone.nodes);
        let is_healthy = |node: &String| {
            let mut containers = self
                .containers
                .iter()
                .filter(|container| container.node == *node);
            containers
                .any(|container| container.running && !container.paused && container.is_connected)
        };
        match nodes.find(|node| !is_healthy(node)) {
            None => Ok(()),
            Some(node) => Err(format!(
                "node {node} is stopped, paused or disconnected, but an experiment needs a healthy cluster; repair it with `make up`"
            )),
        }
    }

    /// Connects a client to `zone`. The client never sends data requests to another zone.
    pub(super) async fn client(&self, zone: usize, timeout: Duration) -> Result<Client, String> {
        let local_nodes = self.zone_nodes(zone);
        let is_local = |container: &&Container| local_nodes.contains(&container.node);
        let local = self.containers.iter().filter(is_local);
        let remote = self
            .containers
            .iter()
            .filter(|container| !is_local(container));
        let name = self.zones.get(zone).map_or("", |zone| &zone.name);
        let builder = self.client_builder(local.chain(remote), timeout).zone(name);
        builder.stay_in_zone().connect().await.map_err(error_text)
    }

    fn client_builder<'a>(
        &self,
        containers: impl Iterator<Item = &'a Container>,
        timeout: Duration,
    ) -> ClientBuilder {
        Client::builder()
            .endpoints(containers.map(|container| format!("{}={}", container.node, container.addr)))
            .cert(self.dir.join("certs/admin.crt"))
            .timeout(timeout)
    }

    /// Waits until the processes of `nodes` respond.
    pub(super) async fn wait_alive(&self, nodes: &[String]) -> Result<(), String> {
        let is_listed = |candidate: &&Container| nodes.contains(&candidate.node);
        for container in self.containers.iter().filter(is_listed) {
            retry(|| self.probe_liveness(container)).await?;
        }
        Ok(())
    }

    async fn probe_liveness(&self, container: &Container) -> Result<(), String> {
        let probe = self.client_builder(std::iter::once(container), ADMIN_TIMEOUT);
        match probe.is_alive().await {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!("node {} is shutting down", container.node)),
            Err(error) => Err(format!("node {} does not respond: {error}", container.node)),
        }
    }
}

fn parse_zones(cluster_file: &str) -> Result<Vec<ClusterZone>, String> {
    let file: ClusterFile = toml::from_str(cluster_file).map_err(error_text)?;
    let zone = |zone: &ZoneEntry| ClusterZone {
        name: zone.name.clone(),
        nodes: {
            let nodes = file.node.iter().filter(|node| node.zone == zone.name);
            nodes.map(|node| node.name.clone()).collect()
        },
    };
    Ok(file.zone.iter().map(zone).collect())
}

/// Creates a cluster description for tests, with `zones` zones of `nodes` nodes each.
#[cfg(test)]
pub(super) fn fake_cluster(zones: usize, nodes: usize) -> ContainerCluster {
    let zone = |zone: usize| ClusterZone {
        name: format!("z{zone}"),
        nodes: (0..nodes)
            .map(|node| format!("n{}", zone * nodes + node + 1))
            .collect(),
    };
    ContainerCluster {
        dir: PathBuf::new(),
        zones: (0..zones).map(zone).collect(),
        containers: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_and_their_nodes_are_parsed_in_file_order() {
        let file = "cluster = \"c\"\n[[zone]]\nname = \"us\"\n[[node]]\nname = \"n1\"\nid = 1\nzone = \"us\"\n\
                    [[zone]]\nname = \"eu\"\n[[node]]\nname = \"n2\"\nid = 2\nzone = \"eu\"";
        let names: Vec<_> = parse_zones(file)
            .unwrap()
            .into_iter()
            .map(|zone| (zone.name, zone.nodes))
            .collect();
        let expected = [("us", "n1"), ("eu", "n2")];
        assert_eq!(
            names,
            expected.map(|(zone, node)| (zone.to_owned(), vec![node.to_owned()]))
        );
        assert!(parse_zones("cluster = 1").is_err());
    }

    #[test]
    fn cluster_with_a_stopped_node_is_rejected() {
        assert!(
            fake_cluster(1, 1)
                .check_healthy()
                .unwrap_err()
                .contains("n1")
        );
    }
}
