//! Caches the leader of each group. It is taken from this core's replica if there is one, and
//! otherwise from the responses of other nodes. No other component caches leaders.
//!
//! An entry may be stale. A node that is not the leader responds with the current one, and after a
//! timeout the next replica is tried.

use std::collections::BTreeMap;

use crate::api::request::Response;
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::node::Node;

/// The known or presumed leader of each group.
#[derive(Default)]
pub(super) struct Leaders {
    /// The leader according to each replica on this core.
    here: BTreeMap<GroupId, Option<NodeId>>,
    /// The last reported leader of each group that has no replica on this core.
    heard: BTreeMap<GroupId, NodeId>,
}

impl Desk {
    /// Records the leader according to a replica on this core, when the replica is opened or the
    /// leader changes.
    pub(crate) fn is_led_by(&mut self, group: GroupId, leader: Option<NodeId>) {
        self.leaders.here.insert(group, leader);
    }

    /// Removes the entry of a group whose replica was removed from this core.
    pub(crate) fn is_led_elsewhere(&mut self, group: GroupId) {
        self.leaders.here.remove(&group);
    }

    /// Returns the presumed leader of a group. For a group on this core, that is the leader that
    /// the replica knows. Otherwise it is the last reported leader, or else the nearest voter.
    pub(crate) fn leader(&self, node: &Node, group: GroupId) -> Option<NodeId> {
        if let Some(known) = self.leaders.here.get(&group) {
            return *known;
        }
        let voters = &node.placed(group)?.voters;
        let heard = self.leaders.heard.get(&group).copied();
        heard
            .filter(|heard| voters.iter().any(|voter| voter.node() == *heard))
            .or_else(|| node.nearest(group, |_| true))
    }

    /// Returns the presumed leader of a group, unless that is this core. Another core of this node
    /// is treated like another node.
    pub(crate) fn leader_elsewhere(&self, node: &Node, group: GroupId) -> Option<NodeId> {
        self.leader(node, group)
            .filter(|leader| !node.is_this_core(*leader, group))
    }

    /// Updates the cache from the response of a node that was presumed to lead `group`.
    pub(crate) fn learn_leader(
        &mut self,
        node: &Node,
        group: GroupId,
        asked: NodeId,
        answer: &Result<Response, Error>,
    ) {
        match answer {
            Ok(_) => self.believe(group, asked),
            Err(Error::NotLeader {
                leader: Some(leader),
            }) => self.believe(group, *leader),
            Err(error) if surely_leads_nothing(error) => self.believe_next(node, group, asked),
            Err(_) => {}
        }
    }

    /// Makes the voter after `target` the presumed leader, because `target` did not respond or
    /// knows no leader.
    pub(super) fn believe_next(&mut self, node: &Node, group: GroupId, asked: NodeId) {
        let Some(record) = node.placed(group) else {
            self.leaders.heard.remove(&group);
            return;
        };
        let mut voters = record.voters.iter().map(|voter| voter.node());
        let first = voters.clone().next();
        let after = voters.find(|voter| *voter == asked).and(voters.next());
        if let Some(next) = after.or(first) {
            self.believe(group, next);
        }
    }

    fn believe(&mut self, group: GroupId, leader: NodeId) {
        if !self.leaders.here.contains_key(&group) {
            self.leaders.heard.insert(group, leader);
        }
    }
}

impl Node {
    /// Returns whether a request for `group` that is sent to `node` would arrive at this core.
    pub(super) fn is_this_core(&self, node: NodeId, group: GroupId) -> bool {
        node == self.config.node && self.is_own_shard(group.shard)
    }

    /// Returns a voter of `group` that satisfies `is_eligible`: one in this node's zone if
    /// possible, and otherwise the first.
    pub(super) fn nearest(
        &self,
        group: GroupId,
        wanted: impl Fn(&NodeId) -> bool,
    ) -> Option<NodeId> {
        let zone = self.zone();
        let replicas = || {
            let voters = self.placed(group).into_iter();
            let nodes = voters.flat_map(|record| &record.voters);
            nodes.map(|voter| voter.node()).filter(&wanted)
        };
        let is_near = |node: &NodeId| {
            let record = self.catalog.nodes.get(node);
            record.is_some_and(|record| record.zone == zone)
        };
        replicas().find(is_near).or_else(|| replicas().next())
    }
}

/// Returns whether `error` shows that the responding node does not lead the requested group,
/// without naming another leader.
const fn surely_leads_nothing(error: &Error) -> bool {
    matches!(
        error,
        Error::NotLeader { leader: None }
            | Error::NoQuorum
            | Error::NotAdmitted
            | Error::KeyspaceNotFound
            | Error::Poisoned
    )
}
