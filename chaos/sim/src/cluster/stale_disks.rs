//! The stale-disk fault: a node's disk is replaced with an empty one, later the original disk is
//! reinstalled for a while, and finally the newer disk is installed again.
//!
//! This module checks that *no read is served from a disk that the cluster has replaced, provided
//! that a peer that knows about the replacement was reachable while the node started.* Such peers
//! are identified from their catalogs and from the identity stored on the disk, not from the core's
//! own assessment.
//!
//! A node that could reach no such peer may serve reads, because a partitioned `async` zone stays
//! available.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::Outputs;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::Response;
use meridian_core::catalog::Catalog;
use meridian_core::error::Error;
use meridian_core::ids::NodeId;
use meridian_core::store::keys::{NodeIdentity, NodeIdentityKey};
use meridian_storage::Read as _;

use super::nodes::Nodes;
use crate::network::Network;
use crate::node::SimNode;
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};

/// How long a starting node is expected to wait for its peers to report whether its disk has been
/// replaced.
const STARTUP_WAIT_NS: u64 = 1_400 * MS;

/// The start of a node from a stale disk: one that, according to the cluster's metadata, has been
/// replaced by a newer disk.
#[derive(Debug)]
struct StaleDiskStart {
    at: u64,
    /// The peers that know that the disk is stale and have been reachable since the node started.
    informed_peers: BTreeSet<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct StaleDiskChecker {
    stale_starts: BTreeMap<usize, StaleDiskStart>,
}

/// Returns whether the outputs of node `own` serve a read, either directly or in response to a
/// forwarded request.
fn serves_reads(own: NodeId, out: &Outputs) -> bool {
    let is_read = |result: &Result<Response, _>| matches!(result, Ok(Response::Read(_)));
    let forwarded = |message| response_in(message, own).is_some_and(is_read);
    !out.reads.is_empty()
        || out.replies.iter().any(|(_, result)| is_read(result))
        || out.messages.iter().any(|(_, message)| forwarded(message))
}

fn read_identity(machine: &SimNode) -> Option<NodeIdentity> {
    let key = NodeIdentityKey::encode();
    let record = machine.disk.engine().get(&key).ok().flatten()?;
    NodeIdentityKey::decode_record(&key, &record).ok()
}

/// Returns whether `catalog` lists a newer disk for the node than the one with this `identity`.
fn has_newer_disk(catalog: &Catalog, identity: &NodeIdentity) -> bool {
    let record = catalog.nodes.get(&identity.node);
    let is_newer = record
        .zip(identity.admitted_generation)
        .is_some_and(|(record, own)| record.generation > own);
    is_newer
        && record.is_some_and(|record| record.store.is_some_and(|store| store != identity.store))
}

impl StaleDiskChecker {
    /// Records which peers know that `node` has just started from a stale disk (one that was
    /// replaced by a newer disk).
    pub(crate) fn record_start(&mut self, nodes: &Nodes, network: &Network, now: u64, node: usize) {
        self.stale_starts.remove(&node);
        let Some(identity) = nodes.get(node).and_then(read_identity) else {
            return;
        };
        let others = (0..nodes.len()).filter(|other| *other != node);
        let is_informed = |other: &usize| {
            let catalog = nodes.catalog_of(*other);
            catalog.is_some_and(|catalog| has_newer_disk(&catalog, &identity))
        };
        let informed_peers: BTreeSet<usize> = others.filter(is_informed).collect();
        if !informed_peers.is_empty() {
            self.stale_starts.insert(
                node,
                StaleDiskStart {
                    at: now,
                    informed_peers,
                },
            );
            self.prune(nodes, network, now, node);
        }
    }

    /// Removes unreachable peers from the set of peers that are expected to notify `node` that its
    /// disk is stale, because their report may not have arrived. Does nothing once `node` has been
    /// up for longer than `STARTUP_WAIT_NS`.
    pub(crate) fn prune(&mut self, nodes: &Nodes, network: &Network, now: u64, node: usize) {
        let Some(start) = self.stale_starts.get_mut(&node) else {
            return;
        };
        if now <= start.at + STARTUP_WAIT_NS {
            start.informed_peers.retain(|other| {
                nodes.get(*other).is_some_and(SimNode::is_up)
                    && network.is_healthy_between(node, *other)
            });
        }
    }

    /// Checks that `node` serves no read from its disk after a peer must have reported that the
    /// disk is stale.
    pub(crate) fn check(
        &self,
        nodes: &Nodes,
        now: u64,
        node: usize,
        out: &Outputs,
    ) -> CheckerResult {
        let start = self.stale_starts.get(&node);
        let informed = start.and_then(|start| start.informed_peers.first());
        let Some(peer) = informed.filter(|_| serves_reads(nodes.id_of(node), out)) else {
            return Ok(());
        };
        let message = format!(
            "n{} was restarted from an old copy of its disk and served a read, although its peer n{} knew that the disk was outdated",
            node + 1,
            peer + 1
        );
        Err(Violation::new("old-disks", now, message))
    }
}

/// Returns the response that `message` carries, if any. `own` is the sending node.
///
/// A message that `own` only relays is ignored, because its response comes from another node.
pub(crate) fn response_in(message: &PeerMessage, own: NodeId) -> Option<&Result<Response, Error>> {
    match message {
        PeerMessage::ForwardResponse { result, .. } => Some(&**result),
        PeerMessage::Relayed(relayed) if relayed.from == own => response_in(&relayed.message, own),
        PeerMessage::Raft { .. }
        | PeerMessage::Forward { .. }
        | PeerMessage::Replication { .. }
        | PeerMessage::RaftSnapshot { .. }
        | PeerMessage::FastPath { .. }
        | PeerMessage::Pulse(_)
        | PeerMessage::Admission(_)
        | PeerMessage::Relayed(_) => None,
    }
}
