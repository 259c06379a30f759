//! An old disk that is put back: a node goes on with an empty one, later its first is in for a while, and then the newer one again.
//!
//! Judged here: *no read is served from a disk that the cluster has replaced, if a node that knows so could be heard while it started.*
//! Who knows so is found by the catalogs of the others and the identity on the disk; the core's own opinion is not asked. One that
//! nobody could tell may serve: an `async` zone that is cut off goes on.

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

/// How long clients do not reach a node that is to lose its disk: what it has acknowledged gets to the other zones.
const QUIET_NS: u64 = 1_500 * MS;

/// How long a node that starts is to listen to the others.
const LISTENS_NS: u64 = 1_400 * MS;

/// A node that was started with a disk that is not on record.
#[derive(Debug)]
struct Started {
    at: u64,
    /// Who knows so, and could be heard all the while.
    witnesses: BTreeSet<usize>,
}

#[derive(Debug, Default)]
pub(super) struct OldDisks {
    started: BTreeMap<usize, Started>,
    /// Nodes that clients do not reach, each until some time.
    shut: BTreeMap<usize, u64>,
    /// Nodes that clients do not hear.
    mute: BTreeMap<usize, u64>,
}

/// Whether a node serves a read with this.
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

/// Whether a catalog has a later disk of a node on record.
fn knows_later(catalog: &Catalog, identity: &NodeIdentity) -> bool {
    let record = catalog.nodes.get(&identity.node);
    let later = record
        .zip(identity.admitted)
        .is_some_and(|(record, own)| record.generation > own);
    later && record.is_some_and(|record| record.store.is_some_and(|store| store != identity.store))
}

impl World {
    /// Clients do not reach the node for a moment; then its disk is taken out, and put back later for a while.
    pub(super) fn plan_old_disk(&mut self, node: usize, after_ns: u64, for_ns: u64) {
        let out_at = self.queue.now() + QUIET_NS;
        self.old_disks.shut.insert(node, out_at);
        self.queue.at(out_at, Event::Undo(Undo::Unplug(node)));
        for (at, is_old) in [(after_ns, true), (after_ns + for_ns, false)] {
            let undo = Undo::PutBack { node, is_old };
            self.queue.at(out_at + at, Event::Undo(undo));
        }
    }

    /// Clients do not reach the node until then.
    pub(super) fn shut(&mut self, node: usize, until: u64) {
        self.old_disks.shut.insert(node, until);
    }

    /// Clients do not hear the node until then.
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

    /// The node is started anew with the other disk.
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

    /// A node has started: who could tell it that its disk is not on record?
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

    /// Whoever falls silent while a node listens may not have told it.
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

    /// Nothing is read from a disk of which the node was told that it is not on record.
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
