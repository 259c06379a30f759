//! Messages that are relayed between two nodes that cannot reach each other directly.

use std::collections::BTreeMap;

use crate::api::peer_message::PeerMessage;
use crate::ids::NodeId;

/// Maps each node that this node cannot reach to a node that can reach it and relays messages.
pub type RelayRoutes = BTreeMap<NodeId, NodeId>;

/// A message that travels through one or two relay nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct RelayedMessage {
    /// The original sender.
    pub from: NodeId,
    /// The final recipient.
    pub to: NodeId,
    /// Whether a relay node that cannot reach the recipient either may use a second relay.
    pub can_relay_again: bool,
    /// The message, as it would be sent on a direct link. Never itself a relayed message.
    pub message: Box<PeerMessage>,
}
