//! Who leads a group: what this core's own replica knows, else what other nodes have said. Nothing else remembers it.
//!
//! A belief may be wrong: whoever is asked in vain names the leader, and after silence the next replica is asked.

use std::collections::BTreeMap;

use crate::api::request::Response;
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::node::Node;

/// Who leads each group.
#[derive(Default)]
pub(super) struct Leaders {
    /// What the replicas of this core know.
    here: BTreeMap<GroupId, Option<NodeId>>,
    /// Of other groups: who was last heard to.
    heard: BTreeMap<GroupId, NodeId>,
}

impl Desk {
    /// A group of this core has another leader, or is opened here.
    pub(crate) fn is_led_by(&mut self, group: GroupId, leader: Option<NodeId>) {
        self.leaders.here.insert(group, leader);
    }

    /// A group is no longer here.
    pub(crate) fn is_led_elsewhere(&mut self, group: GroupId) {
        self.leaders.here.remove(&group);
    }

    /// The node believed to lead a group: known for a group of this core, else the last that was heard of, else the nearest replica.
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

    /// The same, unless it is this very core. Another core of this node is asked like another node.
    pub(crate) fn leader_elsewhere(&self, node: &Node, group: GroupId) -> Option<NodeId> {
        self.leader(node, group)
            .filter(|leader| !node.is_this_core(*leader, group))
    }

    /// A node that was believed to lead has answered.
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

    /// A node that was believed to lead said nothing, or knows nobody: the next replica is asked.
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
    /// Whether a group is asked here when a node is asked.
    pub(super) fn is_this_core(&self, node: NodeId, group: GroupId) -> bool {
        node == self.config.node && self.is_own_shard(group.shard)
    }

    /// A replica of this node's zone, else the first of the group, of those that are wanted.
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

/// Whether a node that says this leads no group that it is asked for.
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
