//! The backend that runs an experiment on the containers started by `make up`. The cluster exists
//! before the experiment, and is restored afterward.
//!
//! An entire zone is partitioned by disconnecting its containers from the network between the
//! zones. Faults on individual links use the nodes' own fault injection.
//!
//! Invariant: an experiment modifies only that cluster's containers and a keyspace that the
//! experiment created. Every change is recorded in the `undo_log` before it is made, and `undo`
//! relies only on that log.
//!
//! * `cluster`: finds the cluster and connects to it;
//! * `engine`: runs Docker commands on the containers;
//! * `compatibility`: determines which experiments the cluster can run.

mod cluster;
mod engine;
mod fits;
mod notes;
pub(in crate::lab) mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_client::Client;
use meridian_client::proto::admin::v1 as admin;

use super::keyspace::KEYSPACE;
use super::site::Site;
use super::timeline::{Step, steps};
use super::{POLL, SERVES_WITHIN, Trial, text, until_interrupted};
use crate::lab::outcome::Run;
use cluster::Cluster;
pub(in crate::lab) use fits::fitted;
use notes::Notes;

/// Timeout of an admin call or a liveness probe.
const CALL_TIME_MAX: Duration = Duration::from_secs(5);

impl Trial<'_> {
    /// Runs the trial on the existing container cluster, and then restores the cluster's previous
    /// state.
    pub(in crate::lab) fn on_containers(&self) -> Result<Run, String> {
        let steps = steps(&self.experiment.faults)?;
        undo::undo_left()?;
        let cluster = Cluster::find()?;
        cluster.check_whole()?;
        let zones = self.experiment.place.zones.len();
        let notes = until_interrupted(noted(&cluster, fits::needs_faults(&steps, zones)))?;
        notes.keep(&cluster.folder)?;
        let made = until_interrupted(self.run_there(cluster.clone(), notes, steps));
        if let Err(why) = undo::undo_left() {
            self.say(&format!("{why}; run `kv-chaos heal` to retry"));
        }
        made
    }

    async fn run_there(
        &self,
        cluster: Cluster,
        notes: Notes,
        steps: Vec<(u64, Step)>,
    ) -> Result<Run, String> {
        self.say("running on the container cluster");
        if notes.faults.is_none() {
            self.say("delays between zones are not applied, because the nodes run without --allow-fault-injection");
        }
        let since = SystemTime::now().duration_since(UNIX_EPOCH).map_err(text)?;
        let site = Containers {
            zones: self.experiment.place.zones.len(),
            since_s: since.as_secs(),
            apart: BTreeMap::new(),
            down: BTreeSet::new(),
            cluster,
            notes,
        };
        self.run_on(site, steps).await
    }
}

/// Retries `attempt` until it succeeds or `READY_TIMEOUT` elapses. After a partition, it takes time
/// to elect leaders and for all nodes to agree.
async fn retried<T, F>(attempt: impl Fn() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let until = tokio::time::Instant::now() + SERVES_WITHIN;
    loop {
        let tried = attempt().await;
        if tried.is_ok() || tokio::time::Instant::now() >= until {
            return tried;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Creates the undo log, which records the state needed to restore the cluster. Fails if the
/// experiment cannot run on this cluster.
async fn noted(cluster: &Cluster, needs_faults: bool) -> Result<Notes, String> {
    let admin = cluster.client(0, CALL_TIME_MAX).await?.admin();
    if retried(|| undo::has_keyspace(&admin)).await? {
        return Err(format!(
            "cannot create keyspace {KEYSPACE:?} for the experiment: the name is taken by a keyspace that kv-chaos did not \
             create; if you do not need its data, run `kv keyspace delete {KEYSPACE}`"
        ));
    }
    let listed =
        admin.any_node(|node| async move { node.fault_list(admin::FaultListRequest {}).await });
    let faults = match listed.await {
        Ok(listed) => Some(listed.faults),
        Err(error) if error.reason() == meridian_client::reason::FAULTS_DISABLED => None,
        Err(error) => return Err(text(error)),
    };
    if needs_faults && faults.is_none() {
        return Err(
            "this experiment injects faults into individual links between zones, which requires nodes that run with \
             --allow-fault-injection; start the cluster with `make up WAN=1`"
                .to_owned(),
        );
    }
    Ok(Notes::new(faults.as_deref()))
}

/// The container cluster on which an experiment is running.
struct Containers {
    cluster: Cluster,
    notes: Notes,
    /// The number of the cluster's zones that take part in the experiment.
    zones: usize,
    since_s: u64,
    /// The number of active faults that isolate each zone.
    apart: BTreeMap<usize, u32>,
    down: BTreeSet<String>,
}

impl Containers {
    /// Runs a Docker command on the containers of `nodes`, after recording these nodes in the undo
    /// log.
    fn strike(&mut self, nodes: &[String], command: &str) -> Result<(), String> {
        self.notes.strike(nodes, &self.cluster.folder)?;
        engine::each(&self.cluster.containers, nodes, command)
    }

    fn take_off(&mut self, zone: usize, begins: bool) -> Result<(), String> {
        let cuts = self.apart.entry(zone).or_default();
        let before = *cuts;
        *cuts = if begins {
            before + 1
        } else {
            before.saturating_sub(1)
        };
        if (before == 0) == (*cuts == 0) {
            return Ok(());
        }
        let nodes = self.cluster.nodes_of(zone);
        self.notes.strike(&nodes, &self.cluster.folder)?;
        let mut containers = self.cluster.containers.iter();
        containers.try_for_each(|one| match nodes.contains(&one.node) {
            true if begins => engine::docker(&one.disconnect()).map(drop),
            true => engine::docker(&one.connect()).map(drop),
            false => Ok(()),
        })
    }
}

impl Site for Containers {
    fn zones(&self) -> Vec<String> {
        let zones = self.cluster.zones.iter().take(self.zones);
        zones.map(|zone| zone.name.clone()).collect()
    }

    fn nodes(&self) -> Vec<String> {
        let zones = 0..self.zones;
        zones.flat_map(|zone| self.cluster.nodes_of(zone)).collect()
    }

    async fn client(&self, zone: &str, timeout: Duration) -> Result<Client, String> {
        let place = self.cluster.zones.iter().position(|one| one.name == zone);
        self.cluster.client(place.unwrap_or(0), timeout).await
    }

    fn cut(
        &mut self,
        links: &[(usize, usize)],
        begins: bool,
    ) -> Result<Vec<(usize, usize)>, String> {
        let (whole, left) = fits::whole_zones(links, self.zones);
        let mut whole = whole.into_iter();
        whole.try_for_each(|zone| self.take_off(zone, begins))?;
        Ok(left)
    }

    fn kill(&mut self, nodes: &[String]) -> Result<(), String> {
        self.down.extend(nodes.iter().cloned());
        self.strike(nodes, "kill")
    }

    async fn start(&mut self, nodes: &[String], _empty: bool) -> Result<(), String> {
        self.strike(nodes, "start")?;
        self.down.retain(|node| !nodes.contains(node));
        self.cluster.wait_alive(nodes).await
    }

    fn pause(&mut self, nodes: &[String], still: bool) -> Result<(), String> {
        self.strike(nodes, if still { "pause" } else { "unpause" })
    }

    fn ended(&mut self) -> Result<Vec<String>, String> {
        let now = engine::containers(&self.cluster.compose_file())?;
        let before = |node: &str| {
            let mut containers = self.cluster.containers.iter();
            containers
                .find(|one| one.node == node)
                .map_or(0, |one| one.restarts)
        };
        let ended = now.iter().filter(|one| {
            let is_down = !one.running && !self.down.contains(&one.node);
            is_down || one.restarts > before(&one.node)
        });
        Ok(ended.map(|one| one.node.clone()).collect())
    }

    fn log(&self, node: &str) -> String {
        let mut containers = self.cluster.containers.iter();
        let container = containers.find(|one| one.node == node);
        container.map_or_else(String::new, |one| engine::log(&one.name, self.since_s))
    }
}
