//! The catalog's record of dead nodes and maintenance holds, and the rules that determine which of
//! a dead node's replicas can be replaced.
//!
//! `membership::failure_detector` decides when a node is dead, and `control::replica_replacement`
//! plans the moves.
//!
//! Invariant: a dead node stays a member, and counts toward the size of its zone. Marking a node
//! therefore never changes the number of replicas that a shard should have.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::{Catalog, GroupRecord};
use crate::ids::NodeId;
use crate::limits::{DEAD_AFTER_MS_DEFAULT, DEAD_SHARE_DIVISOR};

/// The dead nodes, the maintenance holds, and the time after which a node counts as dead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFailures {
    /// The downtime after which a node is marked as dead. 0 disables the marking.
    pub dead_after_ms: u64,
    /// The nodes that are marked as dead. They get no new replicas, and theirs are replaced.
    pub dead: BTreeSet<NodeId>,
    /// The nodes that are under maintenance. They are neither marked nor replaced.
    pub holds: BTreeMap<NodeId, MaintenanceHold>,
}

impl Default for NodeFailures {
    fn default() -> Self {
        Self {
            dead_after_ms: DEAD_AFTER_MS_DEFAULT,
            dead: BTreeSet::new(),
            holds: BTreeMap::new(),
        }
    }
}

/// A period in which a node may be down without being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceHold {
    /// The cluster time at which the hold ends, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// Whether the hold also ends once the node has restarted and has stayed up for a while.
    pub ends_after_restart: bool,
}

/// The replicas that a dead node still has, including mirrored shards, by the state of their
/// replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplacementProgress {
    /// The replicas that are being replaced, or that are queued behind other moves.
    pub pending: usize,
    /// The replicas for which the zone has no other node.
    pub without_spare: usize,
    /// The replicas whose groups have no quorum without the dead nodes.
    pub without_quorum: usize,
}

/// The number of nodes on which a mirror zone stores each shard, if it has that many.
pub(crate) const MIRROR_REPLICAS: usize = 2;

impl Catalog {
    /// Returns whether `node` is marked as dead.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.failures.dead.contains(&node)
    }

    /// Returns whether `node` is marked as dead and has no replicas left.
    pub(crate) fn is_replaced(&self, node: NodeId) -> bool {
        self.is_dead(node) && self.replacement_progress(node) == ReplacementProgress::default()
    }

    /// Returns the nodes of a zone that may receive new replicas: the eligible nodes that are not
    /// marked as dead.
    pub fn live_nodes(&self, zone: ZoneId) -> impl Iterator<Item = NodeId> {
        let eligible = self.eligible_nodes(zone).map(|(node, _)| node);
        eligible.filter(|node| !self.is_dead(*node))
    }

    /// Returns the nodes of a zone that have joined the cluster, including draining and dead ones.
    pub(crate) fn joined_nodes(&self, zone: ZoneId) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.iter();
        nodes.filter_map(move |(node, record)| {
            (record.zone == zone && !record.is_pending_join()).then_some(*node)
        })
    }

    /// Returns whether `node` may be marked as dead: it is not under maintenance, and its zone is
    /// below the limit of dead nodes.
    pub(crate) fn can_mark_dead(&self, node: NodeId) -> bool {
        let Some(record) = self.nodes.get(&node) else {
            return false;
        };
        let zone = || self.joined_nodes(record.zone);
        let marked = zone().filter(|other| self.is_dead(*other)).count();
        self.failures.dead_after_ms > 0
            && !record.is_pending_join()
            && !self.is_dead(node)
            && !self.failures.holds.contains_key(&node)
            && marked < zone().count().div_ceil(DEAD_SHARE_DIVISOR)
    }

    /// Returns the nodes that could take over the replica of `group` on `node`: the live nodes of
    /// the same zone that are not among the group's target voters.
    pub(crate) fn spare_nodes<'a>(
        &'a self,
        group: &'a GroupRecord,
        node: NodeId,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let zone = self.nodes.get(&node).map(|record| record.zone);
        let live = zone.into_iter().flat_map(|zone| self.live_nodes(zone));
        live.filter(|spare| group.voters.iter().all(|voter| voter.node() != *spare))
    }

    /// Returns whether enough replicas of `group` are available to form a quorum. The leaving
    /// replicas count, because they vote until their move is complete.
    pub(crate) fn has_quorum(
        &self,
        group: &GroupRecord,
        is_available: impl Fn(NodeId) -> bool,
    ) -> bool {
        let members = group.voters.iter().copied();
        let members = members.chain(self.leaving_replicas(group.id));
        let available = members.filter(|member| is_available(member.node()));
        available.count() > group.voters.len() / 2
    }

    /// Returns the state of the replacement of the replicas on the dead node `node`.
    pub fn replacement_progress(&self, node: NodeId) -> ReplacementProgress {
        let mut progress = ReplacementProgress::default();
        let keyspaces = self.keyspaces.values();
        let groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
        for group in groups.filter(|group| self.member_on(group, node, 0).is_some()) {
            let is_target = group.voters.iter().any(|voter| voter.node() == node);
            let count = if !self.has_quorum(group, |member| !self.is_dead(member)) {
                &mut progress.without_quorum
            } else if is_target && self.spare_nodes(group, node).next().is_none() {
                &mut progress.without_spare
            } else {
                &mut progress.pending
            };
            *count = count.saturating_add(1);
        }
        for ((_, zone), mirror) in self.stored_mirrors() {
            let count = if self.live_nodes(*zone).count() < MIRROR_REPLICAS {
                &mut progress.without_spare
            } else {
                &mut progress.pending
            };
            *count = count.saturating_add(mirror.shards_on(node));
        }
        progress
    }
}
