//! Coordinates a keyspace's mirror within one zone.
//!
//! One node, the *coordinator*, polls the home zone for cuts (consistent snapshots). It sends the
//! zone's nodes an *order* to receive a cut under a generation number, and, when all shards have
//! that generation, advances the *pointer*: the stored record that names the generation that the
//! zone serves. The other nodes poll the coordinator for the pointer and store a copy.
//!
//! The coordinator is the node that mirrors the first shard, so there is no election. The active
//! order is kept in memory only. After a restart, the coordinator learns from the shards' reports
//! which generations they have, and continues from there.
//!
//! Invariant: `pointer` equals the pointer in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Mirrors;
use super::promotion_freeze::is_frozen;
use super::relocation::MirrorRelocation;
use crate::api::inputs_outputs::CrashPoint;
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::mirror::{
    Cut, MirrorReceiveOrder, MirrorZoneReport, ServedGeneration, ShardMirrorReport,
};
use crate::api::request::Response;
use crate::api::transaction::TransactionId;
use crate::catalog::mirror_placement::mirror_node;
use crate::config::BugSwitch;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{MIRROR_POLL_MS_MAX, MIRROR_POLL_MS_MIN};
use crate::node_context::NodeContext;
use crate::store::keys::MirrorPointerKey;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::MS;
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall, RequestTracker};

/// Timeout for the internal calls that this module makes, in milliseconds.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;

/// How often the shards are polled while they have nothing to receive, in milliseconds.
const IDLE_POLL_INTERVAL_MS: u64 = 1_000;

/// A core's state for one keyspace that this zone mirrors. On the node that coordinates the mirror,
/// it tracks the snapshot being received and the progress of each shard. On other nodes, it only
/// tracks which snapshot the zone serves.
#[derive(Default)]
pub(super) struct MirrorCoordinator {
    pub(super) pointer: Option<ServedGeneration>,
    /// The timestamp of a snapshot (cut) and its freshness: a time on the local monotonic clock
    /// such that the snapshot contains every write that was acknowledged before it.
    freshness: Option<(u64, u64)>,
    pub(super) queued_pointer: Option<ServedGeneration>,
    pub(super) writing_pointer: Option<ServedGeneration>,
    pub(super) order: Option<MirrorReceiveOrder>,
    /// A local monotonic time such that the snapshot in `order`, which is being received, contains
    /// every write that was acknowledged before it.
    order_fresh_ns: u64,
    /// Whether the generation number given to the snapshot being received is certain not to name a
    /// different snapshot on any node, including unresponsive nodes.
    order_is_unique: bool,
    pub(super) reports: BTreeMap<ShardId, ShardMirrorReport>,
    /// The shards whose nodes did not respond to the last request.
    unresponsive: BTreeSet<ShardId>,
    shards_in_flight: BTreeSet<ShardId>,
    shard_poll_due_ns: u64,
    poll_in_flight: bool,
    poll_due_ns: u64,
    lost_view: Option<u64>,
    /// The wall-clock time of the home zone's last response, or 0 if there has been none since
    /// startup.
    pub(super) home_contact_ms: u64,
    /// The number of keys that had arrived for an incomplete snapshot when the mirror stopped
    /// receiving in order to be promoted to home zone.
    pub(super) abandoned_keys: u64,
    /// The progress of the nodes to which this mirror is moving.
    pub(super) relocation: MirrorRelocation,
    /// Whether this node has lost a disk or joined the cluster later. If so, the zone may have
    /// served snapshots (cuts) that this node does not know about.
    pub(super) joined_late: bool,
}

impl MirrorCoordinator {
    fn report(&self) -> MirrorZoneReport {
        let pointer = self.pointer.as_ref();
        let order = self.order.as_ref();
        let received = |report: &ShardMirrorReport| match order {
            Some(order) if report.receiving == Some((order.generation, order.cut.view)) => {
                report.received.0
            }
            Some(order) if report.durable == (order.generation, order.cut.view) => {
                report.received.0
            }
            Some(_) | None => 0,
        };
        MirrorZoneReport {
            generation: pointer.map_or(0, |pointer| pointer.generation),
            cut_ms: pointer.map_or(0, |pointer| pointer.cut.time_ms),
            bytes: pointer.map_or(0, |pointer| pointer.bytes),
            keys: pointer.map_or(0, |pointer| pointer.keys),
            receiving: order.map(|order| order.cut.view),
            received_bytes: self.reports.values().map(received).sum(),
            lost: self.lost_view,
        }
    }

    /// Returns whether an unresponsive node is being bypassed because its shard is moving to
    /// another node. When the bypassed node returns, it may have snapshots (cuts) that no other
    /// node knows about.
    fn is_bypassing_node(&self) -> bool {
        let mut unresponsive = self.unresponsive.iter();
        unresponsive.any(|shard| self.relocation.shard_report(*shard).is_some())
    }

    /// Returns whether other nodes may have stored snapshots under generation numbers that this
    /// node does not know about.
    fn may_have_unknown_generations(&self) -> bool {
        self.is_bypassing_node() || (self.joined_late && self.pointer.is_none())
    }

    /// Cancels the order to receive a snapshot if an unresponsive node may have a different
    /// snapshot under the same generation number. The snapshot is then ordered again under a new
    /// number.
    pub(super) fn drop_ambiguous_order(&mut self) {
        let current = self.current_generation_and_view().0;
        let ambiguous = self.may_have_unknown_generations() && !self.order_is_unique;
        let order = self
            .order
            .take_if(|order| ambiguous && order.generation != current);
        if order.is_some() {
            self.poll_now();
        }
    }

    /// Chooses the generation number under which this zone stores the snapshot `cut`.
    ///
    /// A cut that some shards already have keeps its number. Otherwise the cut gets a number that
    /// no shard has used, normally the next one. If the numbers on some node are unknown, the cut's
    /// timestamp is used, because no other cut has it.
    fn choose_generation(&self, cut: &Cut) -> u64 {
        let current = self
            .pointer
            .as_ref()
            .map_or(0, |pointer| pointer.generation);
        let highest = self
            .reports
            .values()
            .map(ShardMirrorReport::max_generation)
            .max();
        let highest = highest.unwrap_or(0).max(self.relocation.max_generation());
        let started = self.reports.values().find_map(|report| {
            let both = [Some(report.durable), report.receiving];
            let mut both = both.into_iter().flatten();
            both.find(|(_, view)| *view == cut.view)
        });
        let next = highest.max(current) + 1;
        let ambiguous = self.may_have_unknown_generations();
        match started {
            Some((generation, _))
                if generation == highest
                    && generation > current
                    && (!ambiguous || generation == cut.time_ms) =>
            {
                generation
            }
            Some(_) | None if ambiguous => next.max(cut.time_ms),
            Some(_) | None => next,
        }
    }

    /// Returns the last progress report for `shard`. If its node is unresponsive, prefers the
    /// report of the node to which the shard is moving.
    fn shard_report(&self, shard: ShardId) -> Option<&ShardMirrorReport> {
        let next = self.relocation.shard_report(shard);
        let next = next.filter(|_| self.unresponsive.contains(&shard));
        next.or_else(|| self.reports.get(&shard))
    }

    /// Returns the generation number of the snapshot that the zone serves, and the id of the home
    /// zone's view that it was copied from. Both are 0 if there is none.
    pub(super) fn current_generation_and_view(&self) -> (u64, u64) {
        let pointer = self.pointer.as_ref();
        pointer.map_or((0, 0), |pointer| (pointer.generation, pointer.cut.view))
    }

    /// Returns whether a write of the pointer (the record of which snapshot the zone serves) is
    /// queued or in progress.
    pub(super) const fn is_writing_pointer(&self) -> bool {
        self.queued_pointer.is_some() || self.writing_pointer.is_some()
    }

    /// Makes the next polls of the home zone and of the shards due immediately.
    pub(super) const fn poll_now(&mut self) {
        self.poll_due_ns = 0;
        self.shard_poll_due_ns = 0;
    }

    /// Clears the state that only a coordinator maintains, because another node is the coordinator.
    fn become_follower(&mut self) {
        self.reports.clear();
        self.unresponsive.clear();
        self.shards_in_flight.clear();
        self.order = None;
        self.relocation = MirrorRelocation::default();
    }

    /// Records a shard's progress report.
    pub(super) fn record_report(&mut self, shard: ShardId, report: ShardMirrorReport) {
        self.reports.insert(shard, report);
    }

    /// Returns the generation number of the snapshot that is being received.
    #[cfg(test)]
    pub(super) fn ordered_generation(&self) -> Option<u64> {
        self.order.as_ref().map(|order| order.generation)
    }

    /// Decides whether the shards should start receiving a snapshot (cut) that the home zone has
    /// offered, and if so makes it the active order. The offer is ignored until every shard has
    /// reported, while another cut is in progress, or if the cut is unusable or not newer than the
    /// current one.
    pub(super) fn consider_cut(&mut self, cut: Cut, fresh_ns: u64, shards: u16) {
        let current_ms = self
            .pointer
            .as_ref()
            .map_or(0, |pointer| pointer.cut.time_ms);
        let all_reported = (0..shards).all(|shard| self.shard_report(ShardId(shard)).is_some());
        let usable = cut.pins.len() == usize::from(shards) && self.lost_view != Some(cut.view);
        let busy = self.order.is_some() || self.is_writing_pointer();
        if busy || !all_reported || !usable || cut.time_ms <= current_ms {
            return;
        }
        self.order_fresh_ns = fresh_ns;
        self.order_is_unique = self.may_have_unknown_generations();
        self.shard_poll_due_ns = 0;
        self.order = Some(MirrorReceiveOrder {
            generation: self.choose_generation(&cut),
            cut,
        });
    }

    /// Returns the pointer record that switches the zone to the snapshot being received, once that
    /// snapshot is durable on every shard. `swap_early` is an injected bug that ignores the last
    /// shard.
    pub(super) fn next_pointer(
        &self,
        shards: u16,
        swap_early: BugSwitch,
    ) -> Option<ServedGeneration> {
        let current = self.current_generation_and_view().0;
        let order = self.order.as_ref();
        let order = order.filter(|order| order.generation != current)?;
        if self.may_have_unknown_generations() && !self.order_is_unique {
            return None;
        }
        let expected = (order.generation, order.cut.view);
        let shards = if swap_early.is_on() {
            shards.saturating_sub(1)
        } else {
            shards
        };
        let durable = |shard: u16| {
            let report = self.shard_report(ShardId(shard));
            report.is_some_and(|report| report.durable == expected)
        };
        let is_complete = (0..shards).all(durable);
        is_complete.then(|| ServedGeneration {
            generation: order.generation,
            cut: order.cut.clone(),
            bytes: self.reports.values().map(|report| report.received.0).sum(),
            keys: self.reports.values().map(|report| report.received.1).sum(),
        })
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
            let zone = MirrorCoordinator {
                pointer: Some(pointer),
                ..MirrorCoordinator::default()
            };
            self.coordinators
                .insert(MirrorPointerKey::keyspace(&stored)?, zone);
        }
        Ok(())
    }

    /// Returns the next poll for a mirrored keyspace, if one is due. The coordinating node polls
    /// the home zone for a new snapshot (cut), and the other nodes poll the coordinator to learn
    /// which snapshot to serve.
    pub(super) fn poll_upstream(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        joined_late: bool,
    ) -> Option<InternalCall> {
        let zone = self.coordinators.entry(keyspace).or_default();
        zone.joined_late = joined_late;
        let to = if node.is_mirror_coordinator(keyspace) {
            if is_frozen(&node.catalog, keyspace, node.zone()) {
                return None;
            }
            node.serving_group(keyspace, ShardId(0))
                .map(CallTarget::Leader)
        } else {
            zone.become_follower();
            let coordinator = mirror_node(&node.catalog, (keyspace, ShardId(0)), node.zone());
            Some(CallTarget::Node(coordinator?))
        };
        if zone.poll_in_flight || node.now.mono_ns < zone.poll_due_ns {
            return None;
        }
        zone.poll_in_flight = true;
        let interval_ms = poll_interval_ms(node.mirror_interval(keyspace));
        zone.poll_due_ns = node.now.after_ms(interval_ms);
        let sent_ns = node.now.mono_ns;
        let (request, call) = if node.is_mirror_coordinator(keyspace) {
            let request = InternalRequest::MirrorCut {
                keyspace,
                zone: node.zone(),
                report: zone.report(),
            };
            (request, MirrorCall::Cut { sent_ns })
        } else {
            let request = InternalRequest::MirrorPointer { keyspace };
            (request, MirrorCall::Pointer { sent_ns })
        };
        let wait = (
            InternalWait::Mirror { keyspace, call },
            node.now.after_ms(RESPONSE_TIMEOUT_MS),
        );
        Some(InternalCall::new(to?, request, wait))
    }

    /// Handles the home zone's response to a poll, which may offer a new snapshot (cut).
    pub(super) fn on_cut_offer(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        sent_ns: u64,
        result: Result<Response, Error>,
    ) {
        let now = node.now;
        let shards = node.shard_count(keyspace);
        let accepts_cuts = node.is_mirror_coordinator(keyspace)
            && !is_frozen(&node.catalog, keyspace, node.zone())
            && !node.is_mirror_sealed(keyspace);
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return;
        };
        zone.poll_in_flight = false;
        let Ok(Response::Internal(inner)) = result else {
            zone.poll_due_ns = zone.poll_due_ns.max(now.after_ms(MIRROR_POLL_MS_MIN));
            return;
        };
        zone.home_contact_ms = now.wall_ms;
        if !accepts_cuts {
            return;
        }
        if let InternalResponse::MirrorCut {
            offer: Some((cut, age_ms)),
        } = *inner
        {
            zone.consider_cut(cut, sent_ns.saturating_sub(age_ms * MS), shards);
        }
    }

    /// On the coordinating node, returns the calls that instruct the node of each shard which
    /// snapshot to receive, and poll its progress.
    pub(super) fn poll_shards(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Vec<InternalCall> {
        let now = node.now;
        let shards = node.shard_count(keyspace);
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return Vec::new();
        };
        let all_reported = zone.reports.len() == usize::from(shards);
        if now.mono_ns < zone.shard_poll_due_ns && all_reported && zone.order.is_none() {
            return Vec::new();
        }
        zone.shard_poll_due_ns = now.after_ms(IDLE_POLL_INTERVAL_MS);
        let (order, pointed) = (&zone.order, zone.current_generation_and_view().0);
        let all = (0..shards).map(ShardId);
        let idle = all
            .clone()
            .filter(|shard| !zone.shards_in_flight.contains(shard));
        let calls = idle.filter_map(|shard| {
            let request = InternalRequest::MirrorReceive {
                keyspace,
                shard,
                order: order.clone(),
                served_generation: pointed,
            };
            let call = MirrorCall::ShardProgress { shard };
            let wait = (
                InternalWait::Mirror { keyspace, call },
                now.after_ms(RESPONSE_TIMEOUT_MS),
            );
            let to = mirror_node(&node.catalog, (keyspace, shard), node.zone())?;
            Some(InternalCall::new(CallTarget::Node(to), request, wait))
        });
        let calls = calls.collect();
        zone.shards_in_flight = all.collect();
        calls
    }

    /// Handles a shard's progress report. Once every shard has stored the new snapshot, queues the
    /// write of the pointer record that switches the zone to it.
    pub(super) fn on_shard_report(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        shard: ShardId,
        result: Result<Response, Error>,
    ) {
        let shards = node.shard_count(keyspace);
        let swap_early = node.config.injected_bugs.mirror_swap_early;
        let frozen = is_frozen(&node.catalog, keyspace, node.zone());
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return;
        };
        zone.shards_in_flight.remove(&shard);
        let Ok(Response::Internal(inner)) = result else {
            zone.unresponsive.insert(shard);
            return;
        };
        zone.unresponsive.remove(&shard);
        let InternalResponse::MirrorProgress(report) = *inner else {
            return;
        };
        let lost = report.lost;
        zone.record_report(shard, report);
        if lost && let Some(order) = zone.order.take() {
            zone.lost_view = Some(order.cut.view);
            zone.poll_due_ns = node.now.mono_ns;
            return;
        }
        if !zone.is_writing_pointer() && !frozen {
            zone.queued_pointer = zone.next_pointer(shards, swap_early);
        }
    }

    /// Builds the response to a core of this zone that asks which snapshot the zone serves. It
    /// names the snapshot and its age only if this core is the mirror's coordinator.
    pub(crate) fn pointer_response(
        &self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> InternalResponse {
        let zone = self.coordinators.get(&keyspace);
        let zone = zone.filter(|_| node.is_mirror_coordinator(keyspace));
        let pointer = zone.and_then(|zone| zone.pointer.clone());
        InternalResponse::MirrorPointer(
            pointer.map(|pointer| (pointer, self.age_ms(node, keyspace))),
        )
    }

    /// Handles the coordinator's response that says which snapshot the zone serves. If that has
    /// changed, queues a write of this node's copy of the pointer record that names it.
    pub(super) fn on_pointer_response(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        sent_ns: u64,
        result: Result<Response, Error>,
    ) {
        let stores_pointer = node.is_own_shard(ShardId(0));
        let is_coordinator = node.is_mirror_coordinator(keyspace);
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return;
        };
        zone.poll_in_flight = false;
        let Ok(Response::Internal(inner)) = result else {
            return;
        };
        if is_coordinator {
            // The poll was sent before this node became the coordinator.
            return;
        }
        let InternalResponse::MirrorPointer(Some((pointer, age_ms))) = *inner else {
            return;
        };
        if let Some(age_ms) = age_ms {
            let fresh_ns = sent_ns.saturating_sub(age_ms * MS);
            zone.freshness = Some((pointer.cut.time_ms, fresh_ns));
        }
        if stores_pointer && zone.pointer.as_ref() != Some(&pointer) {
            zone.queued_pointer = Some(pointer);
        }
    }

    /// Returns an upper bound on the age of the snapshot that the mirror serves, or `None` if this
    /// core has not measured it (protocol rule 29).
    pub(super) fn age_ms(&self, node: &NodeContext, keyspace: KeyspaceId) -> Option<u64> {
        let zone = self.coordinators.get(&keyspace)?;
        let (cut_ms, fresh_ns) = zone.freshness?;
        let current = node.ok_or_report(node.load_mirror_pointer(keyspace))??;
        let age_ns = node.now.mono_ns.saturating_sub(fresh_ns);
        (current.cut.time_ms == cut_ms).then(|| age_ns.div_ceil(MS))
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

    pub(super) fn on_pointers_written(&mut self, node: &NodeContext, tracker: &mut RequestTracker) {
        let mut advanced = false;
        for zone in self.coordinators.values_mut() {
            let Some(pointer) = zone.writing_pointer.take() else {
                continue;
            };
            let order = zone.order.as_ref();
            if order.is_some_and(|order| order.generation == pointer.generation) {
                zone.freshness = Some((pointer.cut.time_ms, zone.order_fresh_ns));
            }
            zone.pointer = Some(pointer);
            zone.finish_order();
            advanced = true;
        }
        if advanced {
            tracker.observe_txn_stage(node, TransactionId(0), CrashPoint::MirrorSwitched);
        }
    }
}

impl NodeContext {
    /// Returns whether this core is the coordinator of this zone's mirror of `keyspace`, and
    /// therefore decides which snapshot the zone serves.
    pub(super) fn is_mirror_coordinator(&self, keyspace: KeyspaceId) -> bool {
        let first = ShardId(0);
        let coordinator = mirror_node(&self.catalog, (keyspace, first), self.zone());
        self.is_own_shard(first) && coordinator == Some(self.config.node)
    }

    pub(super) fn mirror_interval(&self, keyspace: KeyspaceId) -> u64 {
        let found = self.catalog.keyspaces.get(&keyspace);
        found.map_or(0, |found| found.policy.interval_ms)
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

/// Returns how often a mirror zone polls for new snapshots: four times per snapshot interval of the
/// keyspace, within fixed limits.
fn poll_interval_ms(interval_ms: u64) -> u64 {
    (interval_ms / 4).clamp(MIRROR_POLL_MS_MIN, MIRROR_POLL_MS_MAX)
}
