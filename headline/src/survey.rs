//! Combines the topology and the nodes' status responses into a view of which nodes and zones can
//! reach each other.

use std::collections::BTreeMap;

use meridian_proto::admin::v1 as pb;

use crate::remedy;
use crate::words::moment;

/// A member of the cluster, with its status if it responded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    pub(crate) zone: &'a str,
    pub(crate) status: Option<&'a pb::StatusResponse>,
}

impl<'a> Node<'a> {
    pub(crate) fn view_of(&self, other: &Self) -> Option<&'a pb::PeerStatus> {
        self.status?
            .peers
            .iter()
            .find(|peer| peer.node == other.name)
    }

    /// Returns for how many milliseconds this node has received nothing from `other`, if it
    /// considers `other` unreachable.
    pub(crate) fn misses(&self, other: &Self) -> Option<u64> {
        self.view_of(other)
            .map(|peer| peer.silent_ms)
            .filter(|ms| *ms > 0)
    }

    pub(crate) fn is_known(&self) -> bool {
        self.status.is_some_and(|status| !status.cores_silent)
    }
}

/// The members of a cluster, their status responses, and the connectivity between their zones.
#[derive(Debug)]
pub(crate) struct Survey<'a> {
    pub(crate) topology: &'a pb::TopologyResponse,
    pub(crate) nodes: Vec<Node<'a>>,
    pub(crate) now_ms: u64,
    /// For each pair of zones (observer, target), the time in milliseconds for which no responding
    /// node of the observer has received a message from any node of the target. Connected pairs
    /// have no entry.
    silences: BTreeMap<(&'a str, &'a str), u64>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(
        topology: &'a pb::TopologyResponse,
        answers: impl IntoIterator<Item = &'a pb::StatusResponse>,
        now_ms: u64,
    ) -> Self {
        let answers: BTreeMap<&str, _> = answers.into_iter().map(|one| (&*one.node, one)).collect();
        let members = topology.nodes.iter().filter(|node| !node.awaited);
        let node = |node: &'a pb::Node| Node {
            name: &node.name,
            zone: &node.zone,
            status: answers.get(&*node.name).copied(),
        };
        let nodes: Vec<Node<'a>> = members.map(node).collect();
        Self {
            topology,
            silences: silences(&nodes),
            nodes,
            now_ms,
        }
    }

    /// Returns the zones that have at least one node.
    pub(crate) fn zones(&self) -> Vec<&'a str> {
        let all = self.topology.zones.iter().map(|zone| &*zone.name);
        all.filter(|zone| self.nodes_of(zone).next().is_some())
            .collect()
    }

    pub(crate) fn nodes_of(&self, zone: &str) -> impl Iterator<Item = &Node<'a>> {
        self.nodes.iter().filter(move |node| node.zone == zone)
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &'a pb::StatusResponse> {
        self.nodes.iter().filter_map(|node| node.status)
    }

    pub(crate) fn lacks_quorum(&self) -> bool {
        let answers: Vec<_> = self.statuses().collect();
        remedy::lacks_quorum(&answers)
    }

    /// Returns the command that promotes a mirror of `keyspace`. If no mirror responded, the
    /// command has a placeholder for the zone.
    pub(crate) fn promotion(&self, keyspace: &str) -> String {
        let answers: Vec<_> = self.statuses().collect();
        let zone = remedy::mirror_to_promote(self.topology, &answers, keyspace).unwrap_or("ZONE");
        format!("kv promote {keyspace} --zone {zone} --force")
    }

    pub(crate) fn answers(&self, zone: &str) -> bool {
        self.nodes_of(zone).any(|node| node.status.is_some())
    }

    /// Returns for how many milliseconds two zones have been partitioned in at least one direction,
    /// or `None` if they are connected.
    pub(crate) fn cut(&self, one: &str, other: &str) -> Option<u64> {
        self.silences
            .get(&(one, other))
            .max(self.silences.get(&(other, one)))
            .copied()
    }

    /// Returns for how many milliseconds `zone` has been partitioned from all other zones, or
    /// `None` if it is not. Only pairs of zones of which at least one responded are considered.
    pub(crate) fn isolation(&self, zone: &str) -> Option<u64> {
        let others = self.zones().into_iter().filter(|other| *other != zone);
        let known = others.filter(|other| self.answers(zone) || self.answers(other));
        known.map(|other| self.cut(zone, other)).min()?
    }

    /// Returns whether all responses come from a single zone that is partitioned from two or more
    /// other zones. Those other zones may still reach each other.
    pub(crate) fn is_seen_from_island(&self) -> bool {
        let (answering, silent): (Vec<_>, Vec<_>) = self
            .zones()
            .into_iter()
            .partition(|zone| self.answers(zone));
        matches!(answering[..], [only] if silent.len() > 1 && self.isolation(only).is_some())
    }

    /// Returns for how many milliseconds `node` has been unreachable from all other nodes that
    /// responded, or `None` if any of them reaches it.
    pub(crate) fn absence(&self, node: &Node<'a>) -> Option<u64> {
        let others = self
            .nodes
            .iter()
            .filter(|other| other.name != node.name && other.status.is_some());
        others.map(|other| other.misses(node)).min()?
    }

    /// Returns the names of the nodes that match `predicate`. If all nodes of a zone match, the
    /// name of the zone replaces theirs.
    pub(crate) fn places(&self, is_meant: impl Fn(&Node<'a>) -> bool) -> Vec<&'a str> {
        let of_zone = |zone| {
            if self.nodes_of(zone).all(&is_meant) {
                return vec![zone];
            }
            self.nodes_of(zone)
                .filter(|node| is_meant(node))
                .map(|node| node.name)
                .collect()
        };
        self.zones().into_iter().flat_map(of_zone).collect()
    }

    pub(crate) fn since(&self, ago_ms: u64) -> String {
        format!(
            "since {}",
            moment(self.now_ms.saturating_sub(ago_ms), self.now_ms)
        )
    }
}

fn silences<'a>(nodes: &[Node<'a>]) -> BTreeMap<(&'a str, &'a str), u64> {
    let mut least = BTreeMap::new();
    for listener in nodes.iter().filter(|node| node.status.is_some()) {
        for other in nodes.iter().filter(|other| other.zone != listener.zone) {
            let known = least.entry((listener.zone, other.zone)).or_insert(u64::MAX);
            *known = listener.misses(other).unwrap_or(0).min(*known);
        }
    }
    least.retain(|_, ms| *ms > 0);
    least
}
