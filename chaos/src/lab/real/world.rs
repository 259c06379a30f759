//! Applies the steps of an experiment's timeline to its running nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Admin, Client};

use super::keyspace::KEYSPACE;
use super::links::Links;
use super::site::Site;
use super::text;
use super::timeline::Step;
use crate::lab::experiment::{Experiment, Whom};

/// Timeout of an admin call, so that a paused node cannot block the experiment for longer.
const ADMIN_TIME_MAX: Duration = Duration::from_secs(2);

/// The running nodes of an experiment, and the faults that currently affect them.
pub(super) struct World<S> {
    pub(super) site: S,
    nodes: Vec<String>,
    links: Links,
    admin: Admin,
    /// The nodes that each fault affected, by fault index.
    struck: BTreeMap<usize, Vec<usize>>,
    down: BTreeSet<usize>,
    paused: BTreeSet<usize>,
}

impl<S: Site> World<S> {
    /// Connects to the cluster and applies the experiment's network delays between the zones.
    pub(super) async fn new(experiment: &Experiment, site: S) -> Result<Self, String> {
        let zones = site.zones();
        let first = zones.first().ok_or("the cluster has no zones")?;
        let admin = site.client(first, ADMIN_TIME_MAX).await?.admin();
        let world = Self {
            nodes: site.nodes(),
            links: Links::new(zones, experiment),
            admin,
            site,
            struck: BTreeMap::new(),
            down: BTreeSet::new(),
            paused: BTreeSet::new(),
        };
        world.links.tell(&world.admin).await;
        Ok(world)
    }

    /// Returns one client per zone, each bound to the experiment's keyspace.
    pub(super) async fn clients(&self, timeout: Duration) -> Result<Vec<Client>, String> {
        let mut clients = Vec::new();
        for zone in self.site.zones() {
            let client = self.site.client(&zone, timeout).await?;
            clients.push(client.keyspace(KEYSPACE));
        }
        Ok(clients)
    }

    /// Applies one step of the timeline.
    pub(super) async fn step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Cut(links, begins) => {
                let left = self.site.cut(&links, begins)?;
                self.links.cut(&left, begins);
            }
            Step::Loss(links, begins) => self.links.lose(&links, begins),
            Step::Slow(links, by_ms) => self.links.slow(&links, by_ms),
            Step::Kill(fault, whom) => return self.kill(fault, &whom).await,
            Step::Start(fault) => return self.start_again(fault, false).await,
            Step::Replace(fault) => return self.start_again(fault, true).await,
            Step::Stop(fault, whom) => return self.stop(fault, &whom).await,
            Step::Continue(fault) => self.go_on(fault)?,
            Step::Alter(mode) => {
                let policy = admin::Policy {
                    mode: mode.name().to_owned(),
                    ..admin::Policy::default()
                };
                return Box::pin(self.alter(policy)).await;
            }
        }
        self.links.tell(&self.admin).await;
        Ok(())
    }

    /// Ends all faults: resumes or restarts every node and restores the links.
    pub(super) async fn heal(&mut self) -> Result<(), String> {
        for fault in self.struck.keys().copied().collect::<Vec<_>>() {
            self.go_on(fault)?;
            self.start_again(fault, false).await?;
        }
        self.links.heal();
        self.links.tell(&self.admin).await;
        Ok(())
    }

    async fn whom(&self, whom: &Whom) -> Vec<usize> {
        match whom {
            Whom::Nodes(nodes) => nodes.clone(),
            Whom::Leader => vec![self.leader().await.unwrap_or(0)],
        }
    }

    /// Returns the node that leads the first shard, according to the first node that responds.
    async fn leader(&self) -> Option<usize> {
        let asked = self
            .admin
            .any_node(|node| async move { node.topology(admin::TopologyRequest {}).await });
        let leaders = asked.await.ok()?.leaders;
        let of_first =
            |leader: &&admin::LeaderHint| leader.keyspace == KEYSPACE && leader.shard == 0;
        let name = &leaders.iter().find(of_first)?.node;
        self.nodes.iter().position(|node| node == name)
    }

    async fn kill(&mut self, fault: usize, whom: &Whom) -> Result<(), String> {
        let nodes = self.whom(whom).await;
        let mut alive = nodes.clone();
        alive.retain(|node| self.down.insert(*node));
        // A killed node is no longer paused, and must not be resumed later.
        self.paused.retain(|node| !alive.contains(node));
        self.struck.insert(fault, nodes);
        self.site.kill(&self.names(&alive))
    }

    fn names(&self, nodes: &[usize]) -> Vec<String> {
        let names = nodes.iter().filter_map(|node| self.nodes.get(*node));
        names.cloned().collect()
    }

    async fn start_again(&mut self, fault: usize, empty: bool) -> Result<(), String> {
        let mut again = self.struck.remove(&fault).unwrap_or_default();
        again.retain(|node| self.down.remove(node));
        if again.is_empty() {
            return Ok(());
        }
        self.site.start(&self.names(&again), empty).await?;
        self.links.tell(&self.admin).await;
        Ok(())
    }

    async fn stop(&mut self, fault: usize, whom: &Whom) -> Result<(), String> {
        let nodes = self.whom(whom).await;
        let mut alive = nodes.clone();
        alive.retain(|node| !self.down.contains(node) && self.paused.insert(*node));
        self.struck.insert(fault, nodes);
        self.site.pause(&self.names(&alive), true)
    }

    fn go_on(&mut self, fault: usize) -> Result<(), String> {
        let mut again = self.struck.get(&fault).cloned().unwrap_or_default();
        again.retain(|node| self.paused.remove(node));
        self.site.pause(&self.names(&again), false)
    }

    /// Requests a change of the keyspace's policy. During a partition the request may have to wait,
    /// and the timeline continues.
    async fn alter(&self, policy: admin::Policy) -> Result<(), String> {
        let request = admin::KeyspaceAlterRequest {
            name: KEYSPACE.to_owned(),
            policy: Some(policy),
            ..admin::KeyspaceAlterRequest::default()
        };
        let asked = self.admin.any_node(|node| {
            let request = request.clone();
            async move { node.keyspace_alter(request).await }
        });
        Box::pin(asked).await.map(drop).map_err(text)
    }
}
