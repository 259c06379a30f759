//! What each node has to offer to its groups: whether it should lead them, and what clients are refused meanwhile.
//!
//! A node whose disk runs full, or that is stopping, hands over what it leads (`consensus/handover`) and is handed nothing. Every node
//! tells the others how it is, so each core knows of all.
//!
//! What it is not: the measure. The driver says how full a disk is.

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
    /// A node has said how it is, this one too.
    pub(crate) fn learn_fitness(&mut self, node: NodeId, fitness: Fitness) {
        let unfit = Arc::make_mut(&mut self.unfit);
        match fitness {
            Fitness::Fit => unfit.remove(&node),
            Fitness::Low | Fitness::Full | Fitness::Stopping | Fitness::Damaged => {
                unfit.insert(node, fitness)
            }
        };
    }

    /// To every group. A node that drains is as one that is stopping.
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

    /// Begins to hand over what others should lead, a bounded number at once: each costs its group a moment without a leader.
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

    /// Whether this node's disk has room for nothing. What would be stored is dropped then, as a link may drop it: who sent it
    /// does so again, and this core goes on reading, which it could not while it waits for the engine to find room.
    pub(crate) fn is_full(&self, node: &Node) -> bool {
        self.unfit.get(&node.config.node) == Some(&Fitness::Full)
    }

    /// Returns the nodes that are in contact with a peer that this node is in contact with. Only core 0 tracks this.
    pub(crate) fn reached_by_peers(&self, node: &Node) -> BTreeSet<NodeId> {
        let nodes = || node.catalog.nodes.keys().copied();
        let is_reached =
            |other: &NodeId| nodes().any(|peer| self.hearing.is_heard_by(peer, *other));
        nodes().filter(is_reached).collect()
    }

    /// Whether this node's disk has no room to spare.
    pub(crate) fn has_little_room(&self, node: &Node) -> bool {
        let own = self.unfit.get(&node.config.node);
        matches!(own, Some(Fitness::Low | Fitness::Full))
    }
}

/// Whether every receiver writes down what this holds. What comes from another zone only a leader does.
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

/// Whether a leader would log this.
pub(crate) const fn is_merged(body: &Replication) -> bool {
    matches!(
        body,
        Replication::Effects { .. }
            | Replication::CompareStates { .. }
            | Replication::CompareRecalled { .. }
    )
}
