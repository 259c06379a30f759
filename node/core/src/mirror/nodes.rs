//! Checks that every node of the mirror zones serves a cut for which a request (`kv mirror now`) is
//! waiting.
//!
//! A zone counts as serving a cut as soon as its coordinator does, but its other nodes switch only
//! when they next poll the coordinator. After the response, the client may read from any of those
//! nodes, so the home zone polls each of them first.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::ZoneId;

use super::Mirrors;
use crate::api::inner::InnerRequest;
use crate::api::origin::Origin;
use crate::api::request::{Answer, Response};
use crate::catalog::Catalog;
use crate::catalog::mirrors::mirror_zones;
use crate::desk::pending::{MirrorAsk, Own};
use crate::desk::{Desk, Question, To};
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::node::Node;

/// Timeout for a node to report the cut that it serves, in milliseconds. After that, the request is
/// sent again.
const ANSWER_MS_MAX: u64 = 500;

/// The cuts that the nodes of the mirror zones have reported serving.
#[derive(Default)]
pub(super) struct Nodes {
    /// For each node, the timestamp of the newest cut that it serves.
    shown_ms: BTreeMap<NodeId, u64>,
    asked: BTreeSet<NodeId>,
}

impl Nodes {
    /// Returns whether all `nodes` serve the cut with timestamp `cut_ms` or a later one.
    pub(super) fn all_show(&self, nodes: &[NodeId], cut_ms: u64) -> bool {
        nodes.iter().all(|node| self.shows(*node, cut_ms))
    }

    fn shows(&self, node: NodeId, cut_ms: u64) -> bool {
        self.shown_ms
            .get(&node)
            .is_some_and(|shown_ms| *shown_ms >= cut_ms)
    }
}

/// Returns all nodes in `zones`.
pub(super) fn nodes_of(catalog: &Catalog, zones: &[ZoneId]) -> Vec<NodeId> {
    let nodes = catalog.nodes.iter();
    let such = nodes.filter(|(_, record)| zones.contains(&record.zone));
    such.map(|(node, _)| *node).collect()
}

impl Mirrors {
    /// Returns a call for each node that is not yet known to serve the awaited cut and has no call
    /// in flight.
    pub(super) fn ask_nodes(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        zones: &[ZoneId],
    ) -> Vec<Question> {
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return Vec::new();
        };
        let Some(cut_ms) = cuts.awaited_ms(zones) else {
            cuts.nodes.shown_ms.clear();
            return Vec::new();
        };
        let mut behind = nodes_of(&node.catalog, zones);
        behind.retain(|other| !cuts.nodes.shows(*other, cut_ms) && cuts.nodes.asked.insert(*other));
        let ask = |node_asked: NodeId| {
            // The key is empty because only the cut in the response matters.
            let request = InnerRequest::Held {
                keyspace,
                shard: ShardId(0),
                key: Bytes::new(),
            };
            let ask = MirrorAsk::Shown { node: node_asked };
            let own = (
                Own::Mirror { keyspace, ask },
                node.now.after_ms(ANSWER_MS_MAX),
            );
            Question::new(To::Node(node_asked), request, own)
        };
        behind.into_iter().map(ask).collect()
    }

    /// Handles a node's report of the cut that it serves, or its failure to respond.
    pub(super) fn node_shows(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        keyspace: KeyspaceId,
        peer: NodeId,
        result: Result<Response, Error>,
    ) {
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return;
        };
        cuts.nodes.asked.remove(&peer);
        let cut_ms = match result {
            Ok(Response::Read(Answer::Mirrored(_, stamp))) => stamp.cut_ms,
            // A node of an older release treats the request as a key lookup and tries to redirect
            // it.
            Err(Error::NotLeader { .. }) => u64::MAX,
            Ok(_) | Err(_) => return,
        };
        cuts.nodes.shown_ms.insert(peer, cut_ms);
        let zones = mirror_zones(&node.catalog, keyspace);
        self.answer_asked(node, desk, keyspace, &zones);
    }

    /// Responds to another node's request for the cut that this node serves.
    pub(crate) fn say_shown(
        &self,
        node: &Node,
        desk: &mut Desk,
        origin: Origin,
        keyspace: KeyspaceId,
    ) {
        let shown = self.shown(node, keyspace).and_then(|stamp| {
            let answer = stamp.map(|stamp| Answer::Mirrored(Box::new(Answer::Holds(true)), stamp));
            let unshown = Error::Stale {
                behind_ms: None,
                node: None,
            };
            answer.map(Response::Read).ok_or(unshown)
        });
        desk.answer(origin, shown);
    }
}
