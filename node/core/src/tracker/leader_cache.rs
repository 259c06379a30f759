//! Caches the leader of each group. It is taken from this core's replica if there is one, and
//! otherwise from the responses of other nodes. No other component caches leaders.
//!
//! An entry may be stale. A node that is not the leader responds with the current one, and after a
//! timeout the next replica is tried. An entry that names a node that is down is ignored.

use std::collections::BTreeMap;

use crate::api::request::Response;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::node_context::NodeContext;
use crate::tracker::RequestTracker;

/// The known or presumed leader of each group.
#[derive(Default)]
pub(super) struct LeaderCache {
    /// The leader according to each replica on this core.
    local: BTreeMap<GroupId, Option<NodeId>>,
    /// The last reported leader of each group that has no replica on this core.
    hints: BTreeMap<GroupId, NodeId>,
}

impl LeaderCache {
    /// Returns the leader according to this core's replica of `group`.
    pub(super) fn local_leader(&self, group: GroupId) -> Option<NodeId> {
        *self.local.get(&group)?
    }
}

impl RequestTracker {
    /// Records the leader according to a replica on this core, when the replica is opened or the
    /// leader changes.
    pub(crate) fn set_local_leader(&mut self, group: GroupId, leader: Option<NodeId>) {
        self.leaders.local.insert(group, leader);
    }

    /// Removes the entry of a group whose replica was removed from this core.
    pub(crate) fn remove_local_leader(&mut self, group: GroupId) {
        self.leaders.local.remove(&group);
    }

    pub(super) fn has_local_replica(&self, group: GroupId) -> bool {
        self.leaders.local.contains_key(&group)
    }

    /// Returns the presumed leader of a group. For a group on this core, that is the leader that
    /// the replica knows. Otherwise it is the last reported leader, the voter on which
    /// leaders gather, or else the nearest voter that is up, preferably one that is not stopping.
    pub(crate) fn presumed_leader(&self, node: &NodeContext, group: GroupId) -> Option<NodeId> {
        if let Some(known) = self.leaders.local.get(&group) {
            return *known;
        }
        let record = node.group_record(group)?;
        let voters = &record.voters;
        let hint = self.leaders.hints.get(&group).copied();
        let is_up = |voter: &NodeId| !node.is_down(*voter);
        let stays_up = |voter: &NodeId| is_up(voter) && !self.avoided_nodes.contains(voter);
        hint.filter(|hint| is_up(hint) && voters.iter().any(|voter| voter.node() == *hint))
            .or_else(|| Some(node.catalog.gathered_leader(record)?.node()).filter(stays_up))
            .or_else(|| node.nearest_voter(group, stays_up))
            .or_else(|| node.nearest_voter(group, is_up))
            .or_else(|| node.nearest_voter(group, |_| true))
    }

    /// Returns the presumed leader of a group, unless that is this core. Another core of this node
    /// is treated like another node.
    pub(crate) fn remote_leader(&self, node: &NodeContext, group: GroupId) -> Option<NodeId> {
        self.presumed_leader(node, group)
            .filter(|leader| !node.is_this_core(*leader, group))
    }

    /// Updates the cache from the response of a node that was presumed to lead `group`.
    pub(crate) fn learn_leader(
        &mut self,
        node: &NodeContext,
        group: GroupId,
        target: NodeId,
        result: &Result<Response, Error>,
    ) {
        match result {
            Ok(_) => self.set_leader_hint(group, target),
            Err(Error::NotLeader {
                leader: Some(leader),
            }) => self.set_leader_hint(group, *leader),
            Err(error) if implies_not_leader(error) => self.try_next_voter(node, group, target),
            Err(_) => {}
        }
    }

    /// Makes the next live voter after `target` the presumed leader, because `target` did not respond or
    /// knows no leader.
    pub(super) fn try_next_voter(&mut self, node: &NodeContext, group: GroupId, target: NodeId) {
        let Some(record) = node.group_record(group) else {
            self.leaders.hints.remove(&group);
            return;
        };
        let voters = record.voters.iter().map(|voter| voter.node());
        let later = voters.clone().skip_while(|voter| *voter != target).skip(1);
        let mut candidates = later.chain(voters);
        let live = candidates.clone().find(|voter| !node.is_down(*voter));
        if let Some(next) = live.or_else(|| candidates.next()) {
            self.set_leader_hint(group, next);
        }
    }

    fn set_leader_hint(&mut self, group: GroupId, leader: NodeId) {
        if !self.leaders.local.contains_key(&group) {
            self.leaders.hints.insert(group, leader);
        }
    }
}

impl NodeContext {
    /// Returns whether a request for `group` that is sent to `node` would arrive at this core.
    pub(super) fn is_this_core(&self, node: NodeId, group: GroupId) -> bool {
        node == self.config.node && self.is_own_shard(group.shard)
    }

    /// Returns a voter of `group` that satisfies `is_eligible`: one in this node's zone if
    /// possible, and otherwise the first.
    fn nearest_voter(
        &self,
        group: GroupId,
        is_eligible: impl Fn(&NodeId) -> bool,
    ) -> Option<NodeId> {
        let replicas = || {
            let voters = self.group_record(group).into_iter();
            let nodes = voters.flat_map(|record| &record.voters);
            nodes.map(|voter| voter.node()).filter(&is_eligible)
        };
        let in_zone = replicas().find(|node| self.is_in_own_zone(*node));
        in_zone.or_else(|| replicas().next())
    }
}

/// Returns whether `error` shows that the responding node does not lead the requested group,
/// without naming another leader.
pub(crate) const fn implies_not_leader(error: &Error) -> bool {
    matches!(
        error,
        Error::NotLeader { leader: None }
            | Error::NoQuorum
            | Error::NotAdmitted
            | Error::KeyspaceNotFound
            | Error::Poisoned
    )
}
