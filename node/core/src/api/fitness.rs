//! What a node has to offer to its groups.

use std::collections::BTreeMap;

use meridian_causal::Content;

use crate::api::transaction::Action;
use crate::ids::NodeId;

/// How a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fitness {
    /// Nothing is amiss.
    #[default]
    Fit,
    /// Its disk has room for deletes, for replication and repairs, and not for what clients put.
    Low,
    /// Its disk has room for nothing. It goes on reading, voting and listening.
    Full,
    /// It is about to end.
    Stopping,
    /// Its store holds a damaged value. It accepts everything, but other nodes should lead.
    Damaged,
}

/// The nodes that are not fit.
pub(crate) type Unfit = BTreeMap<NodeId, Fitness>;

/// Whether any of these puts a value: it leaves more on the disk than before.
pub(crate) fn take_room<'a>(actions: impl IntoIterator<Item = &'a Action>) -> bool {
    let puts = |action: &Action| match action {
        Action::Get { .. } => false,
        Action::Write { content, .. } => *content != Content::Tombstone,
    };
    actions.into_iter().any(puts)
}
