//! Combines the topology and the nodes' status responses into a view of which nodes and zones can
//! reach each other.

use std::collections::BTreeMap;

use meridian_proto::admin::v1 as pb;

use crate::format::format_time;
use crate::recovery_commands;

/// A node of the cluster, with its status if it responded to the status request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeWithStatus<'a> {
    pub(crate) name: &'a str,
    pub(crate) zone: &'a str,
    pub(crate) status: Option<&'a pb::StatusResponse>,
}

impl<'a> NodeWithStatus<'a> {
    pub(crate) fn peer_status(&self, other: &Self) -> Option<&'a pb::PeerStatus> {
        self.status?
            .peers
            .iter()
            .find(|peer| peer.node == other.name)
    }

    /// Returns for how many milliseconds this node has received nothing from `other`, if it
    /// considers `other` unreachable.
    pub(crate) fn silence_ms(&self, other: &Self) -> Option<u64> {
        self.peer_status(other)
            .map(|peer| peer.silent_ms)
            .filter(|ms| *ms > 0)
    }

    pub(crate) fn has_known_state(&self) -> bool {
        self.status.is_some_and(|status| !status.cores_silent)
    }
}

/// The members of a cluster, their status responses, and the connectivity between their zones.
#[derive(Debug)]
pub(crate) struct ClusterView<'a> {
    pub(crate) topology: &'a pb::TopologyResponse,
    pub(crate) nodes: Vec<NodeWithStatus<'a>>,
    pub(crate) now_ms: u64,
    /// For each pair of zones (observer, target), the time in milliseconds for which no responding
    /// node of the observer has received a message from any node of the target. Connected pairs
    /// have no entry.
    partitions_ms: BTreeMap<(&'a str, &'a str), u64>,
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(
        topology: &'a pb::TopologyResponse,
        statuses: impl IntoIterator<Item = &'a pb::StatusResponse>,
        now_ms: u64,
    ) -> Self {
        let statuses: BTreeMap<&str, _> = statuses
            .into_iter()
            .map(|status| (&*status.node, status))
            .collect();
        let members = topology.nodes.iter().filter(|node| !node.awaited);
        let node = |node: &'a pb::Node| NodeWithStatus {
            name: &node.name,
            zone: &node.zone,
            status: statuses.get(&*node.name).copied(),
        };
        let nodes: Vec<NodeWithStatus<'a>> = members.map(node).collect();
        Self {
            topology,
            partitions_ms: find_partitions(&nodes),
            nodes,
            now_ms,
        }
    }

    /// Returns the names of the zones that have at least one node.
    pub(crate) fn zones(&self) -> Vec<&'a str> {
        let all = self.topology.zones.iter().map(|zone| &*zone.name);
        all.filter(|zone| self.nodes_of(zone).next().is_some())
            .collect()
    }

    pub(crate) fn nodes_of(&self, zone: &str) -> impl Iterator<Item = &NodeWithStatus<'a>> {
        self.nodes.iter().filter(move |node| node.zone == zone)
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &'a pb::StatusResponse> {
        self.nodes.iter().filter_map(|node| node.status)
    }

    pub(crate) fn is_quorum_lost(&self) -> bool {
        let statuses: Vec<_> = self.statuses().collect();
        recovery_commands::is_quorum_lost(&statuses)
    }

    /// Returns the `kv promote` command that makes a mirror of `keyspace` its new home zone. If no
    /// mirror responded to the status request, the command has a placeholder for the zone.
    pub(crate) fn promote_command(&self, keyspace: &str) -> String {
        let statuses: Vec<_> = self.statuses().collect();
        let zone = recovery_commands::mirror_to_promote(self.topology, &statuses, keyspace)
            .unwrap_or("ZONE");
        format!("kv promote {keyspace} --zone {zone} --force")
    }

    pub(crate) fn is_witness(&self, zone: &str) -> bool {
        self.topology
            .zones
            .iter()
            .any(|known| known.name == zone && known.witness)
    }

    pub(crate) fn has_responded(&self, zone: &str) -> bool {
        self.nodes_of(zone).any(|node| node.status.is_some())
    }

    /// Returns for how many milliseconds two zones have been partitioned in at least one direction,
    /// or `None` if they are connected.
    pub(crate) fn partition_ms(&self, zone: &str, other: &str) -> Option<u64> {
        self.partitions_ms
            .get(&(zone, other))
            .max(self.partitions_ms.get(&(other, zone)))
            .copied()
    }

    /// Returns the other zones that reach both `zone` and `other`, and so relay their messages.
    pub(crate) fn relay_zones(&self, zone: &str, other: &str) -> Vec<&'a str> {
        let mut zones = self.zones();
        zones.retain(|third| {
            let reaches = |end| end != *third && self.partition_ms(third, end).is_none();
            self.has_responded(third) && reaches(zone) && reaches(other)
        });
        zones
    }

    /// Returns whether two zones are partitioned, and no third zone relays their messages.
    pub(crate) fn is_cut_off(&self, zone: &str, other: &str) -> bool {
        self.partition_ms(zone, other).is_some() && self.relay_zones(zone, other).is_empty()
    }

    /// Returns for how many milliseconds `zone` has been partitioned from all other zones, or
    /// `None` if it is not. A pair of zones is ignored if neither of them responded to the status
    /// request.
    pub(crate) fn isolation_ms(&self, zone: &str) -> Option<u64> {
        let others = self.zones().into_iter().filter(|other| *other != zone);
        let observed = others.filter(|other| self.has_responded(zone) || self.has_responded(other));
        observed.map(|other| self.partition_ms(zone, other)).min()?
    }

    /// Returns whether all status responses come from a single zone that is partitioned from two or
    /// more other zones. Those other zones may still reach each other.
    pub(crate) fn is_from_isolated_zone(&self) -> bool {
        let (responding, unresponsive): (Vec<_>, Vec<_>) = self
            .zones()
            .into_iter()
            .partition(|zone| self.has_responded(zone));
        matches!(responding[..], [only] if unresponsive.len() > 1 && self.isolation_ms(only).is_some())
    }

    /// Returns for how many milliseconds `node` has been unreachable from all other nodes that
    /// responded, or `None` if any of them reaches it.
    pub(crate) fn unreachable_ms(&self, node: &NodeWithStatus<'a>) -> Option<u64> {
        let others = self
            .nodes
            .iter()
            .filter(|other| other.name != node.name && other.status.is_some());
        others.map(|other| other.silence_ms(node)).min()?
    }

    /// Returns the names of the nodes that match `predicate`. If all nodes of a zone match, the
    /// name of the zone replaces theirs.
    pub(crate) fn names_matching(
        &self,
        predicate: impl Fn(&NodeWithStatus<'a>) -> bool,
    ) -> Vec<&'a str> {
        let names_in_zone = |zone| {
            if self.nodes_of(zone).all(&predicate) {
                return vec![zone];
            }
            self.nodes_of(zone)
                .filter(|node| predicate(node))
                .map(|node| node.name)
                .collect()
        };
        self.zones().into_iter().flat_map(names_in_zone).collect()
    }

    pub(crate) fn format_since(&self, ago_ms: u64) -> String {
        format!(
            "since {}",
            format_time(self.now_ms.saturating_sub(ago_ms), self.now_ms)
        )
    }
}

fn find_partitions<'a>(nodes: &[NodeWithStatus<'a>]) -> BTreeMap<(&'a str, &'a str), u64> {
    let mut shortest = BTreeMap::new();
    for observer in nodes.iter().filter(|node| node.status.is_some()) {
        for other in nodes.iter().filter(|other| other.zone != observer.zone) {
            let entry = shortest
                .entry((observer.zone, other.zone))
                .or_insert(u64::MAX);
            *entry = observer.silence_ms(other).unwrap_or(0).min(*entry);
        }
    }
    shortest.retain(|_, ms| *ms > 0);
    shortest
}
