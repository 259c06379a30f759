//! A partial network partition that some runs keep while they wait for the cluster to converge.
//!
//! All other faults are healed, but one node loses its links to all other zones or to one of them,
//! in one direction or in both. The other nodes of its zone are healthy, so the cluster must
//! converge as usual: every acknowledged write reaches every zone, whichever node is the leader.
//!
//! Sometimes a node in a second zone is partitioned too. Neither of the two zones can then report
//! which of its nodes the other zone can reach.
//!
//! In other runs the whole link between two zones stays cut, in one direction or in both. Both still
//! reach a third zone, so every zone must serve writes and linearizable reads of every shard.

use meridian_core::ids::ShardId;
use rand::rngs::SmallRng;

use super::Cluster;
use super::nodes::Nodes;
use crate::node::{SimNode, node_index};
use crate::rng::{RandomDraws, RngStreams};

/// Fraction of partial partitions that separate a node from only one other zone instead of all of
/// them.
const ONE_ZONE_SHARE: f64 = 0.3;
/// Fraction of runs in which two nodes are partitioned.
const TWO_NODES_SHARE: f64 = 0.25;
/// Fraction of partitioned nodes that are chosen because they lead a shard.
const LEADER_SHARE: f64 = 0.5;

/// Fraction of partial partitions that cut the link between two zones, where a third one exists.
const ZONE_LINK_SHARE: f64 = 0.35;

/// Directed network links, as pairs of sender and receiver.
type DirectedLinks = Vec<(usize, usize)>;

/// A partial partition, which the cluster must converge despite.
#[derive(Debug, Default)]
pub(crate) struct LastingCut {
    /// The links that stay blocked.
    pub(crate) links: DirectedLinks,
    /// The nodes that are cut off from other zones.
    nodes: Vec<usize>,
}

impl LastingCut {
    /// Takes the links of the nodes whose last relay has been removed from the cluster. No protocol can reach a node that has no links.
    pub(super) fn take_links_without_relay(&mut self, nodes: &Nodes) -> DirectedLinks {
        let is_isolated = |node| self.nodes.contains(&node) && !has_relay(nodes, node);
        self.links
            .extract_if(.., |(from, to)| is_isolated(*from) || is_isolated(*to))
            .collect()
    }
}

/// Chooses the links of a partial partition.
pub(super) struct CutPlanner<'a> {
    pub(super) cluster: &'a Cluster,
}

impl CutPlanner<'_> {
    /// Returns the partial partition of the run, which may be empty. All other faults must be healed.
    pub(crate) fn draw(&self) -> LastingCut {
        let is_formed = |node| {
            self.cluster
                .nodes
                .catalog_of(node)
                .is_some_and(|own| own.revision > 0)
        };
        let has_cluster =
            self.cluster.latest_catalog.revision > 0 || self.cluster.nodes.members().all(is_formed);
        if !self.cluster.scenario.ends_partitioned || !has_cluster {
            return LastingCut::default();
        }

        match self.choose_zone_link() {
            Some(links) => LastingCut {
                links,
                nodes: Vec::new(),
            },
            None => self.cut_off_nodes(),
        }
    }

    /// Returns the links between two zones, if this run is to cut them. Raising the feature level and
    /// joining need direct links, so neither may be outstanding.
    fn choose_zone_link(&self) -> Option<DirectedLinks> {
        let mut rng = RngStreams::new(self.cluster.scenario.seed).stream("cut-link", 0);
        let topology = self.cluster.scenario.topology;
        let mut zones: Vec<usize> = (0..usize::from(topology.zones)).collect();
        zones.retain(|zone| !self.cluster.nodes.in_zone(*zone).is_empty());

        let members = || self.cluster.nodes.members();
        let knows_all = |node| {
            self.cluster.nodes.catalog_of(node).is_some_and(|catalog| {
                catalog.revision > 0
                    && members()
                        .all(|other| catalog.nodes.contains_key(&self.cluster.nodes.id_of(other)))
            })
        };
        if zones.len() < 3 || !rng.chance(ZONE_LINK_SHARE) || !members().all(knows_all) {
            return None;
        }

        let from = zones.swap_remove(self.pick_cut_zone(&zones, &mut rng));
        let to = zones.swap_remove(rng.index(zones.len()));
        let mut links = DirectedLinks::new();
        for sender in topology.nodes_of(from) {
            links.extend(topology.nodes_of(to).map(|receiver| (sender, receiver)));
        }
        if rng.chance(0.5) {
            links.extend(
                links
                    .clone()
                    .into_iter()
                    .map(|(sender, receiver)| (receiver, sender)),
            );
        }
        Some(links)
    }

    /// Returns an index into `zones`, and prefers the zone in which the last fault has struck.
    fn pick_cut_zone(&self, zones: &[usize], rng: &mut SmallRng) -> usize {
        let struck = self
            .cluster
            .aimed
            .last_victim
            .map(|node| self.cluster.scenario.topology.zone_of(node));
        let preferred = zones.iter().position(|zone| Some(*zone) == struck);
        preferred.unwrap_or_else(|| rng.index(zones.len()))
    }

    /// Cuts one or two nodes off from other zones.
    fn cut_off_nodes(&self) -> LastingCut {
        let mut cut = LastingCut::default();
        let mut rng = RngStreams::new(self.cluster.scenario.seed).stream("cut-off", 0);
        let zones = 0..usize::from(self.cluster.scenario.topology.zones);
        let mut zones: Vec<usize> = zones
            .filter(|zone| self.cluster.nodes.in_zone(*zone).len() > 1)
            .collect();
        let count = if rng.chance(TWO_NODES_SHARE) { 2 } else { 1 };
        for _ in 0..count.min(zones.len()) {
            let zone = zones.swap_remove(self.pick_cut_zone(&zones, &mut rng));
            let victim = self
                .cluster
                .aimed
                .last_victim
                .filter(|node| self.cluster.nodes.in_zone(zone).contains(node));
            // Leaders gather on one node, and only they replicate to other zones.
            let leader = self.first_shard_leader_in(zone);
            let node = victim
                .or_else(|| leader.filter(|_| rng.chance(LEADER_SHARE)))
                .unwrap_or_else(|| {
                    self.cluster
                        .nodes
                        .pick_in(zone, rng.index(self.cluster.nodes.in_zone(zone).len()))
                });
            let links = self.choose_links_to_cut(node, &mut rng);
            if has_relay(&self.cluster.nodes, node) {
                cut.links.extend(links);
                cut.nodes.push(node);
            }
        }
        cut
    }

    /// Returns the node of `zone` that leads the first shard, if the zone's nodes know of one.
    fn first_shard_leader_in(&self, zone: usize) -> Option<usize> {
        let (serving, members) = (
            self.cluster.observer.lineage().serving(),
            self.cluster.nodes.in_zone(zone),
        );
        let leader_of = |node: &usize| {
            self.cluster
                .nodes
                .get(*node)?
                .leader_of(serving, ShardId(0))
        };
        let mut leaders = members.iter().filter_map(leader_of).map(node_index);
        leaders.find(|leader| members.contains(leader))
    }

    /// Randomly chooses the links between `node` and other zones to cut: outgoing, incoming or
    /// both.
    fn choose_links_to_cut(&self, node: usize, rng: &mut SmallRng) -> DirectedLinks {
        let topology = self.cluster.scenario.topology;
        let zone = topology.zone_of(node);
        let mut others: Vec<usize> = (0..usize::from(topology.zones))
            .filter(|other| *other != zone)
            .collect();
        if rng.chance(ONE_ZONE_SHARE) {
            others = others
                .get(rng.index(others.len()))
                .copied()
                .into_iter()
                .collect();
        }
        let remote: Vec<usize> = others
            .into_iter()
            .flat_map(|other| topology.nodes_of(other))
            .collect();
        let outgoing = remote.iter().map(|other| (node, *other));
        let incoming = remote.iter().map(|other| (*other, node));
        match rng.index(4) {
            0 => outgoing.collect(),
            1 => incoming.collect(),
            _ => outgoing.chain(incoming).collect(),
        }
    }
}

/// Returns whether `node` is a member or is joining, and knows another member in its own zone
/// that can relay its messages to other zones. The receivers must know that member too.
///
/// Other nodes are not guaranteed to stay reachable in a partial partition
/// (`docs/internals/membership.md`).
fn has_relay(nodes: &Nodes, node: usize) -> bool {
    let catalog = |node| nodes.catalog_of(node).filter(|found| found.revision > 0);
    let knows = |other: usize| match catalog(node) {
        Some(own) => own.nodes.contains_key(&nodes.id_of(other)),
        None => nodes.get(node).is_some_and(SimNode::is_joiner),
    };
    let neighbors = nodes.in_zone(nodes.topology.zone_of(node));
    let mut neighbors = neighbors.into_iter().filter(|other| *other != node);
    let is_known_to_all = |other: usize| {
        let members = nodes.members();
        let mut catalogs = members.filter_map(catalog);
        catalogs.all(|found| found.nodes.contains_key(&nodes.id_of(other)))
    };
    neighbors.any(|other| catalog(other).is_some() && knows(other) && is_known_to_all(other))
}
