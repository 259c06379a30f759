//! Messages for a node that is not heard go by way of a neighbour that hears it: one of this node's zone, or of the other's.
//!
//! *Else:* one node of a zone loses its link to the other zones. What its groups write reaches nobody there, and what it mirrors or
//! follows grows old, for as long as that lasts, though the nodes beside it hear everybody. That the lead moved to them would help groups
//! that have a replica there, and would have leaders wander with every link that flaps.
//!
//! ```text
//!  n1 --/ /-- n4          n1 does not hear n4; n2 says that it does
//!   |         |
//!  n2 ------- n4, n5      n1: Detour { from: n1, to: n4, message } to n2, which sends it on
//! ```
//!
//! Where two nodes are cut off, each from the other's zone, a message goes by way of two: n1's neighbour hears the zone, and knows who
//! there hears n4.
//!
//! Zones that do not hear one another have no detour: a third one passes no messages on. Replication has its own way there (protocol
//! rule 10), and a cut that an operator has made stays one.
//!
//! What it is not: reliable. Links lose, repeat and reorder, and so does a detour.
//!
//! Invariant: a hello and its answer never take a detour, as they tell who is heard (`hearing`).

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

/// Whether every node knows what a detour is, so that hellos may say whom their sender does not hear.
pub(super) fn are_known(catalog: &Catalog) -> bool {
    catalog.level >= Level::AGREED_TIME
}

/// By way of whom each node is reached that is not heard here, as far as there is a way.
fn find(catalog: &Catalog, own: NodeId, hearing: &Hearing, unfit: &Unfit) -> Detours {
    let detour = |to: NodeId| {
        let able = able_to_reach(catalog, own, to, hearing);
        Some((to, one_of(&able, to, unfit)?))
    };
    hearing.unheard().filter_map(detour).collect()
}

/// Who can pass on what `own` has for a node that it does not hear.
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

/// Another one for each node that is reached so, that none has to pass all on; of those that are not about to end, nor wait for their
/// disks, if there are any.
fn one_of(able: &[NodeId], to: NodeId, unfit: &Unfit) -> Option<NodeId> {
    let is_fit = |node: &&NodeId| !unfit.contains_key(node);
    let fit: Vec<NodeId> = able.iter().filter(is_fit).copied().collect();
    let from = if fit.is_empty() { able } else { &fit };
    let turn = usize::try_from(to.0).unwrap_or(0).checked_rem(from.len())?;
    from.get(turn).copied()
}

impl Members {
    /// At core 0, after a look at who is heard. The own catalog may be behind: where others say whom they hear, all know of detours.
    pub(super) fn find_detours(&mut self, node: &Node, desk: &mut Desk) {
        let found = find(&node.catalog, node.config.node, &self.hearing, &self.unfit);
        let nodes = &node.catalog.nodes;
        self.strangers.retain(|other, _| !nodes.contains_key(other));
        if *self.detours != found && !node.config.planted.no_detours.is_on() {
            self.detours = Arc::new(found);
            desk.out.detours = Some(Arc::clone(&self.detours));
        }
    }

    /// By way of whom a node is reached, if not directly.
    fn detour_to(&self, node: &Node, to: NodeId) -> Option<NodeId> {
        let known = self.detours.get(&to);
        let is_stranger = || !node.catalog.nodes.contains_key(&to);
        let answered = || self.strangers.get(&to).filter(|_| is_stranger());
        known.or_else(answered).copied()
    }

    /// Whatever leaves for nodes that are not heard takes its detour. To be called whenever a driver may take messages out.
    pub(crate) fn take_detours(&self, node: &Node, desk: &mut Desk) {
        if self.detours.is_empty() && self.strangers.is_empty() {
            return;
        }
        let messages = std::mem::take(&mut desk.out.messages).into_iter();
        let messages = messages.map(|(to, message)| self.on_its_way(node, to, message));
        desk.out.messages = messages.collect();
    }

    /// A message, and the node that it is sent to.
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

    /// A message that `by` has passed on: what it holds for this node, and from whom; or it is passed on once more.
    pub(crate) fn detoured(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        by: NodeId,
        detour: Detour,
    ) -> Option<(NodeId, PeerMessage)> {
        // Links of a node that was removed are refused, and so is what it sends by way of others.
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
