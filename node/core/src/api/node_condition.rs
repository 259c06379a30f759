//! The condition of a node, which determines the writes that it accepts and whether it should lead
//! groups.

use std::collections::BTreeMap;

use meridian_causal::Content;

use crate::api::transaction::TransactionAction;
use crate::ids::NodeId;

/// The condition of a node: healthy, short of disk space, slow, stopping or damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeCondition {
    /// The node has no known problem.
    #[default]
    Healthy,
    /// The disk has enough free space for deletes, replication and repairs, but not for client
    /// puts.
    DiskLow,
    /// The disk has no free space for any write. The node still serves reads, votes and receives
    /// messages.
    DiskFull,
    /// The node is about to shut down.
    Stopping,
    /// The store contains a damaged value. The node accepts all requests, but other nodes should
    /// lead.
    Damaged,
    /// The disk is close to `DiskLow`. The node accepts all requests and may lead, but planned
    /// operations copy no data to it.
    DiskTight,
    /// The disk is much slower than those of the node's peers, or the node reaches them only through other
    /// zones. It accepts all requests, but other nodes should lead.
    Slow,
}

impl NodeCondition {
    /// Returns whether planned operations must not copy data to a node in this condition.
    pub const fn is_short_of_space(self) -> bool {
        matches!(self, Self::DiskTight | Self::DiskLow | Self::DiskFull)
    }
}

/// The nodes that are not healthy, each with its condition.
pub(crate) type UnhealthyNodes = BTreeMap<NodeId, NodeCondition>;

/// Returns whether any of the actions puts a value, and so increases disk usage.
pub(crate) fn needs_disk_space<'a>(
    actions: impl IntoIterator<Item = &'a TransactionAction>,
) -> bool {
    let is_put = |action: &TransactionAction| match action {
        TransactionAction::Get { .. } => false,
        TransactionAction::Write { content, .. } => *content != Content::Tombstone,
    };
    actions.into_iter().any(is_put)
}
