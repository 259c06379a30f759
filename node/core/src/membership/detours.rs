//! Relays messages for an unreachable node through a node that can reach it, in either the sender's
//! or the receiver's zone.
//!
//! Without this, a node that loses its links to the other zones would stop replicating its groups'
//! writes to them, and its mirrors and followers would fall behind for as long as the failure
//! lasts, even though the other nodes in its zone are fully connected. Transferring leadership to
//! those nodes would only help groups that have a replica there, and leaders would move whenever a
//! link flaps.
//!
//! ```text
//!  n1 --/ /-- n4          n1 cannot reach n4; n2 reports that it can
//!   |         |
//!  n2 ------- n4, n5      n1 sends RelayedMessage { from: n1, to: n4, message } to n2,
//!                         which forwards it
//! ```
//!
//! If two nodes are each partitioned from the other's zone, a message passes through two relays:
//! n1's neighbour reaches the other zone, and knows which node there reaches n4.
//!
//! Messages are never relayed through a third zone, so two zones that cannot reach each other stay
//! partitioned. Replication has its own path for that case (protocol rule 10), and a partition that
//! an operator has created stays in effect.
//!
//! Relaying is not reliable. Like a link, it can lose, duplicate and reorder messages.
//!
//! Invariant: hellos and their responses are never relayed, because they measure direct
//! reachability (`reachability`).

use std::sync::Arc;

use meridian_causal::ZoneId;

use super::Members;
use super::hearing::Hearing;
use crate::api::address;
use crate::api::detour::{Detour, Detours};
use crate::api::fitness::Unfit;
use crate::api::message::PeerMessage;
use crate::catalog::Catalog;
use crate::catalog::level::Level;
use crate::desk::Desk;
use crate::ids::NodeId;
use crate::limits::NODES_MAX;
use crate::node::Node;

/// Returns whether every node supports relayed messages, so that hellos may list the nodes that
/// their sender cannot reach.
pub(super) fn are_known(catalog: &Catalog) -> bool {
    catalog.level >= Level::AGREED_TIME
}

/// Chooses a relay for each node that is unreachable from `own`. Nodes for which there is no relay
/// are omitted.
fn find(catalog: &Catalog, own: NodeId, hearing: &Hearing, unfit: &Unfit) -> Detours {
    let detour = |to: NodeId| {
        let able = able_to_reach(catalog, own, to, hearing);
        Some((to, one_of(&able, to, unfit)?))
    };
    hearing.unheard().filter_map(detour).collect()
}

/// Returns the nodes that can relay messages from `own` to the unreachable node `to`.
fn able_to_reach(catalog: &Catalog, own: NodeId, to: NodeId, hearing: &Hearing) -> Vec<NodeId> {
    let zone_of = |node| catalog.nodes.get(&node).map(|record| record.zone);
    let (Some(here), Some(there)) = (zone_of(own), zone_of(to)) else {
        return Vec::new();
    };
    let nodes = |zone: ZoneId| {
        let nodes = catalog.nodes.iter();
        nodes.filter_map(move |(node, record)| (record.zone == zone).then_some(*node))
    };
    let beside = nodes(here).chain(nodes(there));
    let hear_it: Vec<NodeId> = beside
        .filter(|node| hearing.is_heard_by(*node, to))
        .collect();
    if !hear_it.is_empty() || nodes(there).any(|node| node == own || hearing.hears(node)) {
        return hear_it;
    }
    let hears_any = |node: &NodeId| nodes(there).any(|other| hearing.is_heard_by(*node, other));
    nodes(here).filter(hears_any).collect()
}

/// Chooses the relay for `to` from `candidates`. The choice depends on `to`, so that no single node
/// relays all traffic. If possible, nodes that are shutting down or have disk problems are avoided.
fn one_of(able: &[NodeId], to: NodeId, unfit: &Unfit) -> Option<NodeId> {
    let is_fit = |node: &&NodeId| !unfit.contains_key(node);
    let fit: Vec<NodeId> = able.iter().filter(is_fit).copied().collect();
    let from = if fit.is_empty() { able } else { &fit };
    let turn = usize::try_from(to.0).unwrap_or(0).checked_rem(from.len())?;
    from.get(turn).copied()
}

impl Members {
    /// Recomputes the relay routes on core 0 after a reachability check.
    ///
    /// The feature level is not checked, because this node's catalog may be outdated. If peers list
    /// their unreachable nodes in hellos, all nodes support relaying.
    pub(super) fn find_detours(&mut self, node: &Node, desk: &mut Desk) {
        let found = find(&node.catalog, node.config.node, &self.hearing, &self.unfit);
        let nodes = &node.catalog.nodes;
        self.strangers.retain(|other, _| !nodes.contains_key(other));
        if *self.detours != found && !node.config.planted.no_detours.is_on() {
            self.detours = Arc::new(found);
            desk.out.detours = Some(Arc::clone(&self.detours));
        }
    }

    /// Returns the relay for messages to `to`, or `None` if they are sent directly.
    fn detour_to(&self, node: &Node, to: NodeId) -> Option<NodeId> {
        let known = self.detours.get(&to);
        let is_stranger = || !node.catalog.nodes.contains_key(&to);
        let answered = || self.strangers.get(&to).filter(|_| is_stranger());
        known.or_else(answered).copied()
    }

    /// Redirects all outgoing messages for unreachable nodes to their relays. Must be called before
    /// every point at which a driver may collect the outgoing messages.
    pub(crate) fn take_detours(&self, node: &Node, desk: &mut Desk) {
        if self.detours.is_empty() && self.strangers.is_empty() {
            return;
        }
        let messages = std::mem::take(&mut desk.out.messages).into_iter();
        let messages = messages.map(|(to, message)| self.on_its_way(node, to, message));
        desk.out.messages = messages.collect();
    }

    /// Returns the next hop of a message for `to`, and the message to send there, wrapped for
    /// relaying if needed.
    fn on_its_way(&self, node: &Node, to: NodeId, message: PeerMessage) -> (NodeId, PeerMessage) {
        let Some(by) = self.detour_to(node, to) else {
            return (to, message);
        };
        let detour = match message {
            PeerMessage::Admission(_) | PeerMessage::Detour(Detour { again: false, .. }) => {
                return (to, message);
            }
            PeerMessage::Detour(detour) => Detour {
                again: false,
                ..detour
            },
            PeerMessage::Raft { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::Forwarded { .. }
            | PeerMessage::Replication { .. }
            | PeerMessage::RaftSnapshot { .. } => Detour {
                from: node.config.node,
                to,
                again: true,
                message: Box::new(address::outgoing(
                    message,
                    u64::from(node.config.core_index),
                )),
            },
        };
        (by, PeerMessage::Detour(detour))
    }

    /// Handles a relayed message received from the node `via`. If the message is for this node,
    /// returns its original sender and its content. Otherwise forwards it and returns `None`.
    pub(crate) fn detoured(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        by: NodeId,
        detour: Detour,
    ) -> Option<(NodeId, PeerMessage)> {
        // Links from a removed node are rejected, so its relayed messages are dropped too.
        if node.catalog.has_removed(detour.from) {
            return None;
        }
        if detour.to != node.config.node {
            let message = (detour.to, PeerMessage::Detour(detour));
            desk.out.messages.push(message);
            return None;
        }
        let is_stranger = !node.catalog.nodes.contains_key(&detour.from);
        if is_stranger && self.strangers.len() < NODES_MAX {
            self.strangers.insert(detour.from, by);
        }
        Some((detour.from, address::as_known(*detour.message)))
    }
}
