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

use super::World;
use super::faults::Undo;
use super::outputs::answer_in;
use super::queued::Event;
use crate::sim::node::SimNode;
use crate::sim::rng::{Draw, MS};
use crate::sim::violation::{Checked, Violation};

/// How long clients are blocked from a node before it loses its disk, so that its acknowledged
/// writes can replicate to the other zones.
const QUIET_NS: u64 = 1_500 * MS;

/// How long a starting node is expected to wait for reports from its peers.
const LISTENS_NS: u64 = 1_400 * MS;

/// A node that was started with a disk that the catalog no longer lists for it.
#[derive(Debug)]
struct Started {
    at: u64,
    /// The peers that know that the disk is stale and have been reachable since the node started.
    witnesses: BTreeSet<usize>,
}

#[derive(Debug, Default)]
pub(super) struct OldDisks {
    started: BTreeMap<usize, Started>,
    /// Nodes whose incoming client requests are dropped, each with the time at which that ends.
    shut: BTreeMap<usize, u64>,
    /// Nodes whose responses to clients are dropped, each with the time at which that ends.
    mute: BTreeMap<usize, u64>,
}

/// Returns whether the outputs of node `own` serve a read, either directly or in response to a
/// forwarded request.
fn serves_reads(own: NodeId, out: &Outputs) -> bool {
    let is_read = |result: &Result<Response, _>| matches!(result, Ok(Response::Read(_)));
    let forwarded = |message| answer_in(message, own).is_some_and(is_read);
    !out.reads.is_empty()
        || out.replies.iter().any(|(_, result)| is_read(result))
        || out.messages.iter().any(|(_, message)| forwarded(message))
}

fn identity(machine: &SimNode) -> Option<NodeIdentity> {
    let key = NodeIdentityKey::encode();
    let record = machine.disk.engine().get(&key).ok().flatten()?;
    NodeIdentityKey::decode_record(&key, &record).ok()
}

/// Returns whether `catalog` lists a newer disk for the node than the one with this `identity`.
fn knows_later(catalog: &Catalog, identity: &NodeIdentity) -> bool {
    let record = catalog.nodes.get(&identity.node);
    let later = record
        .zip(identity.admitted)
        .is_some_and(|(record, own)| record.generation > own);
    later && record.is_some_and(|record| record.store.is_some_and(|store| store != identity.store))
}

impl World {
    /// Schedules a stale-disk fault: clients are briefly blocked from `node`, and then its disk is
    /// replaced. After `after_ns` more, the original disk is reinstalled for `for_ns`.
    pub(super) fn plan_old_disk(&mut self, node: usize, after_ns: u64, for_ns: u64) {
        let out_at = self.queue.now() + QUIET_NS;
        self.old_disks.shut.insert(node, out_at);
        self.queue.at(out_at, Event::Undo(Undo::Unplug(node)));
        for (at, is_old) in [(after_ns, true), (after_ns + for_ns, false)] {
            let undo = Undo::PutBack { node, is_old };
            self.queue.at(out_at + at, Event::Undo(undo));
        }
    }

    /// Drops client requests to `node` until the time `until`.
    pub(super) fn shut(&mut self, node: usize, until: u64) {
        self.old_disks.shut.insert(node, until);
    }

    /// Drops the responses of `node` to clients until the time `until`.
    pub(super) fn mute(&mut self, node: usize, until: u64) {
        self.old_disks.mute.insert(node, until);
    }

    pub(super) fn is_mute(&self, node: usize) -> bool {
        let until = self.old_disks.mute.get(&node);
        until.is_some_and(|until| self.queue.now() < *until)
    }

    pub(super) fn is_shut(&self, node: usize) -> bool {
        let until = self.old_disks.shut.get(&node);
        until.is_some_and(|until| self.queue.now() < *until)
    }

    pub(super) fn unplug(&mut self, node: usize) {
        let down_ns = self.rng.between(20, 500) * MS;
        self.wipe(node, down_ns);
    }

    /// Restarts `node` with its stale disk if `use_stale` is set, or else with its newer disk. Does
    /// nothing if that disk is already installed.
    pub(super) fn put_back(&mut self, node: usize, is_old: bool) {
        let has = |machine: &SimNode| machine.has_old_disk();
        if self
            .nodes
            .get(node)
            .is_none_or(|machine| has(machine) == is_old)
        {
            return;
        }
        self.crash(node, 20 * MS);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.swap_disks();
            if has(machine) == is_old {
                self.observer.put_back(node, is_old);
            }
        }
    }

    /// Records which peers know that the disk with which `node` has just started is stale.
    pub(super) fn find_witnesses(&mut self, node: usize) {
        self.old_disks.started.remove(&node);
        let Some(identity) = self.nodes.get(node).and_then(identity) else {
            return;
        };
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        let knows = |other: &usize| {
            let catalog = self.catalog_of(*other);
            catalog.is_some_and(|catalog| knows_later(&catalog, &identity))
        };
        let witnesses: BTreeSet<usize> = others.filter(knows).collect();
        if !witnesses.is_empty() {
            let at = self.queue.now();
            self.old_disks
                .started
                .insert(node, Started { at, witnesses });
            self.follow_witnesses(node);
        }
    }

    /// Discards the informed peers that become unreachable during the startup wait of `node`,
    /// because their report may not have arrived.
    pub(super) fn follow_witnesses(&mut self, node: usize) {
        let now = self.queue.now();
        let Some(started) = self.old_disks.started.get_mut(&node) else {
            return;
        };
        if now <= started.at + LISTENS_NS {
            let (nodes, network) = (&self.nodes, &self.network);
            started.witnesses.retain(|other| {
                nodes.get(*other).is_some_and(SimNode::is_up) && network.is_whole(node, *other)
            });
        }
    }

    /// Checks that `node` serves no read from its disk after a peer must have reported that the
    /// disk is stale.
    pub(super) fn check_old_disk(&self, node: usize, out: &Outputs) -> Checked {
        let started = self.old_disks.started.get(&node);
        let told = started.and_then(|started| started.witnesses.first());
        let Some(witness) = told.filter(|_| serves_reads(self.id_of(node), out)) else {
            return Ok(());
        };
        let message = format!(
            "n{} was restarted from an old copy of its disk and served a read, although its peer n{} knew that the disk was outdated",
            node + 1,
            witness + 1
        );
        Err(Violation::new("old-disks", self.queue.now(), message))
    }
}
