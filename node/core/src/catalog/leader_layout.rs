//! The layouts of a keyspace's leaders, and the changes that determine which applies.

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The distribution of a keyspace's leaders over the nodes of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderLayout {
    /// As few nodes as possible lead.
    Gathered,
    /// Every node leads an equal share.
    Spread,
}

/// A change to what determines the layout of leaders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderChange {
    /// Fixes the layout of a keyspace.
    Pin {
        /// The keyspace's name.
        name: String,
        /// The layout, or `None` to let the load decide.
        layout: Option<LeaderLayout>,
    },
    /// A node's report on its own load.
    Load {
        /// The node.
        node: NodeId,
        /// Whether the leaders in its zone should be spread.
        is_busy: bool,
    },
}
