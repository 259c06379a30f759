//! Tracks the condition of each node, which determines whether the node should lead groups and
//! which client requests it rejects.
//!
//! A node that is running out of disk space or is shutting down transfers its leaderships to other
//! nodes (`consensus::leader_transfer`), and no leadership is transferred to it. Every node sends
//! its condition to the others, so each core knows the condition of all nodes.
//!
//! Disk usage is measured by the driver, not here.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft::eraftpb::MessageType;

use crate::api::fitness::Fitness;
use crate::api::message::{PeerMessage, RaftSnapshot, Replication};
use crate::ids::{GroupId, NodeId};
use crate::limits::HANDOVERS_MAX;
use crate::membership::Members;
use crate::node::Node;
use crate::replica::groups::Groups;

impl Members {
    /// Records the condition that a node has reported. The node may be this one.
    pub(crate) fn learn_fitness(&mut self, node: NodeId, fitness: Fitness) {
        let unfit = Arc::make_mut(&mut self.unfit);
        match fitness {
            Fitness::Fit => unfit.remove(&node),
            Fitness::Low | Fitness::Full | Fitness::Stopping | Fitness::Damaged => {
                unfit.insert(node, fitness)
            }
        };
    }

    /// Passes the current set of ineligible nodes to every group. A draining node is treated like
    /// one that is shutting down.
    pub(crate) fn share_fitness(&self, node: &Node, groups: &mut Groups) {
        let mut unfit = Arc::clone(&self.unfit);
        for drained in &node.catalog.members.draining {
            if !unfit.contains_key(drained) {
                Arc::make_mut(&mut unfit).insert(*drained, Fitness::Stopping);
            }
        }
        for group in groups.groups_mut() {
            group.unfit = Arc::clone(&unfit);
        }
    }

    /// Starts leadership transfers for the groups that another node should lead. The number of
    /// concurrent transfers is limited, because each one briefly leaves its group without a leader.
    pub(crate) fn tick_handovers(&self, node: &Node, groups: &mut Groups, awake: &[GroupId]) {
        self.share_fitness(node, groups);
        let under_way = awake.iter().filter_map(|id| groups.group(*id));
        let under_way = under_way.filter(|group| group.is_handing_over());
        let mut left = HANDOVERS_MAX.saturating_sub(under_way.count());
        for id in awake {
            let group = groups.group_mut(*id);
            if group.is_some_and(|group| group.hand_over(left > 0)) {
                left = left.saturating_sub(1);
                groups.active.insert(*id);
            }
        }
    }

    /// Returns whether this node's disk is completely full.
    ///
    /// Messages that would have to be stored are then dropped, as a link could drop them, and their
    /// senders retry. This lets the core keep serving reads, which it could not do while blocked on
    /// the engine waiting for free space.
    pub(crate) fn is_full(&self, node: &Node) -> bool {
        self.unfit.get(&node.config.node) == Some(&Fitness::Full)
    }

    /// Returns the nodes that are in contact with a peer that this node is in contact with. Only
    /// core 0 tracks this.
    pub(crate) fn reached_by_peers(&self, node: &Node) -> BTreeSet<NodeId> {
        let nodes = || node.catalog.nodes.keys().copied();
        let is_reached =
            |other: &NodeId| nodes().any(|peer| self.hearing.is_heard_by(peer, *other));
        nodes().filter(is_reached).collect()
    }

    /// Returns whether this node's disk is low on space or full.
    pub(crate) fn has_little_room(&self, node: &Node) -> bool {
        let own = self.unfit.get(&node.config.node);
        matches!(own, Some(Fitness::Low | Fitness::Full))
    }
}

/// Returns whether every receiver of this message writes its content to disk. Replication messages
/// from another zone are excluded, because only a leader stores them.
pub(crate) fn is_stored(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft { message, .. } => {
            let is_snapshot = message.msg_type == i32::from(MessageType::MsgSnapshot);
            is_snapshot || !message.entries.is_empty()
        }
        PeerMessage::RaftSnapshot { body, .. } => matches!(body, RaftSnapshot::Page { .. }),
        PeerMessage::Replication { .. }
        | PeerMessage::Forward { .. }
        | PeerMessage::Forwarded { .. }
        | PeerMessage::Admission(_)
        | PeerMessage::Detour(_) => false,
    }
}

/// Returns whether a leader would append the content of this replication message to its log.
pub(crate) const fn is_merged(body: &Replication) -> bool {
    matches!(
        body,
        Replication::Effects { .. }
            | Replication::CompareStates { .. }
            | Replication::CompareRecalled { .. }
    )
}
