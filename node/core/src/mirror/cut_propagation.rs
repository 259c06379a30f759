//! Checks that a cut that a client requested with `kv mirror now` is served by every node of the
//! mirror zones, before the client gets its response.
//!
//! A zone counts as serving a cut as soon as its coordinator does, but its other nodes switch only
//! when they next poll the coordinator. After the response, the client may read from any of those
//! nodes, so the home zone polls each of them first. It does not wait for nodes that are down.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::ZoneId;

use super::Mirrors;
use crate::api::internal_requests::InternalRequest;
use crate::api::request::{ReadResult, Response};
use crate::api::request_origin::RequestOrigin;
use crate::catalog::Catalog;
use crate::catalog::mirror_placement::mirror_zones;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::node_context::NodeContext;
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall, RequestTracker};

/// Timeout for a node to report which cut it serves, in milliseconds. After that, the request is
/// sent again.
const RESPONSE_TIMEOUT_MS: u64 = 500;

/// Tracks which cut each node of the mirror zones has reported that it serves.
#[derive(Default)]
pub(super) struct ServedCutTracker {
    /// For each node, the timestamp of the newest cut that it serves.
    served_ms: BTreeMap<NodeId, u64>,
    in_flight: BTreeSet<NodeId>,
}

impl ServedCutTracker {
    /// Returns whether all `nodes` serve the cut with timestamp `cut_ms` or a later one.
    pub(super) fn all_serve(&self, nodes: &[NodeId], cut_ms: u64) -> bool {
        nodes.iter().all(|node| self.serves(*node, cut_ms))
    }

    fn serves(&self, node: NodeId, cut_ms: u64) -> bool {
        self.served_ms
            .get(&node)
            .is_some_and(|served_ms| *served_ms >= cut_ms)
    }
}

/// Returns all nodes in `zones`.
pub(super) fn nodes_in_zones(catalog: &Catalog, zones: &[ZoneId]) -> Vec<NodeId> {
    let nodes = catalog.nodes.iter();
    let in_zones = nodes.filter(|(_, record)| zones.contains(&record.zone));
    in_zones.map(|(node, _)| *node).collect()
}

impl Mirrors {
    /// Returns the calls that ask the nodes of the mirror zones which cut they serve. Skips nodes
    /// that have a call in flight, or are known to serve the cut that a `kv mirror now` request
    /// waits for.
    pub(super) fn poll_mirror_nodes(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        zones: &[ZoneId],
    ) -> Vec<InternalCall> {
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return Vec::new();
        };
        let Some(cut_ms) = cuts.awaited_cut_ms(zones) else {
            cuts.node_progress.served_ms.clear();
            return Vec::new();
        };
        let mut behind = nodes_in_zones(&node.catalog, zones);
        behind.retain(|other| {
            !node.is_down(*other)
                && !cuts.node_progress.serves(*other, cut_ms)
                && cuts.node_progress.in_flight.insert(*other)
        });
        let call = |target: NodeId| {
            // The key is empty because only the cut in the response matters.
            let request = InternalRequest::ZoneKeyState {
                keyspace,
                shard: ShardId(0),
                key: Bytes::new(),
            };
            let call = MirrorCall::NodeGeneration { node: target };
            let wait = (
                InternalWait::Mirror { keyspace, call },
                node.now.after_ms(RESPONSE_TIMEOUT_MS),
            );
            InternalCall::new(CallTarget::Node(target), request, wait)
        };
        behind.into_iter().map(call).collect()
    }

    /// Handles a node's report of which cut it serves, or its failure to respond.
    pub(super) fn on_node_cut_report(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        keyspace: KeyspaceId,
        peer: NodeId,
        result: Result<Response, Error>,
    ) {
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return;
        };
        cuts.node_progress.in_flight.remove(&peer);
        let cut_ms = match result {
            Ok(Response::Read(ReadResult::Mirrored(_, stamp))) => stamp.cut_ms,
            // A node of an older release treats the request as a key lookup and tries to redirect
            // it.
            Err(Error::NotLeader { .. }) => u64::MAX,
            Ok(_) | Err(_) => return,
        };
        cuts.node_progress.served_ms.insert(peer, cut_ms);
        let zones = mirror_zones(&node.catalog, keyspace);
        self.respond_to_cut_waiters(node, tracker, keyspace, &zones);
    }

    /// Responds to another node's request to know which cut this node's mirror serves.
    pub(crate) fn report_current_cut(
        &self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        origin: RequestOrigin,
        keyspace: KeyspaceId,
    ) {
        let response = self.current_stamp(node, keyspace).and_then(|stamp| {
            let result = stamp
                .map(|stamp| ReadResult::Mirrored(Box::new(ReadResult::Validated(true)), stamp));
            let stale = Error::Stale {
                behind_ms: None,
                node: None,
            };
            result.map(Response::Read).ok_or(stale)
        });
        tracker.respond(origin, response);
    }
}
