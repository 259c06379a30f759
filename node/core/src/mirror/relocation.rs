//! Moves a mirror to other nodes of its zone, the *target nodes*.
//!
//! The mirror's coordinator has the target nodes receive each cut too, and reports to the control
//! group when they have the current generation. [`crate::control`] decides when they take over.
//!
//! The order to receive a cut stays active until the target nodes have the cut, even if the zone
//! already serves it. The next cut then only has to send them the changes. The coordinator does not
//! wait for an unresponsive node, which later receives its shards in full.
//!
//! Invariant: once the coordinator has reported that the target nodes can take over, the current
//! generation does not change. The mirror is sealed (accepts no new cut), and no order is active.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::replica_progress::{ReplicaProgress, ReplicaRole};
use super::{DueControlReport, MirrorCoordinator, Mirrors};
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::mirror::{MirrorReceiveOrder, ShardMirrorReport};
use crate::api::request::{ReadResult, Response};
use crate::catalog::mirror_placement::{MirrorMove, MirrorPlacement};
use crate::catalog::{GroupReport, Keyspace, MirrorMoveStep};
use crate::config::BugSwitch;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::node_context::NodeContext;
use crate::replica::alter_report::LastAlterReport;
use crate::time::Now;
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall};

/// Timeout for a request to a node to which a mirror is moving, in milliseconds.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;

/// How often the nodes to which a mirror is moving are polled while they have nothing to receive,
/// in milliseconds.
const POLL_INTERVAL_MS: u64 = 300;

/// How long a moving mirror pauses new snapshots so that its new nodes can catch up, in
/// milliseconds. After that, it continues without them.
const SEALED_TIMEOUT_MS: u64 = 3_000;

/// The coordinator's record of the progress of the nodes to which a mirror is moving.
#[derive(Default)]
pub(super) struct MirrorRelocation {
    round: u64,
    /// The last progress report for each moving shard whose new node is responsive.
    reports: BTreeMap<ShardId, ShardMirrorReport>,
    in_flight: BTreeSet<ShardId>,
    due_ns: u64,
    /// The generation number of the snapshot that the zone serves, as known to the node that will
    /// coordinate the mirror after the move.
    target_generation: u64,
    last_report: LastAlterReport,
    sealed_since: Option<Now>,
}

impl MirrorRelocation {
    /// Returns whether a responsive node to which the mirror is moving has yet to receive the
    /// snapshot `cut`, given as generation number and view id.
    pub(super) fn is_missing(&self, cut: (u64, u64)) -> bool {
        self.reports.values().any(|report| report.durable != cut)
    }

    /// Returns the last progress report of the node to which `shard` is moving, if that node is
    /// responsive.
    pub(super) fn shard_report(&self, shard: ShardId) -> Option<&ShardMirrorReport> {
        self.reports.get(&shard)
    }

    #[cfg(test)]
    pub(super) fn record_report(&mut self, shard: ShardId, report: ShardMirrorReport) {
        self.reports.insert(shard, report);
    }

    /// Returns the highest generation number on any node to which the mirror is moving.
    pub(super) fn max_generation(&self) -> u64 {
        let reports = self.reports.values();
        reports
            .map(ShardMirrorReport::max_generation)
            .max()
            .unwrap_or(0)
    }

    /// Returns whether the node of every primary after the move has the generation `current`. That
    /// includes the shards that do not move, because the move may replace their standbys.
    fn is_caught_up(
        &self,
        mirror: &MirrorPlacement,
        replicas: &ReplicaProgress,
        current: (u64, u64),
    ) -> bool {
        let has = |(shard, (node, target)): (ShardId, (&NodeId, &NodeId))| {
            let report = if node == target {
                replicas.live_report(shard, ReplicaRole::Primary)
            } else {
                self.reports.get(&shard)
            };
            // A primary that stays may already have a later cut, which the zone then abandoned.
            report.is_some_and(|report| {
                report.durable == current || (node == target && report.durable.0 > current.0)
            })
        };
        let nodes = mirror.nodes.iter().zip(mirror.target_nodes());
        let new_coordinator = mirror
            .moving_shards()
            .next()
            .filter(|(shard, _)| shard.0 == 0);
        (0..).map(ShardId).zip(nodes).all(has)
            && (new_coordinator.is_none() || self.target_generation == current.0)
    }
}

impl MirrorCoordinator {
    /// Clears the order to receive a snapshot, once the zone serves that snapshot and any nodes to
    /// which the mirror is moving have it too.
    pub(super) fn finish_order(&mut self) {
        let current = self.current_generation_and_view();
        let relocation = &self.relocation;
        let is_done = |order: &mut MirrorReceiveOrder| {
            // The pointer passes an order if another node has coordinated at the same time.
            let is_served = order.generation == current.0;
            order.generation < current.0 || (is_served && !relocation.is_missing(current))
        };
        if self.order.take_if(is_done).is_some() {
            self.poll_now();
        }
    }

    /// Returns the relocation progress to report to the control group, if any. `injected_bug`
    /// treats the target nodes as having all data.
    fn relocation_step(
        &mut self,
        now: Now,
        mirror: &MirrorPlacement,
        next: &MirrorMove,
        injected_bug: BugSwitch,
    ) -> Option<MirrorMoveStep> {
        if !next.is_sealed {
            self.relocation.sealed_since = None;
        }
        if self.is_writing_pointer() {
            return None;
        }
        let caught_up = injected_bug.is_on()
            || self.relocation.is_caught_up(
                mirror,
                &self.replicas,
                self.current_generation_and_view(),
            );
        if !next.is_sealed {
            return caught_up.then_some(MirrorMoveStep::Filled);
        }
        if self.order.is_some() {
            return None;
        }
        let since = *self.relocation.sealed_since.get_or_insert(now);
        let is_late = now.mono_ns >= since.after_ms(SEALED_TIMEOUT_MS);
        match (caught_up, is_late) {
            (true, _) => Some(MirrorMoveStep::HandedOver),
            (false, true) => Some(MirrorMoveStep::Behind),
            (false, false) => None,
        }
    }
}

impl Mirrors {
    /// Runs the coordinator's periodic work for moving a mirror to other nodes. Returns the calls
    /// to those nodes, and the progress report that is due for the control group.
    pub(super) fn drive_relocation(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> (Vec<InternalCall>, DueControlReport) {
        let mirror = node.catalog.members.mirrors.get(&(keyspace, node.zone()));
        let Some(coordinator) = self.coordinators.get_mut(&keyspace) else {
            return (Vec::new(), None);
        };
        let Some((mirror, next)) = mirror.and_then(|mirror| Some((mirror, mirror.next.as_ref()?)))
        else {
            coordinator.relocation = MirrorRelocation::default();
            coordinator.finish_order();
            return (Vec::new(), None);
        };
        if coordinator.relocation.round != next.round {
            coordinator.relocation = MirrorRelocation {
                round: next.round,
                ..MirrorRelocation::default()
            };
        }
        let found = node.catalog.keyspaces.get(&keyspace);
        let at_rest = found.is_some_and(Keyspace::is_stable);
        let injected_bug = node.config.injected_bugs.mirror_moves_empty;
        let step = coordinator.relocation_step(node.now, mirror, next, injected_bug);
        let calls = coordinator.poll_target_nodes(node.now, keyspace, mirror);
        let step = step.filter(|_| at_rest && coordinator.are_peers_idle(node, keyspace));
        let report = step.and_then(|step| coordinator.report_step(node, keyspace, step));
        (calls, report)
    }

    /// Handles a shard's progress report from the node to which the shard is moving, or that node's
    /// failure to respond.
    pub(super) fn on_target_shard_report(
        &mut self,
        keyspace: KeyspaceId,
        shard: ShardId,
        round: u64,
        result: Result<Response, Error>,
    ) {
        let coordinator = self.coordinators.get_mut(&keyspace);
        let Some(coordinator) =
            coordinator.filter(|coordinator| coordinator.relocation.round == round)
        else {
            return;
        };
        coordinator.relocation.in_flight.remove(&shard);
        coordinator.relocation.reports.remove(&shard);
        if let Ok(Response::Internal(inner)) = result
            && let InternalResponse::MirrorProgress(report) = *inner
            && !report.lost
        {
            coordinator.relocation.reports.insert(shard, report);
        }
        coordinator.finish_order();
    }

    /// Records the response of the node that will coordinate the mirror after the move, which names
    /// the generation that it serves.
    pub(super) fn on_target_generation(
        &mut self,
        keyspace: KeyspaceId,
        round: u64,
        result: Result<Response, Error>,
    ) {
        let coordinator = self.coordinators.get_mut(&keyspace);
        if let Some(coordinator) =
            coordinator.filter(|coordinator| coordinator.relocation.round == round)
        {
            coordinator.relocation.target_generation = match result {
                Ok(Response::Read(ReadResult::Mirrored(_, stamp))) => stamp.generation,
                Ok(_) | Err(_) => 0,
            };
        }
    }
}

impl MirrorCoordinator {
    /// Returns the calls that instruct the nodes to which the mirror is moving which snapshot to
    /// receive, and poll their progress.
    fn poll_target_nodes(
        &mut self,
        now: Now,
        keyspace: KeyspaceId,
        mirror: &MirrorPlacement,
    ) -> Vec<InternalCall> {
        let is_due = now.mono_ns >= self.relocation.due_ns;
        if !is_due && self.order.is_none() {
            return Vec::new();
        }
        let (pointed, round) = (self.current_generation_and_view().0, self.relocation.round);
        let deadline_ns = now.after_ms(RESPONSE_TIMEOUT_MS);
        if is_due {
            self.relocation.due_ns = now.after_ms(POLL_INTERVAL_MS);
        }
        let wait = |call| (InternalWait::Mirror { keyspace, call }, deadline_ns);
        let mut calls = Vec::new();
        for (shard, node) in mirror.moving_shards() {
            if self.relocation.in_flight.insert(shard) {
                let request = InternalRequest::MirrorReceive {
                    keyspace,
                    shard,
                    order: self.order.clone(),
                    served_generation: pointed,
                };
                let wait = wait(MirrorCall::NextShardProgress { shard, round });
                calls.push(InternalCall::new(CallTarget::Node(node), request, wait));
            }
        }
        let new_coordinator = mirror
            .moving_shards()
            .next()
            .filter(|(shard, _)| shard.0 == 0);
        if let Some((shard, node)) = new_coordinator.filter(|_| is_due) {
            // The key is empty because only the generation in the response matters.
            let request = InternalRequest::ZoneKeyState {
                keyspace,
                shard,
                key: Bytes::new(),
            };
            let wait = wait(MirrorCall::NextHolder { round });
            calls.push(InternalCall::new(CallTarget::Node(node), request, wait));
        }
        calls
    }

    fn report_step(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        step: MirrorMoveStep,
    ) -> DueControlReport {
        let report = GroupReport::MirrorMove {
            zone: node.zone(),
            round: self.relocation.round,
            step,
        };
        let last_report = &mut self.relocation.last_report;
        last_report.try_record(&report, node.now).then(|| {
            let group = node.home_group(keyspace, ShardId(0));
            ((group, report), last_report.attempts)
        })
    }
}

impl NodeContext {
    /// Returns this zone's mirror of `keyspace` and its planned move, if the mirror is being
    /// relocated.
    fn relocating_mirror(&self, keyspace: KeyspaceId) -> Option<(&MirrorPlacement, &MirrorMove)> {
        let place = (keyspace, self.zone());
        let mirror = self.catalog.members.mirrors.get(&place)?;
        Some((mirror, mirror.next.as_ref()?))
    }

    /// Returns whether the nodes to which the mirror is moving are about to take it over, in which
    /// case it accepts no new snapshot.
    pub(super) fn is_mirror_sealed(&self, keyspace: KeyspaceId) -> bool {
        let moving = self.relocating_mirror(keyspace);
        moving.is_some_and(|(_, next)| next.is_sealed)
    }
}
