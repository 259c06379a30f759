//! Links to other nodes: one outgoing stream to each peer, and one incoming stream from each.
//!
//! Links are not reliable. They may lose messages because of full queues, broken connections or
//! injected faults, and the protocols in the core tolerate this. This module inspects a message
//! only for its size and its destination core.
//!
//! Invariants: each peer's send queue is bounded in messages and in bytes; a core thread never
//! blocks on a link; malformed data closes only the stream that carried it.
//!
//! `outgoing` is the sending side and `incoming` the receiving side. `connect` opens TLS or
//! plain-text connections, `framing` handles oversized messages, and `fault_injection` holds the
//! injected faults.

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

/// This node's links to all of its peers.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) conditioner: Arc<Conditioner>,
    pub(crate) announced: Announced,
    shared: Arc<Shared>,
    /// Peer addresses from the cluster file.
    file_addrs: BTreeMap<NodeId, String>,
    outgoing: RwLock<BTreeMap<NodeId, Arc<Outgoing>>>,
    looks: looking::Looks,
    /// Cached channels for peer RPCs, each with the address that it is connected to.
    asked: Mutex<BTreeMap<NodeId, (String, Channel)>>,
    runtime: tokio::runtime::Handle,
}

impl Links {
    /// Starts links to the nodes in the cluster file. Must be called within the Tokio runtime.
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

    /// Updates the links to match `catalog`: adds new nodes, updates changed addresses and closes
    /// the links to removed nodes.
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

    /// Closes the links to nodes that are no longer in `catalog`.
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

    /// Returns the address that an unknown peer reports in its handshake.
    ///
    /// The report is trusted only while this node is joining and has no catalog of its own. The
    /// current leader may have been added after this node received the member list.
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

    /// Connects without delay to a peer that has just identified itself on an incoming link.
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

    /// Queues messages for `node`. Messages that do not fit are dropped and counted.
    pub(crate) fn send(&self, node: NodeId, messages: Vec<PeerMessage>) {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        match outgoing.get(&node) {
            Some(link) => link.send(messages),
            None => self.shared.metrics.dropped_outgoing(messages.len()),
        }
    }

    /// Queues a client's pub/sub message for every connected peer.
    pub(crate) fn publish(&self, message: &Published) {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        for link in outgoing.values() {
            if !link.is_connected() || !link.published.push(message.clone()) {
                self.shared.metrics.dropped_outgoing(1);
            }
        }
    }

    /// Returns whether pub/sub messages are published faster than some link can send them.
    pub(crate) fn is_crowded(&self) -> bool {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing.values().any(|link| link.published.is_crowded())
    }

    /// Returns the address of `node`, if it is known.
    pub(crate) fn place_of(&self, node: NodeId) -> Option<PeerPlace> {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing.get(&node).map(|link| link.place())
    }

    /// Returns whether a peer reports that this node was removed from the cluster, and no peer
    /// accepts a link from it.
    ///
    /// If the whole zone was retired, the other nodes in it are equally unaware of that. Links to
    /// them therefore count only if there is no other zone.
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

    /// Returns a message that explains what this node is waiting for before it can become a member.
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

    /// Returns every peer with its address and whether its link is connected.
    pub(crate) fn peers(&self) -> Vec<(NodeId, PeerPlace, bool)> {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing
            .iter()
            .map(|(node, link)| (*node, link.place(), link.is_connected()))
            .collect()
    }

    /// Returns the total number of messages that are queued for peers.
    pub(crate) fn queued_messages(&self) -> usize {
        let outgoing = self.outgoing.read().unwrap_or_else(PoisonError::into_inner);
        outgoing.values().map(|link| link.queued_messages()).sum()
    }
}
