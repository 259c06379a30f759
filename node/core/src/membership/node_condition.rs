//! Tracks the condition of each node (healthy, low on disk, full, stopping or damaged), which
//! determines whether the node should lead groups and which client requests it rejects.
//!
//! A node that is running out of disk space or is shutting down transfers its leaderships to other
//! nodes (`consensus::leadership::transfer`), and no leadership is transferred to it. Every node
//! sends its condition to the others, so each core knows the condition of all nodes.
//!
//! Disk usage is measured by the driver (the code that runs the core and does its I/O), not here.

use std::sync::Arc;

use raft::eraftpb::MessageType;

use crate::api::node_condition::NodeCondition;
use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage, ReplicationMessage};
use crate::ids::{GroupId, NodeId};
use crate::limits::LEADER_TRANSFERS_MAX;
use crate::membership::Membership;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;

impl Membership {
    /// Records the condition, such as low disk space, that a node has reported. The node may be
    /// this one.
    pub(crate) fn record_condition(&mut self, node: NodeId, condition: NodeCondition) {
        let ineligible = Arc::make_mut(&mut self.ineligible);
        match condition {
            NodeCondition::Healthy | NodeCondition::DiskTight => ineligible.remove(&node),
            NodeCondition::DiskLow
            | NodeCondition::DiskFull
            | NodeCondition::Stopping
            | NodeCondition::Slow
            | NodeCondition::Damaged => ineligible.insert(node, condition),
        };
    }

    /// Passes to every group the nodes that should not be leaders because they are unhealthy or
    /// shutting down. A draining node is treated like one that is shutting down.
    pub(crate) fn share_conditions(&self, node: &NodeContext, groups: &mut Groups) {
        let mut ineligible = Arc::clone(&self.ineligible);
        for draining in &node.catalog.members.draining {
            if !ineligible.contains_key(draining) {
                Arc::make_mut(&mut ineligible).insert(*draining, NodeCondition::Stopping);
            }
        }
        for group in groups.groups_mut() {
            group.ineligible_nodes = Arc::clone(&ineligible);
        }
    }

    /// Starts leadership transfers for the groups that another node should lead. The number of
    /// concurrent transfers is limited, because each one briefly leaves its group without a leader.
    pub(crate) fn tick_leader_transfers(
        node: &NodeContext,
        groups: &mut Groups,
        awake: &[GroupId],
    ) {
        let in_progress = awake.iter().filter_map(|id| groups.group(*id));
        let in_progress = in_progress.filter(|group| group.is_transferring_leadership());
        let mut transfers_left = LEADER_TRANSFERS_MAX.saturating_sub(in_progress.count());
        for id in awake {
            let group = groups.group_mut(*id);
            if group
                .is_some_and(|group| group.tick_leader_transfer(&node.catalog, transfers_left > 0))
            {
                transfers_left = transfers_left.saturating_sub(1);
                groups.active.insert(*id);
            }
        }
    }

    /// Returns whether this node's disk is low on space or full.
    pub(crate) fn is_low_on_disk(&self, node: &NodeContext) -> bool {
        let condition = self.ineligible.get(&node.config.node);
        matches!(
            condition,
            Some(NodeCondition::DiskLow | NodeCondition::DiskFull)
        )
    }
}

/// Returns whether this node must drop a message, because it has no disk space for its content.
/// Replication messages from another zone are not covered, because only a leader stores them.
///
/// The control group's log is always stored. It is small, and carries the commands that free space.
pub(crate) fn lacks_space_for(node: &NodeContext, message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft { group, message } => {
            let is_snapshot = message.msg_type == i32::from(MessageType::MsgSnapshot);
            let is_stored = is_snapshot || !message.entries.is_empty();
            node.is_disk_full() && is_stored && *group != GroupId::CONTROL
        }
        PeerMessage::RaftSnapshot { group, body } => {
            matches!(body, RaftSnapshotMessage::Page { .. })
                && (!node.can_store_snapshot(*group) || node.is_snapshot_paused(*group))
        }
        PeerMessage::Replication { .. }
        | PeerMessage::Forward { .. }
        | PeerMessage::ForwardResponse { .. }
        | PeerMessage::FastPath { .. }
        | PeerMessage::Pulse(_)
        | PeerMessage::Admission(_)
        | PeerMessage::Relayed(_) => false,
    }
}

/// Returns whether a leader would append the content of this replication message to its log.
pub(crate) const fn is_logged_by_leader(body: &ReplicationMessage) -> bool {
    matches!(
        body,
        ReplicationMessage::Effects { .. }
            | ReplicationMessage::CheckTombstones { .. }
            | ReplicationMessage::AntiEntropyDifferences { .. }
            | ReplicationMessage::AntiEntropyCopied { .. }
            | ReplicationMessage::AntiEntropyStates { .. }
            | ReplicationMessage::AntiEntropyOpIds { .. }
    )
}
