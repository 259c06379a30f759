//! Stores a mirror's pointer (the record that names the generation that the zone serves), and
//! distributes it to the nodes of the zone.
//!
//! The other nodes poll the coordinator for the pointer. In a zone with standby replicas, the
//! coordinator also polls them, because another node may have coordinated in its absence. There,
//! every node keeps the pointer with the highest generation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::coordinator::{RESPONSE_TIMEOUT_MS, poll_interval_ms};
use super::cut_propagation::nodes_in_zones;
use super::{MirrorCoordinator, Mirrors};
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::mirror::ServedGeneration;
use crate::api::request::Response;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::store::keys::MirrorPointerKey;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::{MS, Now};
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall};

/// How long a node that has started rejects reads while it has not compared its pointer with that
/// of another node, in milliseconds. It covers a lost poll and its repetition.
const STARTUP_SYNC_MS: u64 = 3_000;

/// How long the coordinator waits for a node that is up but fails every request, in milliseconds.
/// Such a node, for example one whose store was rejected, cannot advance the pointer either.
const FAILING_PEER_TIMEOUT_MS: u64 = 5_000;

/// The results of a core's polls for the pointers of the zone's other nodes.
#[derive(Default)]
pub(super) struct PeerPointers {
    /// The highest generation in any response since this core started, or `None` before the first
    /// response.
    newest_generation: Option<u64>,
    /// The latest catalog revision at which each node reported that it is not advancing the pointer.
    idle_revisions: BTreeMap<NodeId, u64>,
    failing_since: BTreeMap<NodeId, Now>,
    in_flight: BTreeSet<NodeId>,
    due_ns: u64,
}

impl MirrorCoordinator {
    /// Returns whether every other live node of the zone has this node's catalog revision, is not
    /// advancing the pointer, and has sent its pointer since. If the catalog forbids new cuts, the
    /// pointer is then final.
    pub(super) fn are_peers_idle(&self, node: &NodeContext, keyspace: KeyspaceId) -> bool {
        let peers = &self.peers;
        let is_idle = |peer: NodeId| {
            let failing_since = peers.failing_since.get(&peer);
            peers.idle_revisions.get(&peer) >= Some(&node.catalog.revision)
                || failing_since.is_some_and(|since| {
                    node.now.mono_ns >= since.after_ms(FAILING_PEER_TIMEOUT_MS)
                })
        };
        !node.has_mirror_standbys(keyspace) || node.live_zone_peers().all(is_idle)
    }

    /// Handles a pointer that another node sent in response to a request sent at `sent_ns`. If it
    /// replaces this node's pointer, queues the write.
    fn receive_pointer(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        sent_ns: u64,
        received: Option<(ServedGeneration, Option<u64>)>,
    ) {
        let generation = received.as_ref().map_or(0, |(found, _)| found.generation);
        self.peers.newest_generation = self.peers.newest_generation.max(Some(generation));
        let Some((pointer, age_ms)) = received else {
            return;
        };
        if let Some(age_ms) = age_ms {
            let fresh_ns = sent_ns.saturating_sub(age_ms * MS);
            self.freshness.record(pointer.cut.time_ms, fresh_ns);
        }
        let own = [&self.queued_pointer, &self.writing_pointer, &self.pointer];
        let own = own.into_iter().flatten().next();
        let replaces_own = own.is_none_or(|own| {
            if node.has_mirror_standbys(keyspace) {
                pointer.generation > own.generation
            } else {
                pointer != *own
            }
        });
        if replaces_own && node.is_own_shard(ShardId(0)) {
            self.queued_pointer = Some(pointer);
        }
    }
}

impl Mirrors {
    pub(super) fn load_pointers(&mut self, node: &NodeContext) -> Result<(), Error> {
        let (from, to) = MirrorPointerKey::all();
        let mut found = Vec::new();
        node.engine.scan(&from, &to, &mut |stored, record| {
            found.push((stored.to_vec(), Bytes::copy_from_slice(record)));
            ControlFlow::Continue(())
        })?;
        for (stored, record) in found {
            let pointer = MirrorPointerKey::decode_record(&stored, &record)?;
            let keyspace = MirrorPointerKey::keyspace(&stored)?;
            self.coordinators.entry(keyspace).or_default().pointer = Some(pointer);
        }
        Ok(())
    }

    /// Builds the response to a core of this zone that polls for the pointer. It contains the
    /// pointer and its age only if this core is the mirror's coordinator or may become it.
    pub(crate) fn pointer_response(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> InternalResponse {
        let may_respond =
            node.is_mirror_coordinator(keyspace) || node.has_mirror_standbys(keyspace);
        let pointer = self.pointer_with_age(node, keyspace);
        InternalResponse::MirrorPointer(pointer.filter(|_| may_respond))
    }

    /// Builds the response to the coordinator's poll for this node's pointer.
    pub(crate) fn peer_pointer_response(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Result<InternalResponse, Error> {
        self.loaded_at.ok_or(Error::NotAdmitted)?;
        let zone = self.coordinators.get(&keyspace);
        let is_advancing =
            zone.is_some_and(|zone| zone.order.is_some() || zone.is_writing_pointer());
        Ok(InternalResponse::MirrorPeerPointer {
            pointer: self.pointer_with_age(node, keyspace),
            idle_revision: (!is_advancing).then_some(node.catalog.revision),
        })
    }

    fn pointer_with_age(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Option<(ServedGeneration, Option<u64>)> {
        let pointer = self.coordinators.get(&keyspace)?.pointer.clone()?;
        let age_ms = self.age_ms(node, keyspace, pointer.cut.time_ms);
        Some((pointer, age_ms))
    }

    /// Handles the coordinator's response to a poll for the pointer.
    pub(super) fn on_pointer_response(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        sent_ns: u64,
        result: Result<Response, Error>,
    ) {
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return;
        };
        zone.poll_in_flight = false;
        // A coordinator ignores the response to a poll that it sent before it became one.
        if let Ok(Response::Internal(inner)) = result
            && let InternalResponse::MirrorPointer(pointer) = *inner
            && !node.is_mirror_coordinator(keyspace)
        {
            zone.receive_pointer(node, keyspace, sent_ns, pointer);
        }
    }

    /// On the coordinator of a zone with standby replicas, returns the due polls for the pointers of
    /// the other nodes.
    pub(super) fn poll_peer_pointers(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Vec<InternalCall> {
        let zone = self.coordinators.get_mut(&keyspace);
        let Some(zone) = zone.filter(|zone| node.now.mono_ns >= zone.peers.due_ns) else {
            return Vec::new();
        };
        let peers = &mut zone.peers;
        peers.due_ns = node
            .now
            .after_ms(poll_interval_ms(node.mirror_interval(keyspace)));
        if !node.has_mirror_standbys(keyspace) {
            return Vec::new();
        }
        let live: BTreeSet<NodeId> = node.live_zone_peers().collect();
        peers.idle_revisions.retain(|peer, _| live.contains(peer));
        peers.failing_since.retain(|peer, _| live.contains(peer));
        let poll = |peer: NodeId| {
            let sent_ns = node.now.mono_ns;
            let call = MirrorCall::PeerPointer {
                node: peer,
                sent_ns,
            };
            let wait = (
                InternalWait::Mirror { keyspace, call },
                node.now.after_ms(RESPONSE_TIMEOUT_MS),
            );
            let request = InternalRequest::MirrorPeerPointer { keyspace };
            InternalCall::new(CallTarget::Node(peer), request, wait)
        };
        let idle = live
            .into_iter()
            .filter(|peer| peers.in_flight.insert(*peer));
        idle.map(poll).collect()
    }

    /// Handles a node's response to the coordinator's poll for its pointer, or its failure.
    pub(super) fn on_peer_pointer(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        peer: NodeId,
        sent_ns: u64,
        result: Result<Response, Error>,
    ) {
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return;
        };
        zone.peers.in_flight.remove(&peer);
        if let Ok(Response::Internal(inner)) = result
            && let InternalResponse::MirrorPeerPointer {
                pointer,
                idle_revision,
            } = *inner
        {
            zone.peers.failing_since.remove(&peer);
            zone.peers
                .idle_revisions
                .extend(idle_revision.map(|revision| (peer, revision)));
            zone.receive_pointer(node, keyspace, sent_ns, pointer);
        } else {
            zone.peers.failing_since.entry(peer).or_insert(node.now);
        }
    }

    /// Loads the pointer for a read. Shortly after a start, this fails with a retryable error while
    /// the pointer may be outdated, because the replicas may have dropped its generation.
    pub(super) fn pointer_for_read(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Result<Option<ServedGeneration>, Error> {
        let pointer = node.load_mirror_pointer(keyspace)?;
        if let Some(stored) = pointer
            .as_ref()
            .filter(|_| self.is_in_startup_sync(node, keyspace))
        {
            let zone = self.coordinators.get(&keyspace);
            let newest = zone.and_then(|zone| zone.peers.newest_generation);
            if newest.is_none_or(|newest| stored.generation < newest) {
                return Err(Error::NotAdmitted);
            }
        }
        Ok(pointer)
    }

    /// Returns whether this core has just started, and may yet receive the pointer and its age from
    /// another node.
    pub(super) fn is_in_startup_sync(&self, node: &NodeContext, keyspace: KeyspaceId) -> bool {
        let is_starting = self
            .loaded_at
            .is_none_or(|loaded| node.now.mono_ns < loaded.after_ms(STARTUP_SYNC_MS));
        is_starting && node.has_mirror_standbys(keyspace)
    }

    /// Returns an upper bound on the age of the mirrored cut with the timestamp `cut_ms`, or `None`
    /// if this core has not measured it (protocol rule 29).
    pub(super) fn age_ms(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        cut_ms: u64,
    ) -> Option<u64> {
        let fresh_ns = self.coordinators.get(&keyspace)?.freshness.of(cut_ms)?;
        Some(node.now.mono_ns.saturating_sub(fresh_ns).div_ceil(MS))
    }

    /// Adds the queued pointer records, which name the snapshot that each mirror serves, to the
    /// storage batch. Returns `true` if there were any, because a pointer must be durable before it
    /// is used.
    pub(super) fn write_pointers(&mut self, work: &mut WriteWorkspace<'_>) -> bool {
        let mut any = false;
        for (keyspace, zone) in &mut self.coordinators {
            if let Some(pointer) = zone.queued_pointer.take() {
                work.put(
                    MirrorPointerKey::encode(*keyspace),
                    MirrorPointerKey::encode_record(&pointer),
                );
                zone.writing_pointer = Some(pointer);
                any = true;
            }
        }
        any
    }

    pub(super) fn on_pointers_written(&mut self) {
        for zone in self.coordinators.values_mut() {
            let Some(pointer) = zone.writing_pointer.take() else {
                continue;
            };
            let order = zone.order.as_ref();
            if order.is_some_and(|order| order.cut == pointer.cut) {
                Mark::MirrorSwitched.reach();
                zone.freshness
                    .record(pointer.cut.time_ms, zone.order_fresh_ns);
            } else {
                Mark::MirrorPointerCopied.reach();
            }
            zone.pointer = Some(pointer);
            zone.finish_order();
        }
    }
}

impl NodeContext {
    /// Returns the other nodes of this zone that are not down.
    fn live_zone_peers(&self) -> impl Iterator<Item = NodeId> {
        let nodes = nodes_in_zones(&self.catalog, &[self.zone()]).into_iter();
        nodes.filter(|node| *node != self.config.node && !self.is_down(*node))
    }

    /// Loads this node's copy of the pointer, the record that names the snapshot that the mirror
    /// serves. It is read from the store because all cores of a node share it.
    pub(super) fn load_mirror_pointer(
        &self,
        keyspace: KeyspaceId,
    ) -> Result<Option<ServedGeneration>, Error> {
        let stored = MirrorPointerKey::encode(keyspace);
        let record = self.engine.get(&stored)?;
        record
            .map(|record| MirrorPointerKey::decode_record(&stored, &record))
            .transpose()
    }
}
