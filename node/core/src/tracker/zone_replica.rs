//! Routes the writes and linearizable reads of a `sync` shard through its replica in this zone, which
//! can complete them sooner than the leader's response arrives.
//!
//! That replica may forward such a request once more, but only to another zone, so a request cannot
//! circulate.

use crate::api::node_condition::NodeCondition;
use crate::api::request::{Read, Request, ShardRequest, WriteKind};
use crate::api::request_origin::RequestOrigin;
use crate::ids::{GroupId, NodeId};
use crate::node_context::NodeContext;
use crate::tracker::RequestTracker;

/// Time for which requests go directly to the leader after the zone's replica has failed one. By
/// then, a node that has crashed counts as down.
const BYPASS_MS: u64 = 5_000;

/// Returns whether a follower of `group` may be able to complete `request`.
pub(super) fn has_fast_path(group: GroupId, request: &Request) -> bool {
    group.spans_zones()
        && (matches!(
            request,
            Request::Shard(
                ShardRequest::Write(_, WriteKind::Plain | WriteKind::Zones(..=2))
                    | ShardRequest::Transact(_, ..=2)
            )
        ) || request.as_read().is_some_and(Read::has_fast_path))
}

impl NodeContext {
    /// Returns whether a request comes from a client of this zone, directly or through another node.
    pub(crate) fn is_from_own_zone(&self, origin: RequestOrigin) -> bool {
        match origin {
            RequestOrigin::Driver(_) => true,
            RequestOrigin::Peer(peer, _) => self.is_in_own_zone(peer),
            RequestOrigin::Core | RequestOrigin::Internal(_) => false,
        }
    }
}

impl RequestTracker {
    /// Returns the node with this zone's replica of `group`, unless this core has a replica itself
    /// or that node has recently failed, is stopping or is slow.
    pub(super) fn zone_replica(&self, node: &NodeContext, group: GroupId) -> Option<NodeId> {
        if self.has_local_replica(group) {
            return None;
        }
        let mut voters = node
            .group_record(group)?
            .voters
            .iter()
            .map(|voter| voter.node());
        let replica = voters.find(|voter| node.is_in_own_zone(*voter))?;
        let is_bypassed = self
            .bypassed_until_ns
            .get(&replica)
            .is_some_and(|until_ns| node.now.mono_ns < *until_ns);
        let is_available = !node.is_down(replica) && !self.avoided_nodes.contains(&replica);
        (replica != node.config.node && !is_bypassed && is_available).then_some(replica)
    }

    /// Records whether requests should bypass `peer`. A slow node would delay them, and the writes that a
    /// stopping node is relaying when it exits have an unknown outcome.
    pub(crate) fn record_condition(&mut self, peer: NodeId, condition: NodeCondition) {
        if matches!(condition, NodeCondition::Stopping | NodeCondition::Slow) {
            self.avoided_nodes.insert(peer);
        } else {
            self.avoided_nodes.remove(&peer);
        }
    }

    /// Sends requests directly to their leaders instead of through `replica` for a while.
    pub(super) fn bypass_zone_replica(&mut self, node: &NodeContext, replica: NodeId) {
        self.bypassed_until_ns
            .retain(|_, until_ns| node.now.mono_ns < *until_ns);
        self.bypassed_until_ns
            .insert(replica, node.now.after_ms(BYPASS_MS));
    }
}
