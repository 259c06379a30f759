//! Reports which replicas have all their data and which do not, for the groups that this core leads
//! and the mirrors on this node.

use crate::api::replica_health::{ReplicaHealth, is_expected_group};
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{NodeId, ReplicaId};
use crate::membership::rebalance::target_members;
use crate::node_context::NodeContext;

impl Core {
    /// Returns this core's report on complete and missing replicas. `api::replica_health` describes
    /// how the reports of all cores and nodes are combined.
    pub fn replica_health(&self) -> ReplicaHealth {
        let node = &self.node;
        let mut health = ReplicaHealth {
            revision: node.catalog.revision,
            ..ReplicaHealth::default()
        };
        let groups = self.groups.groups();
        for group in groups.filter(|group| is_expected_group(&node.catalog, group.id)) {
            // Only the replica itself knows that it cannot vote.
            if group.is_vote_held() && !group.is_leader() && !group.is_witness() {
                health.add_missing(group.id.keyspace, node.config.node, 1);
            }
            let Some(missing) = incomplete_nodes(group, node) else {
                continue;
            };
            health.led = health.led.saturating_add(1);
            health.complete = health
                .complete
                .saturating_add(usize::from(missing.is_empty()));
            health.fragile = health
                .fragile
                .saturating_add(usize::from(needs_every_disk(group, node)));
            for other in missing {
                health.add_missing(group.id.keyspace, other, 1);
            }
        }
        for keyspace in self.mirrors.unfilled_shards(node) {
            health.add_missing(keyspace, node.config.node, 1);
        }
        health
    }
}

/// Returns whether a group that this core leads would not survive the loss of one more disk.
fn needs_every_disk(group: &Group, node: &NodeContext) -> bool {
    let initial_voters = target_members(&node.catalog, group.id).initial_voters;
    group.is_fragile(&initial_voters) && !node.config.injected_bugs.report_planned_replicas.is_on()
}

/// Returns the nodes that should have a complete replica of the group but are not known to. Returns
/// `None` unless this replica is the leader and has applied an entry of its term.
fn incomplete_nodes(group: &Group, node: &NodeContext) -> Option<Vec<NodeId>> {
    if !group.has_applied_in_term() {
        return None;
    }
    if node.config.injected_bugs.report_planned_replicas.is_on() {
        return Some(Vec::new());
    }
    let target = target_members(&node.catalog, group.id);
    // If the leader itself is missing data, so is every follower.
    let leader_incomplete = group.disk_lost || group.is_quarantined();
    let voters = target.voters.iter().copied();
    let is_complete = |voter| group.is_healthy_voter(voter) && group.is_filled_on(voter);
    let missing = voters.filter(|voter| leader_incomplete || !is_complete(*voter));
    let missing: Vec<ReplicaId> = missing.collect();
    // Until the last configuration change is confirmed, replicas that lose power could forget the
    // newest voter, so that voter counts as missing.
    let newest = target.voters.iter().max_by_key(|voter| voter.generation());
    let newest = newest.filter(|_| missing.is_empty() && !group.has_confirmed_members(&target));
    let missing = missing.iter().chain(newest);
    Some(missing.map(|replica| replica.node()).collect())
}
