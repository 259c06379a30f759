//! Coordinates a keyspace's mirror within one zone.
//!
//! One node, the *coordinator*, polls the home zone for cuts. It sends the zone's nodes an *order*
//! to receive a cut under a generation number, and, when all shards have that generation, advances
//! the *pointer*: the stored record that names the generation that the zone serves. The other nodes
//! poll the coordinator for the pointer and store a copy.
//!
//! The coordinator is the node with the first shard's primary replica, so there is no election. The
//! node with that shard's standby coordinates while it considers the primary down. Both may
//! coordinate for a short time, which is safe: each writes a pointer only for a generation that is
//! durable for every shard, and no two cuts get the same generation number.
//!
//! The active order is kept in memory only. After a restart, the coordinator learns from the shards'
//! reports which generations they have, and continues from there.
//!
//! Invariant: `pointer` equals the pointer in the store.

use super::Mirrors;
use super::freshness::CutFreshness;
use super::pointer_sync::PeerPointers;
use super::promotion_freeze::is_frozen;
use super::relocation::MirrorRelocation;
use super::replica_progress::{ReplicaProgress, ReplicaRole};
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::mirror::{
    Cut, MirrorReceiveOrder, MirrorZoneReport, ServedGeneration, ShardMirrorReport,
};
use crate::api::request::Response;
use crate::catalog::mirror_placement::{live_mirror_node, mirror_replicas, standby_node};
use crate::config::BugSwitch;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::limits::{MIRROR_POLL_MS_MAX, MIRROR_POLL_MS_MIN};
use crate::node_context::NodeContext;
use crate::time::MS;
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall};

/// Timeout for the internal calls that this module makes, in milliseconds.
pub(super) const RESPONSE_TIMEOUT_MS: u64 = 1_000;

/// How often the shards are polled while they have nothing to receive, in milliseconds.
const IDLE_POLL_INTERVAL_MS: u64 = 1_000;

/// The factor between a cut's timestamp and a generation number that is derived from it. The digits
/// that it adds come from the cut's random id, because two leaders of the home zone can give two
/// cuts the same timestamp. The result is still exact as a 64-bit float, as in JSON.
const GENERATIONS_PER_MS: u64 = 1_000;

/// A core's state for one keyspace that this zone mirrors. On the node that coordinates the mirror,
/// it tracks the snapshot being received and the progress of each shard. On other nodes, it only
/// tracks which snapshot the zone serves.
#[derive(Default)]
pub(super) struct MirrorCoordinator {
    pub(super) pointer: Option<ServedGeneration>,
    pub(super) freshness: CutFreshness,
    pub(super) peers: PeerPointers,
    pub(super) queued_pointer: Option<ServedGeneration>,
    pub(super) writing_pointer: Option<ServedGeneration>,
    pub(super) order: Option<MirrorReceiveOrder>,
    /// A local monotonic time such that the snapshot in `order`, which is being received, contains
    /// every write that was acknowledged before it.
    pub(super) order_fresh_ns: u64,
    /// Whether the generation number given to the snapshot being received is certain not to name a
    /// different snapshot on any node, including unresponsive nodes.
    order_is_unique: bool,
    pub(super) replicas: ReplicaProgress,
    shard_poll_due_ns: u64,
    pub(super) poll_in_flight: bool,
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
    numbering: GenerationNumbering,
}

/// The origin of the generation numbers that a zone has used, as seen by its coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum GenerationNumbering {
    /// This node has chosen all of them.
    #[default]
    Own,
    /// This node has lost a disk or joined the cluster later. Until it has a pointer, the zone may
    /// have served cuts that it does not know about.
    JoinedLate,
    /// The zone has standby replicas. Another node may choose numbers too, and the zone advances
    /// without the replicas that are down.
    Shared,
}

impl MirrorCoordinator {
    fn report(&self) -> MirrorZoneReport {
        let pointer = self.pointer.as_ref();
        let order = self.order.as_ref();
        MirrorZoneReport {
            generation: pointer.map_or(0, |pointer| pointer.generation),
            cut_ms: pointer.map_or(0, |pointer| pointer.cut.time_ms),
            bytes: pointer.map_or(0, |pointer| pointer.bytes),
            keys: pointer.map_or(0, |pointer| pointer.keys),
            receiving: order.map(|order| order.cut.view),
            received_bytes: order.map_or(0, |order| self.replicas.received(order.cut.view).0),
            lost: self.lost_view,
        }
    }

    /// Returns whether an unresponsive node is being bypassed because its shard is moving to
    /// another node. When the bypassed node returns, it may have cuts that no other node knows
    /// about.
    fn is_bypassing_node(&self) -> bool {
        let mut unresponsive = self.replicas.unresponsive_primaries();
        unresponsive.any(|shard| self.relocation.shard_report(shard).is_some())
    }

    /// Returns whether other nodes may have stored snapshots under generation numbers that this
    /// node does not know about.
    fn may_have_unknown_generations(&self) -> bool {
        match self.numbering {
            GenerationNumbering::Own => self.is_bypassing_node(),
            GenerationNumbering::JoinedLate => self.is_bypassing_node() || self.pointer.is_none(),
            GenerationNumbering::Shared => true,
        }
    }

    /// Cancels the order to receive a snapshot if an unresponsive node may have a different
    /// snapshot under the same generation number. The snapshot is then ordered again under a new
    /// number.
    fn drop_ambiguous_order(&mut self) {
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
    /// no shard has used, normally the next one. If the numbers on some node are unknown, the number
    /// is derived from the cut's timestamp and id, which no other cut has.
    fn choose_generation(&self, cut: &Cut) -> u64 {
        let current = self.current_generation_and_view().0;
        let reports = self.replicas.all_reports();
        let highest = reports.map(ShardMirrorReport::max_generation).max();
        let highest = highest.unwrap_or(0).max(self.relocation.max_generation());
        let started = self.replicas.all_reports().find_map(|report| {
            let both = [Some(report.durable), report.receiving];
            let mut both = both.into_iter().flatten();
            both.find(|(_, view)| *view == cut.view)
        });
        let last = highest.max(current);
        let ambiguous = self.may_have_unknown_generations();
        let is_derived = |generation: u64| generation / GENERATIONS_PER_MS >= cut.time_ms;
        match started {
            Some((generation, _))
                if generation == highest
                    && generation > current
                    && (!ambiguous || is_derived(generation)) =>
            {
                generation
            }
            Some(_) | None if ambiguous => {
                let time_ms = cut.time_ms.max(last / GENERATIONS_PER_MS + 1);
                let first = time_ms.saturating_mul(GENERATIONS_PER_MS);
                first.saturating_add(cut.view % GENERATIONS_PER_MS)
            }
            Some(_) | None => last + 1,
        }
    }

    /// Returns the last progress reports of the responsive replicas of `shard`. If its primary is
    /// unresponsive, that includes the node to which the shard is moving.
    fn shard_reports(&self, shard: ShardId) -> impl Iterator<Item = &ShardMirrorReport> {
        let primary = self.replicas.live_report(shard, ReplicaRole::Primary);
        let target = self.relocation.shard_report(shard);
        let is_bypassed = primary.is_none() && self.may_have_unknown_generations();
        self.replicas
            .live_reports(shard)
            .chain(target.filter(|_| is_bypassed))
    }

    fn has_all_reports(&self, shards: u16) -> bool {
        (0..shards).all(|shard| self.shard_reports(ShardId(shard)).next().is_some())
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
        self.replicas = ReplicaProgress::default();
        self.order = None;
        self.relocation = MirrorRelocation::default();
    }

    /// Returns the generation number of the snapshot that is being received.
    #[cfg(test)]
    pub(super) fn ordered_generation(&self) -> Option<u64> {
        self.order.as_ref().map(|order| order.generation)
    }

    /// Decides whether the shards should start receiving a cut that the home zone has offered, and
    /// if so makes it the active order. The offer is ignored until every shard has reported, while
    /// another cut is in progress, or if the cut is unusable or not newer than the current one.
    pub(super) fn consider_cut(&mut self, cut: Cut, fresh_ns: u64, shards: u16) {
        let current_ms = self
            .pointer
            .as_ref()
            .map_or(0, |pointer| pointer.cut.time_ms);
        // A deposed leader whose clock is ahead can offer an older cut with a later timestamp.
        let is_newer = cut.time_ms > current_ms && Some(fresh_ns) >= self.freshness.of(current_ms);
        let usable = cut.pins.len() == usize::from(shards) && self.lost_view != Some(cut.view);
        let busy = self.order.is_some() || self.is_writing_pointer();
        if busy || !self.has_all_reports(shards) || !usable || !is_newer {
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
    /// snapshot is durable for every shard, on all of its replicas that are responsive and up to
    /// date. `swap_early` is an injected bug that ignores the last
    /// shard.
    pub(super) fn next_pointer(
        &self,
        shards: u16,
        swap_early: BugSwitch,
    ) -> Option<ServedGeneration> {
        let current = self.current_generation_and_view().0;
        let order = self.order.as_ref();
        let order = order.filter(|order| order.generation > current)?;
        if self.may_have_unknown_generations() && !self.order_is_unique {
            return None;
        }
        let expected = (order.generation, order.cut.view);
        let shards = if swap_early.is_on() {
            shards.saturating_sub(1)
        } else {
            shards
        };
        let is_durable = |shard: ShardId| {
            self.shard_reports(shard)
                .any(|report| report.durable == expected)
                && !self.replicas.is_awaited(shard, expected, current)
        };
        let is_complete = (0..shards).map(ShardId).all(is_durable);
        let (bytes, keys) = self.replicas.received(order.cut.view);
        is_complete.then(|| ServedGeneration {
            generation: order.generation,
            cut: order.cut.clone(),
            bytes,
            keys,
        })
    }
}

impl Mirrors {
    /// Returns the next poll for a mirrored keyspace, if one is due. The coordinating node polls
    /// the home zone for a new cut, and the other nodes poll the coordinator to learn which cut to
    /// serve.
    pub(super) fn poll_upstream(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        joined_late: bool,
    ) -> Option<InternalCall> {
        let zone = self.coordinators.entry(keyspace).or_default();
        zone.numbering = match (node.has_mirror_standbys(keyspace), joined_late) {
            (true, _) => GenerationNumbering::Shared,
            (false, true) => GenerationNumbering::JoinedLate,
            (false, false) => GenerationNumbering::Own,
        };
        let to = if node.is_mirror_coordinator(keyspace) {
            if is_frozen(&node.catalog, keyspace, node.zone()) {
                return None;
            }
            node.serving_group(keyspace, ShardId(0))
                .map(CallTarget::Leader)
        } else {
            zone.become_follower();
            Some(CallTarget::Node(node.mirror_coordinator(keyspace)?))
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

    /// Handles the home zone's response to a poll, which may offer a new cut.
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

    /// On the coordinating node, returns the calls that instruct the replicas of each shard which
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
        zone.drop_ambiguous_order();
        let is_idle = zone.order.is_none() && zone.has_all_reports(shards);
        if is_idle && now.mono_ns < zone.shard_poll_due_ns {
            return Vec::new();
        }
        zone.shard_poll_due_ns = now.after_ms(IDLE_POLL_INTERVAL_MS);
        let mut calls = Vec::new();
        for shard in (0..shards).map(ShardId) {
            let nodes = mirror_replicas(&node.catalog, (keyspace, shard), node.zone());
            for (to, role) in nodes.zip([ReplicaRole::Primary, ReplicaRole::Standby]) {
                if node.is_down(to) {
                    zone.replicas.mark_unresponsive(shard, role);
                    continue;
                }
                if !zone.replicas.begin_poll(shard, role) {
                    continue;
                }
                let request = InternalRequest::MirrorReceive {
                    keyspace,
                    shard,
                    order: zone.order.clone(),
                    served_generation: zone.current_generation_and_view().0,
                };
                let call = match role {
                    ReplicaRole::Primary => MirrorCall::ShardProgress { shard },
                    ReplicaRole::Standby => MirrorCall::StandbyProgress { shard },
                };
                let wait = (
                    InternalWait::Mirror { keyspace, call },
                    now.after_ms(RESPONSE_TIMEOUT_MS),
                );
                calls.push(InternalCall::new(CallTarget::Node(to), request, wait));
            }
            if !node.has_mirror_standbys(keyspace) {
                zone.replicas.mark_unresponsive(shard, ReplicaRole::Standby);
            }
        }
        calls
    }

    /// Handles a shard's progress report. Once every shard has stored the new snapshot, queues the
    /// write of the pointer record that switches the zone to it.
    pub(super) fn on_shard_report(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        shard: ShardId,
        role: ReplicaRole,
        result: Result<Response, Error>,
    ) {
        let shards = node.shard_count(keyspace);
        let swap_early = node.config.injected_bugs.mirror_swap_early;
        let frozen = is_frozen(&node.catalog, keyspace, node.zone());
        let Some(zone) = self.coordinators.get_mut(&keyspace) else {
            return;
        };
        let report = if let Ok(Response::Internal(inner)) = result
            && let InternalResponse::MirrorProgress(report) = *inner
        {
            Some(report)
        } else {
            None
        };
        let lost = report.as_ref().is_some_and(|report| report.lost);
        zone.replicas.record(shard, role, report);
        if lost && let Some(order) = zone.order.take() {
            zone.lost_view = Some(order.cut.view);
            zone.poll_due_ns = node.now.mono_ns;
            return;
        }
        if !zone.is_writing_pointer() && !frozen {
            zone.queued_pointer = zone.next_pointer(shards, swap_early);
        }
    }
}

impl NodeContext {
    /// Returns whether this core is the coordinator of this zone's mirror of `keyspace`, and
    /// therefore decides which snapshot the zone serves.
    pub(super) fn is_mirror_coordinator(&self, keyspace: KeyspaceId) -> bool {
        self.is_own_shard(ShardId(0)) && self.mirror_coordinator(keyspace) == Some(self.config.node)
    }

    /// Returns the node that coordinates this zone's mirror of `keyspace`, as far as this node knows.
    pub(super) fn mirror_coordinator(&self, keyspace: KeyspaceId) -> Option<NodeId> {
        let first = (keyspace, ShardId(0));
        live_mirror_node(&self.catalog, first, self.zone(), &self.routes.down)
    }

    /// Returns whether this zone stores two replicas of each shard of `keyspace`.
    pub(super) fn has_mirror_standbys(&self, keyspace: KeyspaceId) -> bool {
        standby_node(&self.catalog, (keyspace, ShardId(0)), self.zone()).is_some()
    }

    pub(super) fn mirror_interval(&self, keyspace: KeyspaceId) -> u64 {
        let found = self.catalog.keyspaces.get(&keyspace);
        found.map_or(0, |found| found.policy.interval_ms)
    }
}

/// Returns how often a mirror zone polls for new snapshots: four times per snapshot interval of the
/// keyspace, within fixed limits.
pub(super) fn poll_interval_ms(interval_ms: u64) -> u64 {
    (interval_ms / 4).clamp(MIRROR_POLL_MS_MIN, MIRROR_POLL_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUT_MS: u64 = 70;

    /// Offers a cut to `coordinator`, whose one shard has a primary that responds with `primary`.
    fn number_for_cut(
        mut coordinator: MirrorCoordinator,
        primary: Option<ShardMirrorReport>,
    ) -> u64 {
        coordinator
            .replicas
            .record(ShardId(0), ReplicaRole::Primary, primary);
        let cut = Cut {
            view: 7,
            time_ms: CUT_MS,
            pins: vec![NodeId(1)],
        };
        coordinator.consider_cut(cut, 0, 1);
        coordinator.ordered_generation().unwrap()
    }

    #[test]
    fn coordinator_with_a_new_disk_reuses_no_generation_number() {
        let empty = || Some(ShardMirrorReport::default());
        let joined_late = MirrorCoordinator {
            numbering: GenerationNumbering::JoinedLate,
            ..MirrorCoordinator::default()
        };

        assert_eq!(number_for_cut(MirrorCoordinator::default(), empty()), 1);
        assert_eq!(
            number_for_cut(joined_late, empty()) / GENERATIONS_PER_MS,
            CUT_MS
        );
    }

    /// The bypassed node may return with another cut under the next number.
    #[test]
    fn cut_that_bypasses_an_unreachable_node_gets_a_number_of_its_own() {
        let mut coordinator = MirrorCoordinator::default();
        coordinator
            .relocation
            .record_report(ShardId(0), ShardMirrorReport::default());

        assert_eq!(
            number_for_cut(coordinator, None) / GENERATIONS_PER_MS,
            CUT_MS
        );
    }
}
