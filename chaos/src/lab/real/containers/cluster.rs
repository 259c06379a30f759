//! Finds the cluster started by `make up`: its files, its zones and nodes, and the addresses at
//! which clients reach them.

use std::path::PathBuf;
use std::time::Duration;

use meridian_client::{Client, ClientBuilder};
use serde::Deserialize;

use super::engine::{self, Container};
use super::{CALL_TIME_MAX, retried, text};

/// A cluster that runs in Docker containers.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    /// The directory with the cluster's files and the undo log of an experiment.
    pub(super) folder: PathBuf,
    pub(super) zones: Vec<Zone>,
    pub(super) containers: Vec<Container>,
}

/// A zone and its nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Zone {
    pub(super) name: String,
    pub(super) nodes: Vec<String>,
}

#[derive(Deserialize)]
struct ClusterFile {
    zone: Vec<Named>,
    node: Vec<Placed>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Placed {
    name: String,
    zone: String,
}

/// Returns the directory in which `make up` keeps the files of its cluster.
pub(super) fn folder() -> Result<PathBuf, String> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let state = match (set("XDG_STATE_HOME"), set("HOME")) {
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

impl Cluster {
    /// Finds the cluster, whether or not its containers are healthy.
    pub(super) fn find() -> Result<Self, String> {
        let folder = folder()?;
        let none = "no container cluster is running; start one with `make up`";
        let file = std::fs::read_to_string(folder.join("config/cluster.toml"));
        let zones =
            zones(&file.map_err(|error| format!("{none} ({}: {error})", folder.display()))?)?;
        let found = Self {
            containers: engine::containers(&folder.join("compose.yaml"))?,
            folder,
            zones,
        };
        if found.containers.is_empty() {
            return Err(none.to_owned());
        }
        Ok(found)
    }

    pub(super) fn compose_file(&self) -> PathBuf {
        self.folder.join("compose.yaml")
    }

    /// Returns the names of the nodes in `zone`.
    pub(super) fn nodes_of(&self, zone: usize) -> Vec<String> {
        let zone = self.zones.get(zone);
        zone.map_or_else(Vec::new, |zone| zone.nodes.clone())
    }

    /// Fails if any node is already stopped, paused or disconnected before the experiment starts.
    pub(super) fn check_whole(&self) -> Result<(), String> {
        let mut nodes = self.zones.iter().flat_map(|zone| &zone.nodes);
        let is_whole = |node: &String| {
            let mut containers = self.containers.iter().filter(|one| one.node == *node);
            containers.any(|one| one.running && !one.paused && one.is_joined)
        };
        match nodes.find(|node| !is_whole(node)) {
            None => Ok(()),
            Some(node) => Err(format!(
                "node {node} is stopped, paused or disconnected, but an experiment needs a healthy cluster; repair it with `make up`"
            )),
        }
    }

    /// Connects a client to `zone`. The client never sends data requests to another zone.
    pub(super) async fn client(&self, zone: usize, timeout: Duration) -> Result<Client, String> {
        let own = self.nodes_of(zone);
        let is_own = |one: &&Container| own.contains(&one.node);
        let near = self.containers.iter().filter(is_own);
        let far = self.containers.iter().filter(|one| !is_own(one));
        let name = self.zones.get(zone).map_or("", |zone| &zone.name);
        let builder = self.builder(near.chain(far), timeout).zone(name);
        builder.stay_in_zone().connect().await.map_err(text)
    }

    fn builder<'a>(
        &self,
        to: impl Iterator<Item = &'a Container>,
        timeout: Duration,
    ) -> ClientBuilder {
        Client::builder()
            .endpoints(to.map(|one| format!("{}={}", one.node, one.addr)))
            .cert(self.folder.join("certs/admin.crt"))
            .timeout(timeout)
    }

    /// Waits until the processes of `nodes` respond.
    pub(super) async fn wait_alive(&self, nodes: &[String]) -> Result<(), String> {
        let is_meant = |one: &&Container| nodes.contains(&one.node);
        for container in self.containers.iter().filter(is_meant) {
            retried(|| self.lives(container)).await?;
        }
        Ok(())
    }

    async fn lives(&self, container: &Container) -> Result<(), String> {
        let asked = self.builder(std::iter::once(container), CALL_TIME_MAX);
        match asked.is_alive().await {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!("node {} is shutting down", container.node)),
            Err(error) => Err(format!("node {} does not respond: {error}", container.node)),
        }
    }
}

fn zones(cluster_file: &str) -> Result<Vec<Zone>, String> {
    let file: ClusterFile = toml::from_str(cluster_file).map_err(text)?;
    let zone = |zone: &Named| Zone {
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
pub(super) fn cluster_of(zones: usize, nodes: usize) -> Cluster {
    let zone = |zone: usize| Zone {
        name: format!("z{zone}"),
        nodes: (0..nodes)
            .map(|node| format!("n{}", zone * nodes + node + 1))
            .collect(),
    };
    Cluster {
        folder: PathBuf::new(),
        zones: (0..zones).map(zone).collect(),
        containers: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_in_the_order_of_the_cluster_file_each_with_its_nodes() {
        let file = "cluster = \"c\"\n[[zone]]\nname = \"us\"\n[[node]]\nname = \"n1\"\nid = 1\nzone = \"us\"\n\
                    [[zone]]\nname = \"eu\"\n[[node]]\nname = \"n2\"\nid = 2\nzone = \"eu\"";
        let names: Vec<_> = zones(file)
            .unwrap()
            .into_iter()
            .map(|zone| (zone.name, zone.nodes))
            .collect();
        let expected = [("us", "n1"), ("eu", "n2")];
        assert_eq!(
            names,
            expected.map(|(zone, node)| (zone.to_owned(), vec![node.to_owned()]))
        );
        assert!(zones("cluster = 1").is_err());
    }

    #[test]
    fn a_cluster_with_a_node_that_does_not_run_is_refused() {
        assert!(cluster_of(1, 1).check_whole().unwrap_err().contains("n1"));
    }
}
