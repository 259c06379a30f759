//! Reports which replicas are complete, for the groups that this core leads and the mirrors on this
//! node.

use crate::api::copies::{Copies, is_wanted};
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{NodeId, ReplicaId};
use crate::membership::moving::wanted_members;
use crate::node::Node;

impl Core {
    /// Returns this core's report on complete and missing replicas. `api::replica_health` describes
    /// how the reports of all cores and nodes are combined.
    pub fn copies(&self) -> Copies {
        let node = &self.node;
        let mut copies = Copies {
            revision: node.catalog.revision,
            reached_by_peers: self.members.reached_by_peers(node),
            ..Copies::default()
        };
        let groups = self.groups.groups();
        for group in groups.filter(|group| is_wanted(&node.catalog, group.id)) {
            let Some(missing) = missing(group, node) else {
                continue;
            };
            copies.led = copies.led.saturating_add(1);
            copies.whole = copies.whole.saturating_add(usize::from(missing.is_empty()));
            copies.fragile = copies
                .fragile
                .saturating_add(usize::from(needs_every_disk(group, node)));
            for other in missing {
                copies.lack(group.id.keyspace, other, 1);
            }
        }
        for keyspace in self.mirrors.unfilled(node) {
            copies.lack(keyspace, node.config.node, 1);
        }
        copies
    }
}

/// Returns whether a group that this core leads would not survive the loss of one more disk.
fn needs_every_disk(group: &Group, node: &Node) -> bool {
    let founders = wanted_members(&node.catalog, group.id).founders;
    group.is_fragile(&founders) && !node.config.planted.copies_by_plan.is_on()
}

/// Returns the nodes that should have a complete replica of the group but are not known to. Returns
/// `None` unless this replica is the leader and has applied an entry of its term.
fn missing(group: &Group, node: &Node) -> Option<Vec<NodeId>> {
    if !group.is_current() {
        return None;
    }
    if node.config.planted.copies_by_plan.is_on() {
        return Some(Vec::new());
    }
    let wanted = wanted_members(&node.catalog, group.id);
    // If the leader itself is missing data, so is every follower.
    let lacks_all = group.disk_lost || group.quarantined();
    let voters = wanted.voters.iter().copied();
    let missing = voters.filter(|voter| lacks_all || !group.knows_whole(*voter));
    let missing: Vec<ReplicaId> = missing.collect();
    // Until the last configuration change is confirmed, replicas that lose power could forget the
    // newest voter, so that voter counts as missing.
    let newest = wanted.voters.iter().max_by_key(|voter| voter.generation());
    let newest = newest.filter(|_| missing.is_empty() && !group.is_settled(&wanted));
    let missing = missing.iter().chain(newest);
    Some(missing.map(|replica| replica.node()).collect())
}
