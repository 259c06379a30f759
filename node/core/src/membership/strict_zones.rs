//! Keeps the messages of a keyspace with strict zones away from relays in other zones.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use crate::api::peer_message::PeerMessage;
use crate::api::request::Request;
use crate::ids::{KeyspaceId, NodeId};
use crate::node_context::NodeContext;

/// The time after its deadline for which a request may still be answered, because its read runs on another thread.
const LATE_RESPONSE_MS: u64 = 5_000;

/// The peers that await a response from a keyspace with strict zones. A response does not name its keyspace.
#[derive(Default)]
pub(crate) struct StrictResponses {
    /// The time until which each peer does.
    until_ns: BTreeMap<NodeId, u64>,
}

impl StrictResponses {
    /// Records a request from `peer`, whose deadline is in `deadline_ms`.
    pub(crate) fn record_request(
        &mut self,
        node: &NodeContext,
        peer: NodeId,
        request: &Request,
        deadline_ms: u64,
    ) {
        let keyspace = keyspace_of(request).and_then(|id| node.catalog.keyspaces.get(&id));
        if keyspace.is_some_and(|keyspace| node.catalog.has_strict_zones(keyspace)) {
            let until_ns = self.until_ns.entry(peer).or_default();
            *until_ns = node
                .now
                .after_ms(deadline_ms.saturating_add(LATE_RESPONSE_MS))
                .max(*until_ns);
        }
    }

    /// Returns whether a message for `to` may carry data that must not pass through `zone`.
    pub(super) fn excludes(
        &self,
        node: &NodeContext,
        zone: ZoneId,
        to: NodeId,
        message: &PeerMessage,
    ) -> bool {
        let catalog = &node.catalog;
        let keyspace = match message {
            PeerMessage::Raft { group, .. }
            | PeerMessage::RaftSnapshot { group, .. }
            | PeerMessage::FastPath { group, .. } => Some(group.keyspace),
            PeerMessage::Replication { from, .. } => Some(from.keyspace),
            PeerMessage::Forward { request, .. } => keyspace_of(request),
            PeerMessage::ForwardResponse { .. } => {
                let is_awaited = self
                    .until_ns
                    .get(&to)
                    .is_some_and(|until_ns| node.now.mono_ns < *until_ns);
                return is_awaited
                    && catalog
                        .keyspaces
                        .values()
                        .any(|keyspace| catalog.excludes_zone(keyspace, zone));
            }
            // Only the sender is sure to know the keyspace. It chooses a third zone itself if it needs one.
            PeerMessage::Relayed(_) => return true,
            PeerMessage::Admission(_) | PeerMessage::Pulse(_) => None,
        };
        let keyspace = keyspace.and_then(|id| catalog.keyspaces.get(&id));
        keyspace.is_some_and(|keyspace| catalog.excludes_zone(keyspace, zone))
    }
}

fn keyspace_of(request: &Request) -> Option<KeyspaceId> {
    match request {
        Request::Shard(request) => Some(request.keyspace()),
        Request::Internal(inner) => Some(inner.target_shard().0),
        Request::Local(_) | Request::Control(_) => None,
    }
}
