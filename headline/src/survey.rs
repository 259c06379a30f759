//! Who has answered, and who hears whom.

use std::collections::BTreeMap;

use meridian_proto::admin::v1 as pb;

use crate::remedy;
use crate::words::moment;

/// A member of the cluster, and what it says if it answers.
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

    /// For how many milliseconds it has not heard the other.
    pub(crate) fn misses(&self, other: &Self) -> Option<u64> {
        self.view_of(other)
            .map(|peer| peer.silent_ms)
            .filter(|ms| *ms > 0)
    }

    pub(crate) fn is_known(&self) -> bool {
        self.status.is_some_and(|status| !status.cores_silent)
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Survey<'a> {
    pub(crate) topology: &'a pb::TopologyResponse,
    pub(crate) nodes: Vec<Node<'a>>,
    pub(crate) now_ms: u64,
    /// For how long no node of the first zone that answers has heard any of the second.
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

    /// Those with nodes.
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

    /// The command that promotes a mirror of the keyspace. It has a placeholder if no mirror responds.
    pub(crate) fn promotion(&self, keyspace: &str) -> String {
        let answers: Vec<_> = self.statuses().collect();
        let zone = remedy::mirror_to_promote(self.topology, &answers, keyspace).unwrap_or("ZONE");
        format!("kv promote {keyspace} --zone {zone} --force")
    }

    pub(crate) fn answers(&self, zone: &str) -> bool {
        self.nodes_of(zone).any(|node| node.status.is_some())
    }

    /// For how long nothing gets through between two zones, one way at least.
    pub(crate) fn cut(&self, one: &str, other: &str) -> Option<u64> {
        self.silences
            .get(&(one, other))
            .max(self.silences.get(&(other, one)))
            .copied()
    }

    /// For how long a zone is cut from all others, as far as either side answers.
    pub(crate) fn isolation(&self, zone: &str) -> Option<u64> {
        let others = self.zones().into_iter().filter(|other| *other != zone);
        let known = others.filter(|other| self.answers(zone) || self.answers(other));
        known.map(|other| self.cut(zone, other)).min()?
    }

    /// Whether all who answer are of one zone that hears none of several others: those may well hear one another.
    pub(crate) fn is_seen_from_island(&self) -> bool {
        let (answering, silent): (Vec<_>, Vec<_>) = self
            .zones()
            .into_iter()
            .partition(|zone| self.answers(zone));
        matches!(answering[..], [only] if silent.len() > 1 && self.isolation(only).is_some())
    }

    /// For how long no other node that answers has heard this one.
    pub(crate) fn absence(&self, node: &Node<'a>) -> Option<u64> {
        let others = self
            .nodes
            .iter()
            .filter(|other| other.name != node.name && other.status.is_some());
        others.map(|other| other.misses(node)).min()?
    }

    /// The names of some nodes; that of a zone stands for all of its.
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
