//! The condition of a node, which determines the writes that it accepts and whether it should lead
//! groups.

use std::collections::BTreeMap;

use meridian_causal::Content;

use crate::api::transaction::Action;
use crate::ids::NodeId;

/// The condition of a node: healthy, short of disk space, stopping or damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fitness {
    /// The node has no known problem.
    #[default]
    Fit,
    /// The disk has enough free space for deletes, replication and repairs, but not for client
    /// puts.
    Low,
    /// The disk has no free space for any write. The node still serves reads, votes and receives
    /// messages.
    Full,
    /// The node is about to shut down.
    Stopping,
    /// The store contains a damaged value. The node accepts all requests, but other nodes should
    /// lead.
    Damaged,
}

/// The nodes that are not healthy, each with its condition.
pub(crate) type Unfit = BTreeMap<NodeId, Fitness>;

/// Returns whether any of the actions puts a value, and so increases disk usage.
pub(crate) fn take_room<'a>(actions: impl IntoIterator<Item = &'a Action>) -> bool {
    let puts = |action: &Action| match action {
        Action::Get { .. } => false,
        Action::Write { content, .. } => *content != Content::Tombstone,
    };
    actions.into_iter().any(puts)
}
