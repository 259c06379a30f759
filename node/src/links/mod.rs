//! Links to other nodes: one outgoing stream per node, one incoming stream from each.
//!
//! What it is not: reliable. A link may lose messages (full queues, broken connections, faults set on purpose); the
//! protocols inside the core cope. Nothing here looks into a message beyond its size and its core.
//!
//! Invariants: what waits for a node is bounded in messages and bytes; a core thread never waits for a link; bytes
//! that make no sense close their stream and nothing else.
//!
//! Read `outgoing` for the sending side, `connect` for what it speaks, `incoming` for the receiving one, `fit` for messages that are too large, `conditioner`
//! for faults.

mod announced;
mod asking;
pub(crate) mod conditioner;
mod connect;
mod fit;
mod handshake;
mod in_force;
mod incoming;
mod join;
mod line;
pub(crate) mod log_limit;
mod looking;
mod outgoing;
mod place;
mod queue;
mod weight;

pub(crate) use weight::weight;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use meridian_causal::ZoneId;
use meridian_core::api::message::PeerMessage;
use meridian_core::catalog::Catalog;
use meridian_core::config::ClusterSeed;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{Handshake, Published};
use tonic::Code;
use tonic::transport::Channel;

use crate::shared::Shared;
use announced::Announced;
use conditioner::Conditioner;
use outgoing::Outgoing;
use place::PeerPlace;

pub(crate) use connect::connect_to;
pub(crate) use incoming::Incoming;
pub(crate) use looking::{Look, Telling};

/// The links of this node.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) conditioner: Arc<Conditioner>,
    pub(crate) announced: Announced,
    shared: Arc<Shared>,
    /// As the cluster file has them.
    file_addrs: BTreeMap<NodeId, String>,
    outgoing: RwLock<BTreeMap<NodeId, Arc<Outgoing>>>,
    looks: looking::Looks,
    /// Connections for questions, with the address that each leads to.
    asked: Mutex<BTreeMap<NodeId, (String, Channel)>>,
    runtime: tokio::runtime::Handle,
}

impl Links {
    /// Links to the nodes that the cluster file names. To be called inside the runtime.
    pub(crate) fn start(seed: &ClusterSeed, shared: &Arc<Shared>) -> Arc<Self> {
        let links = Arc::new(Self {
            conditioner: Arc::new(Conditioner::default()),
            announced: Announced::default(),
            shared: Arc::clone(shared),
            file_addrs: seed
                .nodes
                .iter()
                .map(|node| (node.id, node.peer_addr.clone()))
                .collect(),
            outgoing: RwLock::default(),
            looks: looking::Looks::default(),
            asked: Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
        });
        for node in &seed.nodes {
            let zone_name = seed
                .zones
                .iter()
                .find(|zone| zone.id == node.zone)
                .map(|zone| zone.name.clone());
            links.place(
                node.id,
                PeerPlace {
                    name: node.name.clone(),
                    zone: node.zone,
                    zone_name: zone_name.unwrap_or_default(),
                    peer_addr: node.peer_addr.clone(),
                    file_addr: None,
                },
            );
        }
        links
    }

    /// Follows the catalog: nodes that are new, and nodes that have moved.
    pub(crate) fn learn(&self, catalog: &Catalog) {
        for (id, node) in &catalog.nodes {
            self.place(
                *id,
                PeerPlace {
                    name: node.name.clone(),
                    zone: node.zone,
                    zone_name: catalog.zones.get(&node.zone).cloned().unwrap_or_default(),
                    peer_addr: node.peer_addr.clone(),
                    file_addr: self.file_addrs.get(id).cloned(),
                },
            );
        }
        self.forget(catalog);
    }

    /// Links to nodes that were removed end.
    fn forget(&self, catalog: &Catalog) {
        let mut outgoing = self
            .outgoing
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        outgoing.retain(|node, link| {
            let stays = catalog.nodes.contains_key(node);
            if !stays {
                link.end();
            }
            stays
        });
    }

    /// Where a node is that this one has never heard of, as it says itself. One that joins takes its word, as long as it has no catalog
    /// of its own: whoever leads may have come after it had asked.
    fn place_by_word(&self, said: &Handshake, zone: Option<ZoneId>) -> Option<PeerPlace> {
        let joins = self.shared.joins && self.shared.catalog().revision == 0;
        Some(PeerPlace {
            name: said.name.clone(),
            zone: zone.filter(|_| joins && !said.peer_addr.is_empty())?,
            zone_name: said.zone.clone(),
            peer_addr: said.peer_addr.clone(),
            file_addr: None,
        })
    }

    /// Links to a node that has proven who it is, at once.
    fn meet(&self, node: NodeId, place: &PeerPlace) {
        if self.place_of(node).is_none() {
            self.place(node, place.clone());
        }
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = outgoing.get(&node) {
            link.is_there();
        }
    }

    fn place(&self, node: NodeId, place: PeerPlace) {
        if node == self.shared.node {
            return;
        }
        let mut outgoing = self
            .outgoing
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = outgoing.get(&node) {
            link.moved(place);
            return;
        }
        let link = Outgoing::new(node, place, &self.shared, &self.conditioner);
        self.runtime.spawn(Arc::clone(&link).run());
        outgoing.insert(node, link);
    }

    /// Queues messages for a node; what finds no room is dropped and counted.
    pub(crate) fn send(&self, node: NodeId, messages: Vec<PeerMessage>) {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        match outgoing.get(&node) {
            Some(link) => link.send(messages),
            None => self.shared.metrics.dropped_outgoing(messages.len()),
        }
    }

    /// Queues what a client has published for every node whose link stands.
    pub(crate) fn publish(&self, message: &Published) {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        for link in outgoing.values() {
            if !link.is_connected() || !link.published.push(message.clone()) {
                self.shared.metrics.dropped_outgoing(1);
            }
        }
    }

    /// Whether more is published than some link carries.
    pub(crate) fn is_crowded(&self) -> bool {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing.values().any(|link| link.published.is_crowded())
    }

    /// Where `node` is, if it is known.
    pub(crate) fn place_of(&self, node: NodeId) -> Option<PeerPlace> {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing.get(&node).map(|link| link.place())
    }

    /// Whether others say that this node was removed, and none takes a link of it. Nodes of its own zone know as little as it does where
    /// the whole zone was retired: they count only where there is no other zone.
    pub(crate) fn say_removed(&self) -> bool {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        let mut refusals = outgoing.values().filter_map(|link| link.refusal());
        let is_said = refusals.any(|(code, _)| code == Code::NotFound);
        let is_elsewhere = |link: &&Arc<Outgoing>| link.place().zone != self.shared.zone;
        let is_only_zone = !outgoing.values().any(|link| is_elsewhere(&link));
        let mut judges = outgoing
            .values()
            .filter(|link| is_only_zone || is_elsewhere(link));
        is_said && !judges.any(|link| link.is_connected())
    }

    /// What a node waits for that is not a member yet.
    pub(crate) fn awaited(&self) -> String {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        let links = outgoing.values();
        let mut refusals = links.filter_map(|link| Some((link.place().name, link.refusal()?.1)));
        let yet = "the node has not joined the cluster yet";
        if let Some((node, refusal)) = refusals.next() {
            return format!("{yet}: node {node} rejected the connection from this node: {refusal}");
        }
        let silent = outgoing.values().filter(|link| !link.is_connected());
        let silent: Vec<String> = silent.map(|link| link.place().name).collect();
        if silent.is_empty() {
            return yet.to_owned();
        }
        format!("{yet}: waiting for a connection to {}", silent.join(", "))
    }

    /// Every other node, and whether the link to it stands.
    pub(crate) fn peers(&self) -> Vec<(NodeId, PeerPlace, bool)> {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing
            .iter()
            .map(|(node, link)| (*node, link.place(), link.is_connected()))
            .collect()
    }

    /// Messages that wait for other nodes.
    pub(crate) fn queued_messages(&self) -> usize {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing.values().map(|link| link.queued_messages()).sum()
    }
}
