//! Links to other nodes: one outgoing stream to each peer, and one incoming stream from each. Large
//! and bulk messages between zones have connections of their own, the *data links*.
//!
//! Links are not reliable. They may lose messages because of full queues, broken connections or
//! injected faults, and the protocols in the core tolerate this. This module inspects a message
//! only for its size, its traffic class and its destination core.
//!
//! Invariants: each peer's send queue is bounded in messages and in bytes; a core thread never
//! blocks on a link; malformed data closes only the stream that carried it.
//!
//! `outgoing` is the sending side; the receiving side is `peer_service`. `connect` opens TLS or
//! plain-text connections, `framing` handles oversized messages, and `fault_injection` holds the
//! injected faults. `data_links` distributes messages by class, and `data_link` sends one class with
//! `chunks`, `pacing` and `delivery_tracker`. Within a zone, batches bypass HTTP/2 through
//! `framed_sender`, `framed_writer` and `framed_reader`. See `docs/internals/links.md`.

pub(crate) mod acl_propagation;
pub(crate) mod chunks;
mod connect;
mod context;
mod data_link;
mod data_links;
mod delay_queue;
mod delivery_tracker;
pub(crate) mod fault_injection;
pub(crate) mod framed_reader;
mod framed_sender;
mod framed_writer;
mod framing;
pub(crate) mod handshake;
mod outgoing;
mod pacing;
mod path_check;
pub(crate) mod peer_address;
mod peer_rpc;
mod peer_status;
mod peer_versions;
mod proxy_channels;
mod reconnect_policy;
mod send_queue;

use std::collections::BTreeMap;
use std::sync::Arc;

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::api::link_delays::LinkDelays;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::catalog::Catalog;
use meridian_core::config::ClusterSeed;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{Batch, Handshake, Published};
use parking_lot::{Mutex, RwLock};
use tonic::Code;
use tonic::transport::Channel;

use fault_injection::FaultInjector;
use outgoing::OutgoingLink;
use peer_address::PeerAddress;
use peer_versions::PeerVersions;

pub use connect::connect_to;
pub use context::LinkContext;
pub use peer_rpc::{CallFailure, PeerRpcClient, RedisHandler};
pub(crate) use peer_status::PeerStatusSample;
pub use peer_status::StatusProvider;
pub(crate) use proxy_channels::ProxyChannels;

/// The load on this node's busiest data link to one zone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkLoad {
    pub(crate) queue_delay_ms: u64,
    pub(crate) is_saturated: bool,
}

/// This node's links (message streams) to all other nodes of the cluster.
#[derive(Debug)]
pub struct Links {
    /// The version information of each connected peer.
    pub peer_versions: PeerVersions,
    context: LinkContext,
    /// Peer addresses from the cluster file, the configuration file that lists the cluster's nodes.
    file_addrs: BTreeMap<NodeId, String>,
    outgoing: RwLock<BTreeMap<NodeId, Arc<OutgoingLink>>>,
    /// Cached channels for peer RPCs, each with the address that it is connected to.
    rpc_channels: Mutex<BTreeMap<NodeId, (String, Channel)>>,
    runtime: tokio::runtime::Handle,
}

impl Links {
    /// Starts links to the nodes that the cluster configuration file lists. Must be called within
    /// the Tokio runtime.
    pub fn start(seed: &ClusterSeed, context: LinkContext) -> Arc<Self> {
        let links = Arc::new(Self {
            peer_versions: PeerVersions::default(),
            context,
            file_addrs: seed
                .nodes
                .iter()
                .map(|node| (node.id, node.peer_addr.clone()))
                .collect(),
            outgoing: RwLock::default(),
            rpc_channels: Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
        });
        for node in &seed.nodes {
            let zone_name = seed
                .zones
                .iter()
                .find(|zone| zone.id == node.zone)
                .map(|zone| zone.name.clone());
            links.upsert_peer(
                node.id,
                PeerAddress {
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

    /// Returns the faults that are injected into the traffic between zones.
    pub(crate) fn faults(&self) -> &FaultInjector {
        &self.context.faults
    }

    /// Returns whether the path to `node` seems to drop large packets.
    pub(crate) fn drops_large_packets(&self, node: NodeId) -> bool {
        let outgoing = self.outgoing.read();
        outgoing
            .get(&node)
            .is_some_and(|link| !link.is_connected() && link.path.drops_large_packets())
    }

    /// Returns the problem with the certificate of the peer `name`, or an empty string.
    pub(crate) fn peer_cert_problem(&self, name: &str) -> &'static str {
        self.context.tls.peer_cert_problem(name)
    }

    /// Updates the links to match `catalog`: adds new nodes, updates changed addresses and closes
    /// the links to removed nodes.
    pub(crate) fn apply_catalog(&self, catalog: &Catalog) {
        for (id, node) in &catalog.nodes {
            self.upsert_peer(
                *id,
                PeerAddress {
                    name: node.name.clone(),
                    zone: node.zone,
                    zone_name: catalog.zones.get(&node.zone).cloned().unwrap_or_default(),
                    peer_addr: node.peer_addr.clone(),
                    file_addr: self.file_addrs.get(id).cloned(),
                },
            );
        }
        self.close_removed(catalog);
    }

    /// Closes the links to nodes that are no longer in `catalog`.
    fn close_removed(&self, catalog: &Catalog) {
        let mut outgoing = self.outgoing.write();
        outgoing.retain(|node, link| {
            let is_member = catalog.nodes.contains_key(node);
            if !is_member {
                link.close();
            }
            is_member
        });
    }

    /// Returns the address that an unknown peer reports in its handshake.
    ///
    /// The report is trusted only while this node is joining and has no catalog of its own. The
    /// current leader may have been added after this node received the member list.
    pub(crate) fn address_from_handshake(
        &self,
        handshake: &Handshake,
        zone: Option<ZoneId>,
    ) -> Option<PeerAddress> {
        let is_joining =
            self.context.cluster.local.joins && self.context.cluster.catalog().revision == 0;
        Some(PeerAddress {
            name: handshake.name.clone(),
            zone: zone.filter(|_| is_joining && !handshake.peer_addr.is_empty())?,
            zone_name: handshake.zone.clone(),
            peer_addr: handshake.peer_addr.clone(),
            file_addr: None,
        })
    }

    /// Connects without delay to a peer that has just identified itself on an incoming link.
    pub(crate) fn on_peer_connected(&self, node: NodeId, address: &PeerAddress) {
        if self.address_of(node).is_none() {
            self.upsert_peer(node, address.clone());
        }
        let outgoing = self.outgoing.read();
        if let Some(link) = outgoing.get(&node) {
            link.skip_backoff();
        }
    }

    fn upsert_peer(&self, node: NodeId, address: PeerAddress) {
        if node == self.context.cluster.local.id {
            return;
        }
        let mut outgoing = self.outgoing.write();
        if let Some(link) = outgoing.get(&node) {
            link.set_address(address);
            return;
        }
        let link = OutgoingLink::new(node, address, &self.context);
        self.runtime.spawn(Arc::clone(&link).run());
        outgoing.insert(node, link);
    }

    /// Queues messages for `node`. Messages that do not fit are dropped and counted.
    pub(crate) fn send(&self, node: NodeId, messages: Vec<PeerMessage>) {
        let outgoing = self.outgoing.read();
        match outgoing.get(&node) {
            Some(link) => link.send(messages),
            None => self.context.metrics.record_dropped_out(messages.len()),
        }
    }

    /// Queues a client's pub/sub message for every connected peer.
    pub fn publish(&self, message: &Published) {
        let outgoing = self.outgoing.read();
        for link in outgoing.values() {
            if !link.is_connected() || !link.published.push(message.clone()) {
                self.context.metrics.record_dropped_out(1);
            }
        }
    }

    /// Returns whether pub/sub messages are published faster than some link can send them.
    pub fn is_pubsub_congested(&self) -> bool {
        let outgoing = self.outgoing.read();
        outgoing.values().any(|link| link.published.is_congested())
    }

    /// Returns the address of `node`, if it is known.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<PeerAddress> {
        let outgoing = self.outgoing.read();
        outgoing.get(&node).map(|link| link.address())
    }

    /// Returns whether a peer reports that this node was removed from the cluster, and no peer
    /// accepts a link from it.
    ///
    /// If this node's whole zone was removed, the other nodes in the zone are equally unaware of
    /// that. Links to them therefore count only if there is no other zone.
    pub(crate) fn is_reported_removed(&self) -> bool {
        let outgoing = self.outgoing.read();
        let mut rejections = outgoing.values().filter_map(|link| link.rejection());
        let is_reported = rejections.any(|(code, _)| code == Code::NotFound);
        let is_other_zone =
            |link: &&Arc<OutgoingLink>| link.address().zone != self.context.cluster.local.zone;
        let is_only_zone = !outgoing.values().any(|link| is_other_zone(&link));
        let mut relevant_links = outgoing
            .values()
            .filter(|link| is_only_zone || is_other_zone(link));
        is_reported && !relevant_links.any(|link| link.is_connected())
    }

    /// Returns a message that explains what this node is waiting for before it can become a member.
    pub(crate) fn join_wait_reason(&self) -> String {
        let outgoing = self.outgoing.read();
        let links = outgoing.values();
        let mut rejections =
            links.filter_map(|link| Some((link.address().name, link.rejection()?.1)));
        let prefix = "the node has not joined the cluster yet";
        if let Some((node, rejection)) = rejections.next() {
            return format!(
                "{prefix}: node {node} rejected the connection from this node: {rejection}"
            );
        }
        let disconnected = outgoing.values().filter(|link| !link.is_connected());
        let disconnected: Vec<String> = disconnected.map(|link| link.address().name).collect();
        if disconnected.is_empty() {
            return prefix.to_owned();
        }
        format!(
            "{prefix}: waiting for a connection to {}",
            disconnected.join(", ")
        )
    }

    /// Returns every peer with its address and whether its link is connected.
    pub(crate) fn peers(&self) -> Vec<(NodeId, PeerAddress, bool)> {
        let outgoing = self.outgoing.read();
        outgoing
            .iter()
            .map(|(node, link)| (*node, link.address(), link.is_connected()))
            .collect()
    }

    /// Records the queueing that a peer reports in a batch on its main link.
    pub(crate) fn record_peer_load(&self, peer: NodeId, batch: &Batch) {
        self.context.pacer.record_peer(peer, &batch.capped_zones);
        let outgoing = self.outgoing.read();
        if let Some(data) = outgoing.get(&peer).and_then(|link| link.data.as_ref()) {
            data.record_inbound_delay(self.context.cluster.clock.mono_ns(), batch.bulk_delay_ms);
        }
    }

    /// Returns the round trips and the delays of bulk traffic, by which the cores extend their timeouts.
    pub(crate) fn delays(&self) -> LinkDelays {
        let outgoing = self.outgoing.read();
        let (mut delays, now_ns) = (LinkDelays::default(), self.context.cluster.clock.mono_ns());
        for data in outgoing
            .values()
            .filter(|link| link.is_connected())
            .filter_map(|link| link.data.as_ref())
        {
            delays.record(
                data.zone,
                data.bulk.queue_delay_ms(now_ns),
                data.inbound_delay_ms(now_ns),
            );
        }
        for (zone, round_trip) in self.context.cluster.round_trips.last_known() {
            delays.set_round_trip(zone, round_trip.as_millis().saturating_as());
        }
        delays
    }

    /// Returns the load on the links to each other zone that is connected, by the zone's name.
    pub(crate) fn load_by_zone(&self) -> BTreeMap<String, LinkLoad> {
        let outgoing = self.outgoing.read();
        let (mut loads, now_ns) = (
            BTreeMap::<String, LinkLoad>::new(),
            self.context.cluster.clock.mono_ns(),
        );
        for link in outgoing.values().filter(|link| link.is_connected()) {
            for data in link.data_links() {
                let load = loads.entry(link.address().zone_name).or_default();
                load.queue_delay_ms = load.queue_delay_ms.max(data.queue_delay_ms(now_ns));
                load.is_saturated |= data.tracker().is_saturated(now_ns);
            }
        }
        loads
    }

    /// Returns the total number of messages that are queued for peers.
    pub(crate) fn queued_messages(&self) -> usize {
        let outgoing = self.outgoing.read();
        outgoing.values().map(|link| link.queued_messages()).sum()
    }
}
