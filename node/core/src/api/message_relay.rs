//! Messages that are relayed between two nodes that cannot reach each other directly.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::peer_message::PeerMessage;
use crate::ids::NodeId;

/// Maps each node that this node cannot reach to a node that can reach it and relays messages.
pub type RelayRoutes = BTreeMap<NodeId, NodeId>;

/// How this node sends messages to the peers that it cannot reach directly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerRoutes {
    /// The relay for each unreachable node that has one.
    pub relays: RelayRoutes,
    /// Whether some relay is in neither this node's zone nor that of its destination.
    pub uses_third_zone: bool,
    /// The nodes that neither this node nor a relay can reach. They may still be running, so this
    /// set only guides the choice among replicas, and no guarantee depends on it.
    pub down: BTreeSet<NodeId>,
}

/// A message that travels through one or two relay nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct RelayedMessage {
    /// The original sender.
    pub from: NodeId,
    /// The final recipient.
    pub to: NodeId,
    /// Whether a relay node that cannot reach the recipient either may use a second relay.
    pub can_relay_again: bool,
    /// Whether the original sender is short of disk space, which it otherwise reports only on direct
    /// links.
    pub is_short_of_space: Option<bool>,
    /// The message, as it would be sent on a direct link. Never itself a relayed message.
    pub message: Box<PeerMessage>,
}
