//! Whether the nodes of mirror zones show a cut, for somebody who waits for it.
//!
//! A zone shows a cut as soon as its holder does; its other nodes follow when they next ask the holder. Whoever was told that the
//! cut is there may ask any of them, so each is asked what it shows.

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

/// How long a node may take to say what it shows, in milliseconds; then it is asked again.
const ANSWER_MS_MAX: u64 = 500;

/// What the nodes of mirror zones have said that they show.
#[derive(Default)]
pub(super) struct Nodes {
    /// The time of the newest cut.
    shown_ms: BTreeMap<NodeId, u64>,
    asked: BTreeSet<NodeId>,
}

impl Nodes {
    /// Whether all show a cut of this time, or a later one.
    pub(super) fn all_show(&self, nodes: &[NodeId], cut_ms: u64) -> bool {
        nodes.iter().all(|node| self.shows(*node, cut_ms))
    }

    fn shows(&self, node: NodeId, cut_ms: u64) -> bool {
        self.shown_ms
            .get(&node)
            .is_some_and(|shown_ms| *shown_ms >= cut_ms)
    }
}

/// The nodes of some zones.
pub(super) fn nodes_of(catalog: &Catalog, zones: &[ZoneId]) -> Vec<NodeId> {
    let nodes = catalog.nodes.iter();
    let such = nodes.filter(|(_, record)| zones.contains(&record.zone));
    such.map(|(node, _)| *node).collect()
}

impl Mirrors {
    /// Asks those that are not known to show the cut that somebody waits for.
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
            // Of no key: it is the cut of the answer that counts.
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

    /// A node has said what it shows, or has not.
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
            // A node of an older release looks for the key, and would pass the question on.
            Err(Error::NotLeader { .. }) => u64::MAX,
            Ok(_) | Err(_) => return,
        };
        cuts.nodes.shown_ms.insert(peer, cut_ms);
        let zones = mirror_zones(&node.catalog, keyspace);
        self.answer_asked(node, desk, keyspace, &zones);
    }

    /// Another node asks which cut this one shows.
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
