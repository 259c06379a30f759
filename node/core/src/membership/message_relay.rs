//! Relays messages for an unreachable node through a node that can reach it.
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
//! A node of a third zone relays only if neither the sender's nor the receiver's zone has a relay,
//! which is the case when the link between the two zones is cut, or a node is cut off from its own zone.
//! Such a relay doubles the timeouts, so a partition of the sender must not start one.
//!
//! Relaying is not reliable. Like a link, it can lose, duplicate and reorder messages.
//!
//! Invariant: hellos (heartbeats) and their responses are never relayed, because they measure
//! direct reachability (`reachability`).

use std::sync::Arc;

use meridian_causal::ZoneId;

use super::Membership;
use super::reachability::{REPORT_DELAY_MS_MAX, Reachability};
use crate::api::core_routing;
use crate::api::message_relay::{PeerRoutes, RelayRoutes, RelayedMessage};
use crate::api::node_condition::{NodeCondition, UnhealthyNodes};
use crate::api::peer_message::PeerMessage;
use crate::catalog::Catalog;
use crate::ids::{GroupId, NodeId};
use crate::limits::NODES_MAX;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::time::Now;
use crate::tracker::RequestTracker;

/// Chooses a relay for each node that is unreachable from `own`. Nodes for which there is no relay
/// are omitted.
fn compute_routes(
    catalog: &Catalog,
    own: NodeId,
    reachability: &Reachability,
    ineligible: &UnhealthyNodes,
    current: &RelayRoutes,
) -> RelayRoutes {
    let route = |to: NodeId| {
        let mut candidates = relay_candidates(catalog, own, to, reachability);
        if candidates.is_empty() {
            let nodes = catalog.nodes.keys().copied().filter(|node| {
                current.contains_key(&to) || reachability.has_failed_without(to, *node)
            });
            candidates.extend(nodes.filter(|node| reachability.can_peer_reach(*node, to)));
        }
        Some((to, choose_relay(&candidates, to, ineligible)?))
    };
    reachability.unreachable_nodes().filter_map(route).collect()
}

fn zone_of(catalog: &Catalog, node: NodeId) -> Option<ZoneId> {
    catalog.nodes.get(&node).map(|record| record.zone)
}

/// Returns the nodes of their own zones that can relay messages from `own` to the unreachable node `to`.
fn relay_candidates(
    catalog: &Catalog,
    own: NodeId,
    to: NodeId,
    reachability: &Reachability,
) -> Vec<NodeId> {
    let (Some(own_zone), Some(target_zone)) = (zone_of(catalog, own), zone_of(catalog, to)) else {
        return Vec::new();
    };
    let nodes = |zone: ZoneId| {
        let nodes = catalog.nodes.iter();
        nodes.filter_map(move |(node, record)| (record.zone == zone).then_some(*node))
    };
    let in_either_zone = nodes(own_zone).chain(nodes(target_zone));
    let one_hop: Vec<NodeId> = in_either_zone
        .filter(|node| reachability.can_peer_reach(*node, to))
        .collect();
    if !one_hop.is_empty()
        || nodes(target_zone).any(|node| node == own || reachability.is_reachable(node))
    {
        return one_hop;
    }
    let reaches_zone =
        |node: &NodeId| nodes(target_zone).any(|other| reachability.can_peer_reach(*node, other));
    nodes(own_zone).filter(reaches_zone).collect()
}

/// Chooses the relay for `to` from `candidates`. The choice depends on `to`, so that no single node
/// relays all traffic. If possible, nodes that are shutting down or have disk problems are avoided.
fn choose_relay(candidates: &[NodeId], to: NodeId, ineligible: &UnhealthyNodes) -> Option<NodeId> {
    let is_healthy = |node: &&NodeId| !ineligible.contains_key(node);
    let healthy: Vec<NodeId> = candidates.iter().filter(is_healthy).copied().collect();
    let pool = if healthy.is_empty() {
        candidates
    } else {
        &healthy
    };
    let index = usize::try_from(to.0).unwrap_or(0).checked_rem(pool.len())?;
    pool.get(index).copied()
}

impl Membership {
    /// Recomputes which node relays the messages for each unreachable node, and which nodes are
    /// down. Runs on core 0 after a reachability check, when a link connects or closes, and when a
    /// node that was down responds.
    pub(crate) fn update_peer_routes(
        &mut self,
        node: &mut NodeContext,
        tracker: &mut RequestTracker,
    ) {
        let mut relays = compute_routes(
            &node.catalog,
            node.config.node,
            &self.reachability,
            &self.ineligible,
            &node.routes.relays,
        );
        if node.config.injected_bugs.no_relays.is_on() {
            relays.clear();
        }
        let nodes = &node.catalog.nodes;
        self.unknown_node_relays
            .retain(|other, _| !nodes.contains_key(other));
        self.stopped_until_ns
            .retain(|other, _| nodes.contains_key(other));
        // A relay to a node that has just stopped is based on a peer's outdated report.
        let has_working_relay = |other: &NodeId| {
            let until_ns = self.stopped_until_ns.get(other);
            relays.contains_key(other) && until_ns.is_none_or(|until| *until <= node.now.mono_ns)
        };
        let silent = self.reachability.silent_nodes(node.now);
        let silent = silent.chain(self.stopped_until_ns.keys().copied());
        let down = silent.filter(|other| !has_working_relay(other)).collect();
        let zone = |other: NodeId| zone_of(&node.catalog, other);
        let is_third_zone = |(to, via): (&NodeId, &NodeId)| {
            ![zone(*to), zone(node.config.node)].contains(&zone(*via))
        };
        let routes = PeerRoutes {
            uses_third_zone: relays.iter().any(is_third_zone),
            relays,
            down,
        };
        if *node.routes != routes {
            Mark::RelayChanged
                .reach_if(!routes.relays.is_empty() && routes.relays != node.routes.relays);
            tracker.set_routes(node, Arc::new(routes));
            tracker.out.peer_routes = Some(Arc::clone(&node.routes));
        }
    }

    /// Records that the link from `peer` has connected or closed. If it closes after the peer has
    /// announced a stop, the peer is down without any missed heartbeat.
    pub(crate) fn record_connection(&mut self, peer: NodeId, is_connected: bool, now: Now) {
        if is_connected {
            self.stopped_until_ns.remove(&peer);
        } else if self.ineligible.get(&peer) == Some(&NodeCondition::Stopping) {
            let until_ns = now.after_ms(REPORT_DELAY_MS_MAX);
            self.stopped_until_ns.entry(peer).or_insert(until_ns);
        }
    }

    /// Returns the relay for messages to `to`, or `None` if they are sent directly.
    fn relay_for(&self, node: &NodeContext, to: NodeId) -> Option<NodeId> {
        let route = node.routes.relays.get(&to);
        let is_unknown = || !node.catalog.nodes.contains_key(&to);
        let return_route = || self.unknown_node_relays.get(&to).filter(|_| is_unknown());
        route.or_else(return_route).copied()
    }

    /// Redirects all outgoing messages for unreachable nodes to their relays. Must be called before
    /// every point at which the code that runs the core may collect the outgoing messages.
    pub(crate) fn relay_outgoing(&self, node: &NodeContext, tracker: &mut RequestTracker) {
        if node.routes.relays.is_empty() && self.unknown_node_relays.is_empty() {
            return;
        }
        let messages = std::mem::take(&mut tracker.out.messages).into_iter();
        let messages = messages.map(|(to, message)| self.route_message(node, to, message));
        tracker.out.messages = messages.collect();
    }

    /// Returns the next hop of a message for `to`, and the message to send there, wrapped for
    /// relaying if needed.
    fn route_message(
        &self,
        node: &NodeContext,
        to: NodeId,
        message: PeerMessage,
    ) -> (NodeId, PeerMessage) {
        let Some(via) = self.relay_for(node, to) else {
            return (to, message);
        };
        let zone = zone_of(&node.catalog, via)
            .filter(|zone| *zone != node.zone() && Some(*zone) != zone_of(&node.catalog, to));
        if zone.is_some_and(|zone| self.strict_responses.excludes(node, zone, to, &message)) {
            return (to, message);
        }

        let relayed = match message {
            PeerMessage::Admission(_)
            | PeerMessage::Relayed(RelayedMessage {
                can_relay_again: false,
                ..
            }) => {
                return (to, message);
            }
            PeerMessage::Relayed(relayed) => RelayedMessage {
                can_relay_again: false,
                ..relayed
            },
            PeerMessage::Raft { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardResponse { .. }
            | PeerMessage::Replication { .. }
            | PeerMessage::FastPath { .. }
            | PeerMessage::Pulse(_)
            | PeerMessage::RaftSnapshot { .. } => RelayedMessage {
                from: node.config.node,
                to,
                can_relay_again: true,
                is_short_of_space: Some(node.is_short_of_space()),
                message: Box::new(core_routing::outgoing(
                    message,
                    u64::from(node.config.core_index),
                )),
            },
        };
        (via, PeerMessage::Relayed(relayed))
    }

    /// Handles a relayed message received from the node `via`. If the message is for this node,
    /// returns its original sender and its content. Otherwise forwards it and returns `None`.
    pub(crate) fn receive_relayed(
        &mut self,
        node: &mut NodeContext,
        tracker: &mut RequestTracker,
        via: NodeId,
        relayed: RelayedMessage,
    ) -> Option<(NodeId, PeerMessage)> {
        // Links from a removed node are rejected, so its relayed messages are dropped too.
        if node.catalog.has_removed(relayed.from) {
            return None;
        }
        if relayed.to != node.config.node {
            let message = (relayed.to, PeerMessage::Relayed(relayed));
            tracker.out.messages.push(message);
            return None;
        }
        if let Some(is_short) = relayed.is_short_of_space {
            node.record_relayed_shortage(relayed.from, is_short);
        }
        let is_unknown = !node.catalog.nodes.contains_key(&relayed.from);
        if is_unknown && self.unknown_node_relays.len() < NODES_MAX {
            self.unknown_node_relays.insert(relayed.from, via);
        }
        if matches!(&*relayed.message, PeerMessage::Raft { group, .. } if *group == GroupId::CONTROL)
        {
            self.reachability.record_relayed(relayed.from, node.now);
        }
        Some((
            relayed.from,
            core_routing::strip_core_index(*relayed.message),
        ))
    }
}
