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
use meridian_core::api::request::Response;
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use meridian_core::store::keys::{NodeIdentity, NodeIdentityKey};
use meridian_storage::Read as _;

use super::Cluster;
use super::core_outputs::response_in;
use super::event::Event;
use super::faults::FaultStep;
use crate::node::SimNode;
use crate::rng::{MS, RandomDraws};
use crate::violation::{CheckerResult, Violation};

/// How long clients are blocked from a node before it loses its disk, so that its acknowledged
/// writes can replicate to the other zones.
const DRAIN_NS: u64 = 1_500 * MS;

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
pub(crate) struct StaleDiskState {
    stale_starts: BTreeMap<usize, StaleDiskStart>,
    /// Nodes whose incoming client requests are dropped, each with the time at which that ends.
    requests_blocked: BTreeMap<usize, u64>,
    /// Nodes whose responses to clients are dropped, each with the time at which that ends.
    responses_blocked: BTreeMap<usize, u64>,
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

impl Cluster {
    /// Schedules a stale-disk fault: clients are briefly blocked from `node`, and then its disk is
    /// replaced. After `after_ns` more, the original disk is reinstalled for `for_ns`.
    pub(crate) fn schedule_stale_disk(&mut self, node: usize, after_ns: u64, for_ns: u64) {
        let remove_at = self.queue.now() + DRAIN_NS;
        self.stale_disks.requests_blocked.insert(node, remove_at);
        self.queue
            .at(remove_at, Event::Fault(FaultStep::RemoveDisk(node)));
        for (at, use_stale) in [(after_ns, true), (after_ns + for_ns, false)] {
            let step = FaultStep::SwapDisk { node, use_stale };
            self.queue.at(remove_at + at, Event::Fault(step));
        }
    }

    /// Drops client requests to `node` until the time `until`.
    pub(crate) fn block_requests(&mut self, node: usize, until: u64) {
        self.stale_disks.requests_blocked.insert(node, until);
    }

    /// Drops the responses of `node` to clients until the time `until`.
    pub(crate) fn block_responses(&mut self, node: usize, until: u64) {
        self.stale_disks.responses_blocked.insert(node, until);
    }

    pub(crate) fn is_dropping_responses(&self, node: usize) -> bool {
        let until = self.stale_disks.responses_blocked.get(&node);
        until.is_some_and(|until| self.queue.now() < *until)
    }

    pub(crate) fn is_dropping_requests(&self, node: usize) -> bool {
        let until = self.stale_disks.requests_blocked.get(&node);
        until.is_some_and(|until| self.queue.now() < *until)
    }

    pub(crate) fn remove_disk(&mut self, node: usize) {
        let down_ns = self.rng.between(20, 500) * MS;
        self.wipe(node, down_ns);
    }

    /// Restarts `node` with its stale disk if `use_stale` is set, or else with its newer disk. Does
    /// nothing if that disk is already installed.
    pub(crate) fn swap_disk(&mut self, node: usize, use_stale: bool) {
        let has_stale = |machine: &SimNode| machine.has_stale_disk();
        if self
            .nodes
            .get(node)
            .is_none_or(|machine| has_stale(machine) == use_stale)
        {
            return;
        }
        self.crash(node, 20 * MS);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.swap_disks();
            if has_stale(machine) == use_stale {
                self.observer.record_disk_swap(node, use_stale);
            }
        }
    }

    /// Records which peers know that `node` has just started from a stale disk (one that was
    /// replaced by a newer disk).
    pub(crate) fn find_informed_peers(&mut self, node: usize) {
        self.stale_disks.stale_starts.remove(&node);
        let Some(identity) = self.nodes.get(node).and_then(read_identity) else {
            return;
        };
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        let is_informed = |other: &usize| {
            let catalog = self.nodes.catalog_of(*other);
            catalog.is_some_and(|catalog| has_newer_disk(&catalog, &identity))
        };
        let informed_peers: BTreeSet<usize> = others.filter(is_informed).collect();
        if !informed_peers.is_empty() {
            let at = self.queue.now();
            self.stale_disks
                .stale_starts
                .insert(node, StaleDiskStart { at, informed_peers });
            self.prune_informed_peers(node);
        }
    }

    /// Removes unreachable peers from the set of peers that are expected to notify `node` that its
    /// disk is stale, because their report may not have arrived. Does nothing once `node` has been
    /// up for longer than `STARTUP_WAIT_NS`.
    pub(crate) fn prune_informed_peers(&mut self, node: usize) {
        let now = self.queue.now();
        let Some(start) = self.stale_disks.stale_starts.get_mut(&node) else {
            return;
        };
        if now <= start.at + STARTUP_WAIT_NS {
            let (nodes, network) = (&self.nodes, &self.network);
            start.informed_peers.retain(|other| {
                nodes.get(*other).is_some_and(SimNode::is_up)
                    && network.is_healthy_between(node, *other)
            });
        }
    }

    /// Checks that `node` serves no read from its disk after a peer must have reported that the
    /// disk is stale.
    pub(crate) fn check_stale_disk(&self, node: usize, out: &Outputs) -> CheckerResult {
        let start = self.stale_disks.stale_starts.get(&node);
        let informed = start.and_then(|start| start.informed_peers.first());
        let Some(peer) = informed.filter(|_| serves_reads(self.nodes.id_of(node), out)) else {
            return Ok(());
        };
        let message = format!(
            "n{} was restarted from an old copy of its disk and served a read, although its peer n{} knew that the disk was outdated",
            node + 1,
            peer + 1
        );
        Err(Violation::new("old-disks", self.queue.now(), message))
    }
}
