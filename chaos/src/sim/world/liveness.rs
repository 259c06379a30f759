//! The liveness phase at the end of a run, which polls the healed cluster until it has converged.
//! `final_state` then reads the data for the checkers.
//!
//! The cluster has converged when all of these hold:
//! * No client has a request in progress.
//! * No change of the replication policy is in progress, the writes of home zones that a forced
//!   failover replaced have been recovered, and every node has the same catalog (cluster metadata).
//! * Every node runs the expected Raft groups. Each group has a leader, has applied all committed
//!   entries, has no anti-entropy round in progress, and has no writes queued for other zones.
//! * Every leader reports that every other zone has all of its writes.
//! * Every zone has accepted one more write and served one more linearizable read for every shard.
//! * No version is still due to expire.
//! * No entry was applied since the status requests were sent.
//! * Every Raft log has been raised to the newest feature level (cluster version).
//! * One more backup has completed, in runs that make backups.
//!
//! Failure to converge within the time limit is a liveness violation.
//!
//! Some runs converge twice, the first time with one node still partitioned (`partial_partition`).
//! Some runs then skip hours, of which only a moment each is simulated, until every op id
//! (idempotency key) has expired. Every zone must then accept writes to every shard again: however
//! wrong the clocks were during the run, no shard may treat current op id timestamps as too old.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::Input;
use meridian_core::api::request::{
    DriverRequest, GroupStatus, LocalRequest, Query, Read, ReadLevel, ReadResult, Request,
    Response, ShardRequest,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::error::Error;
use meridian_core::ids::{GroupId, KeyspaceId, RequestId, ShardId};
use meridian_core::store::keys::{ExpiryKey, ShardPrefix};
use meridian_storage::Read as _;

use super::World;
use super::event::Event;
use super::request_ids::WORLD_CLIENT;
use super::request_translation::KEYSPACE_NAME;
use crate::sim::client::build_request;
use crate::sim::history::{ClientAction, Operation, OperationOutcome};
use crate::sim::node::{node_index, zone_id};
use crate::sim::operator_plan::OperatorAction;
use crate::sim::rng::{MS, SEC};
use crate::sim::transact::anomaly_checks::check_transactions;
use crate::sim::violation::{CheckerResult, Violation};

/// The interval between two convergence checks.
pub(super) const POLL_NS: u64 = 400 * MS;

/// How long a change of the replication policy may take to finish by itself after a zone's disks
/// were lost, before the operator cancels it.
const ALTER_TIMEOUT_NS: u64 = 20 * SEC;

/// After this time without convergence, a simulated operator corrects the wall clocks, because
/// wrong clocks may keep values with a TTL from expiring.
const CLOCK_REPAIR_NS: u64 = 20 * SEC;

/// A request that the simulator sends to check convergence. It is stored so that the response can
/// be interpreted.
#[derive(Clone, Debug)]
enum ConvergenceProbe {
    Groups { node: usize, core: usize },
    Lag { zone: usize, shard: u16 },
    Read { zone: usize, shard: u16 },
    Write { target: ZoneShard, operation: usize },
}

impl std::fmt::Display for ConvergenceProbe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Groups { node, core } => {
                write!(f, "the Raft status request to n{} core {core}", node + 1)
            }
            Self::Lag { zone, shard } => {
                write!(
                    f,
                    "the replication lag query for zone {} shard {shard}",
                    zone + 1
                )
            }
            Self::Read { zone, shard } => {
                write!(f, "the final test read in zone {}, shard {shard}", zone + 1)
            }
            Self::Write { target, .. } => {
                write!(
                    f,
                    "the final test write in zone {}, shard {}",
                    target.0 + 1,
                    target.1
                )
            }
        }
    }
}

/// A zero-based zone index and a shard number.
type ZoneShard = (usize, u16);

/// The stages of the liveness phase, which starts when all faults are healed and waits for the
/// cluster to converge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LivenessStage {
    #[default]
    Converging,
    /// All clocks are advanced an hour at a time until every stored op id (idempotency key) has
    /// expired.
    ExpiringOpIds,
    /// Every zone must accept writes once more, after all op ids (idempotency keys) have expired.
    FinalWrites,
}

/// The state of the liveness phase, in which the simulator waits for the cluster to converge after
/// all faults are healed.
#[derive(Debug, Default)]
pub(super) struct LivenessState {
    pub(super) started_at: u64,
    pub(super) is_done: bool,
    /// The responses to the simulator's own requests, by request id.
    pub(super) responses: BTreeMap<u64, Result<Response, Error>>,
    probes: BTreeMap<u64, ConvergenceProbe>,
    sent: u64,
    phase: LivenessStage,
    /// For each zone and shard, the index in the operation history of the write that tests whether
    /// it accepts writes again. The first convergence check creates these. A write that is retried
    /// for so long that its op id (idempotency key) expires is replaced by a new one.
    test_writes: BTreeMap<ZoneShard, usize>,
    /// The number of writes created so far to test that the healed cluster accepts writes.
    test_write_count: u64,
    /// The applied Raft log indexes of all replicas when the last requests to check convergence
    /// were sent.
    applied: Vec<Option<u64>>,
    /// The links of a partial partition that stay blocked after all other faults are healed. The
    /// cluster must converge despite them.
    pub(super) cut_links: Vec<(usize, usize)>,
}

impl LivenessState {
    /// Allocates the id for the simulator's next request.
    pub(super) const fn next_id(&mut self) -> u64 {
        self.sent += 1;
        (WORLD_CLIENT << 32) | self.sent
    }

    /// Returns whether any Raft group has reported that it still stores op ids (idempotency keys).
    fn has_op_ids(&self) -> bool {
        self.responses.values().any(|response| match response {
            Ok(Response::Groups(found)) => found.iter().any(|group| group.op_ids > 0),
            Ok(_) | Err(_) => false,
        })
    }
}

impl World {
    pub(super) fn poll_liveness(&mut self) -> CheckerResult {
        let now = self.queue.now();
        if now - self.liveness.started_at > CLOCK_REPAIR_NS {
            self.repair_clocks();
        }
        let changed = || "log entries were still being applied during the final check".to_owned();
        let is_unchanged = self.liveness.applied == self.applied_indexes();
        let obstacle = self
            .check_convergence()
            .or_else(|| (!is_unchanged).then(changed));
        if self.liveness.phase == LivenessStage::ExpiringOpIds && self.liveness.has_op_ids() {
            self.skip_hour();
        }
        let Some(reason) = obstacle else {
            let settled_ns = now - self.liveness.started_at;
            self.stats.settled_ns = self.stats.settled_ns.max(settled_ns);
            if let Some(next) = self.next_phase() {
                self.liveness.phase = next;
                self.liveness.started_at = now;
                self.liveness.test_writes.clear();
                self.queue.after(POLL_NS, Event::PollLiveness);
                return self.send_probes();
            }
            self.check_users()?;
            let state = self.final_state()?;
            self.observer.check_run(&self.history_to_check(), &state)?;
            let promoted = self.observer.lineage().first_promoted();
            check_transactions(&self.records, promoted, self.observer.wiped_zones())?;
            self.begin_restore();
            return Ok(());
        };
        if self.trace.is_enabled() {
            self.trace.record(now, format_args!("unsettled: {reason}"));
        }
        if now - self.liveness.started_at > self.scenario.settle_ns {
            let message = format!(
                "the cluster has not recovered {} s after all faults ended: {reason}",
                self.scenario.settle_ns / SEC
            );
            return Err(
                Violation::new("liveness", now, message).with_details(self.describe_groups())
            );
        }
        self.queue.after(POLL_NS, Event::PollLiveness);
        self.send_probes()
    }

    fn next_phase(&mut self) -> Option<LivenessStage> {
        if self.heal_partial_partition() {
            return Some(LivenessStage::Converging);
        }
        match self.liveness.phase {
            LivenessStage::Converging => self
                .scenario
                .skips_hours_at_end
                .then_some(LivenessStage::ExpiringOpIds),
            LivenessStage::ExpiringOpIds => Some(LivenessStage::FinalWrites),
            LivenessStage::FinalWrites => None,
        }
    }

    /// Describes why the cluster has not converged, based on the responses to the last round of
    /// status and test requests. Returns `None` if it has converged.
    fn check_convergence(&mut self) -> Option<String> {
        if let Some(reason) = self.pending_replacement().or_else(|| self.pending_client()) {
            return Some(reason);
        }
        let changes = self.pending_alter().or_else(|| self.pending_upgrade());
        let changes = changes.or_else(|| self.pending_retirement());
        let changes = changes.or_else(|| self.pending_user_sync());
        let changes = changes.or_else(|| self.pending_rebuild());
        let unfinished = changes.or_else(|| self.pending_rebalance());
        if let Some(reason) = unfinished.or_else(|| self.pending_backup()) {
            return Some(reason);
        }
        if self.liveness.probes.is_empty() {
            return Some("the final checks have not started".to_string());
        }
        let mut groups: BTreeMap<GroupId, (usize, GroupStatus)> = BTreeMap::new();
        let (probes, responses) = (&self.liveness.probes, &self.liveness.responses);
        let (mut written, mut expired) = (Vec::new(), Vec::new());
        let mut reason = None;
        for (id, probe) in probes {
            let found = match (probe, responses.get(id)) {
                (_, None) => Some(format!("no response to {probe}")),
                (probe, Some(Err(error))) => {
                    if let (ConvergenceProbe::Write { target, .. }, Error::OutcomeUnknown { .. }) =
                        (probe, error)
                    {
                        expired.push(*target);
                    }
                    Some(format!("{probe} failed: {error}"))
                }
                (ConvergenceProbe::Groups { node, core }, Some(Ok(Response::Groups(found)))) => {
                    self.check_groups(*node, *core, found, &mut groups)
                }
                (ConvergenceProbe::Lag { zone, shard }, Some(Ok(Response::Lag(lags)))) => {
                    lags.iter().find(|lag| lag.entries > 0).map(|lag| {
                        format!(
                            "zone {} shard {shard} still has a replication backlog: {lag:?}",
                            zone + 1
                        )
                    })
                }
                (
                    ConvergenceProbe::Write { operation, .. },
                    Some(Ok(Response::Written(receipt))),
                ) => {
                    written.push((*operation, receipt.clone()));
                    Some("waiting for the final test writes to replicate".to_string())
                }
                (ConvergenceProbe::Read { zone, shard }, Some(Ok(Response::Read(result)))) => {
                    self.mirror_mismatch(*zone, *shard, result)
                }
                (_, Some(Ok(other))) => Some(format!("{probe} returned {other:?}")),
            };
            reason = reason.or(found);
        }
        for target in expired {
            self.liveness.test_writes.remove(&target);
        }
        let now = self.queue.now();
        for (number, receipt) in written {
            if let Some(operation) = self.history.operations.get_mut(number) {
                operation.return_ns = Some(now);
                operation.outcome = OperationOutcome::Written(receipt);
            }
        }
        reason.or_else(|| self.pending_expiry())
    }

    /// Describes a client that has not finished its last operation.
    fn pending_client(&self) -> Option<String> {
        if let Some(client) = self.clients.iter().find(|client| client.running.is_some()) {
            return Some(format!("client {} has a pending request", client.index));
        }
        if let Some(client) = self
            .txn_clients
            .iter()
            .find(|entry| entry.running.is_some())
        {
            return Some(format!("client {} has an open transaction", client.index));
        }
        if self.counters.is_busy() {
            return Some("a counter workload client awaits a response".to_owned());
        }
        if self.locks.is_any_acquiring() {
            return Some("a client is still waiting for a lock".to_owned());
        }
        None
    }

    /// Describes a change of the replication policy that is still in progress, or a node that does
    /// not know its outcome yet. Once the faults are healed, a started change must finish by
    /// itself.
    fn pending_alter(&mut self) -> Option<String> {
        if let Some(alter) = self.observer.lineage().current_alter().cloned() {
            self.cancel_stuck_alter();
            return Some(format!("a mode change is still in progress: {alter:?}"));
        }
        if let Some((deposed, alter)) = self.observer.lineage().deposed() {
            let problem =
                "has not been deleted yet, although a failover replaced it with a new keyspace";
            return Some(format!("keyspace {} {problem}: {alter:?}", deposed.0));
        }
        let serving = self.observer.lineage().serving();
        let is_current = |node: &usize| {
            let catalog = self.catalog_of(*node);
            let found = catalog
                .as_ref()
                .and_then(|entry| entry.keyspace_named(KEYSPACE_NAME));
            found.is_some_and(|keyspace| keyspace.id == serving && keyspace.alter.is_none())
        };
        let mut members = (0..self.nodes.len()).filter(|node| self.is_member(*node));
        let node = members.find(|node| !is_current(node))?;
        let problem = "has outdated keyspace metadata";
        Some(format!(
            "n{} {problem}; the current keyspace id is {}",
            node + 1,
            serving.0
        ))
    }

    /// Cancels a change of the replication policy that can never finish because of lost disks.
    ///
    /// If all disks of a multi-node zone were lost, the keyspace that the change creates has lost
    /// its Raft groups in that zone. If a single node lost its disk during the promotion of a
    /// mirror, its shards of that mirror are lost.
    fn cancel_stuck_alter(&mut self) {
        let per_zone = usize::from(self.scenario.topology.nodes_per_zone);
        let under_way = self.observer.lineage().current_alter();
        let is_promotion = under_way.is_some_and(|alter| alter.promotion.is_some());
        let fatal_wipes = if is_promotion { 1 } else { per_zone };
        let lost = per_zone > 1 && self.wiped.len() >= fatal_wipes;
        let waited_ns = self.queue.now() - self.liveness.started_at;
        // Damaged data can keep an alter from finishing, and no node is rebuilt during an alter.
        let lost = lost || self.has_rebuilds();
        if lost && waited_ns > ALTER_TIMEOUT_NS && self.operator.is_idle() {
            self.run_operator_action(OperatorAction::Cancel, 0);
        }
    }

    /// Returns the zero-based indexes of the zones that store the keyspace.
    pub(super) fn keyspace_zones(&self) -> Vec<usize> {
        let policy = self.observer.lineage().serving_policy();
        let all = 0..usize::from(self.scenario.data_topology().zones);
        let holds =
            |zone: &usize| policy.zones.is_empty() || policy.zones.contains(&zone_id(*zone));
        all.filter(holds).collect()
    }

    /// Returns the index of the keyspace's home zone, which accepts the writes of a `snapshot`
    /// keyspace.
    fn home_zone(&self) -> Option<usize> {
        let home = self.observer.lineage().serving_policy().home?;
        self.keyspace_zones()
            .into_iter()
            .find(|zone| zone_id(*zone) == home)
    }

    /// Describes the difference if `zone` is a mirror and its `result` differs from that of the
    /// home zone. On an idle cluster, a mirror soon catches up.
    fn mirror_mismatch(&self, zone: usize, shard: u16, result: &ReadResult) -> Option<String> {
        if !self.is_mirror_zone(zone) {
            return None;
        }
        let home = self.home_zone();
        let home_probe = self.liveness.probes.iter().find(|(_, probe)| {
            matches!(probe, ConvergenceProbe::Read { zone, shard: probed_shard } if *probed_shard == shard && Some(*zone) == home)
        });
        let home = home_probe.and_then(|(id, _)| self.liveness.responses.get(id));
        match (result, home) {
            (ReadResult::Mirrored(mirrored, _), Some(Ok(Response::Read(home))))
                if **mirrored == *home =>
            {
                None
            }
            (result, home) => Some(format!(
                "the read-only mirror in zone {} differs from its source: shard {shard} returns {result:?} on the mirror, but \
                 {home:?} on the source",
                zone + 1
            )),
        }
    }

    /// Describes a node that still stores a value with a TTL, because the value has not expired yet
    /// or its expiry is not yet in the Raft log. Returns `None` if there is no such node.
    fn pending_expiry(&self) -> Option<String> {
        let keyspace = self.observer.lineage().serving();
        let shards = 0..self.shards();
        let expires = |machine: &crate::sim::node::SimNode| {
            shards.clone().find_map(|shard| {
                let prefix = ShardPrefix {
                    keyspace,
                    shard: ShardId(shard),
                };
                let (from, to) = ExpiryKey::due_range(prefix, u64::MAX - 1);
                let mut first = None;
                let scanned = machine.disk.engine().scan(&from, &to, &mut |stored, _| {
                    let entry = ExpiryKey::decode(stored).ok();
                    first = entry.map(|(at_ms, key)| format!("{key:?} at {at_ms}"));
                    ControlFlow::Break(())
                });
                first.or_else(|| scanned.err().map(|error| error.to_string()))
            })
        };
        let mut nodes = (1..).zip(&self.nodes);
        let (node, first) = nodes.find_map(|(node, machine)| Some((node, expires(machine)?)))?;
        Some(format!(
            "n{node} still stores values with a TTL, which should all have expired: {first}"
        ))
    }

    fn check_groups(
        &self,
        node: usize,
        core: usize,
        found: &[GroupStatus],
        groups: &mut BTreeMap<GroupId, (usize, GroupStatus)>,
    ) -> Option<String> {
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        let zone = self.scenario.topology.zone_of(node);
        let is_witness = self.observer.lineage().serving_policy().witness == Some(zone_id(zone));
        let has_groups =
            is_witness || self.keyspace_zones().contains(&zone) && !self.is_mirror_zone(zone);
        let holds = |shard: &u16| has_groups && self.replica_node(node, ShardId(*shard)) == node;
        let expected = (0..self.shards())
            .filter(|shard| usize::from(*shard) % cores == core && holds(shard))
            .count();
        let actual = found
            .iter()
            .filter(|status| status.group.keyspace != KeyspaceId::CONTROL)
            .count();
        if actual != expected {
            return Some(format!(
                "n{} core {core} runs {actual} Raft groups, expected {expected}",
                node + 1
            ));
        }
        for status in found {
            let is_stable = status.leader.is_some()
                && status.commit == status.applied
                && !status.in_anti_entropy;
            let is_data = status.group.keyspace != KeyspaceId::CONTROL;
            // The outbox entries that are retained for caches are never removed.
            let has_backlog = is_data && status.outbox_bytes > 0 && !self.scenario.has_caches;
            if !is_stable || has_backlog {
                return Some(format!("n{}: {status:?}", node + 1));
            }
            if self.liveness.phase == LivenessStage::ExpiringOpIds && status.op_ids > 0 {
                return Some(format!(
                    "n{} has not discarded its expired op ids (idempotency keys): {status:?}",
                    node + 1
                ));
            }
            // A witness gets no entries while both data zones are available.
            if status.is_witness {
                continue;
            }
            let (first, seen) = groups
                .entry(status.group)
                .or_insert_with(|| (node, status.clone()));
            if seen.applied != status.applied {
                return Some(format!(
                    "replicas have applied different log indexes: n{} has {status:?}, but n{} has {seen:?}",
                    node + 1,
                    *first + 1
                ));
            }
        }
        None
    }

    /// Returns the index in the operation history of request `id`, if it is one of the writes that
    /// test whether the healed cluster accepts writes.
    pub(super) fn test_write_index(&self, id: u64) -> Option<usize> {
        match self.liveness.probes.get(&id)? {
            ConvergenceProbe::Write { operation, .. } => Some(*operation),
            ConvergenceProbe::Groups { .. }
            | ConvergenceProbe::Lag { .. }
            | ConvergenceProbe::Read { .. } => None,
        }
    }

    /// Sends a new round of requests to check convergence: a Raft status request to every core, and
    /// a lag query, a read and a write for every shard in every zone.
    fn send_probes(&mut self) -> CheckerResult {
        self.liveness.probes.clear();
        self.liveness.responses.clear();
        self.liveness.applied = self.applied_indexes();
        if self.clients.iter().any(|client| client.running.is_some()) {
            return Ok(());
        }
        for node in 0..self.nodes.len() {
            for core in 0..self
                .nodes
                .get(node)
                .map_or(0, crate::sim::node::SimNode::core_count)
            {
                self.send_probe(
                    ConvergenceProbe::Groups { node, core },
                    node,
                    core,
                    Request::Local(LocalRequest::Groups),
                )?;
            }
        }
        for zone in self.keyspace_zones() {
            for shard in 0..self.shards() {
                self.probe_shard(zone, shard)?;
                if self.liveness.phase != LivenessStage::ExpiringOpIds {
                    self.send_test_write((zone, shard))?;
                }
            }
        }
        Ok(())
    }

    fn probe_shard(&mut self, zone: usize, shard: u16) -> CheckerResult {
        let node = self.first_node_in(zone);
        let core = self.core_for_shard(shard);
        let keyspace = KeyspaceId::DEFAULT;
        let lag = Request::Shard(ShardRequest::Lag {
            keyspace,
            shard: ShardId(shard),
        });
        if !self.is_mirror_zone(zone) {
            self.send_probe(ConvergenceProbe::Lag { zone, shard }, node, core, lag)?;
        }
        let query = Query::Digest {
            shard: ShardId(shard),
        };
        let read = Request::from(Read {
            keyspace,
            level: if self.is_mirror_zone(zone) {
                ReadLevel::Eventual
            } else {
                ReadLevel::Linearizable
            },
            query,
            session: None,
        });
        self.send_probe(ConvergenceProbe::Read { zone, shard }, node, core, read)
    }

    /// Sends the write that tests whether a shard accepts writes in a zone after healing, unless it
    /// was already acknowledged. The write is recorded in the history like any other operation.
    fn send_test_write(&mut self, target: ZoneShard) -> CheckerResult {
        let next = self.history.operations.len();
        let number = *self.liveness.test_writes.entry(target).or_insert(next);
        if number == next {
            self.liveness.test_write_count += 1;
            let operation = self.new_test_write(target);
            self.history.operations.push(operation);
        }
        let Some(operation) = self.history.operations.get(number) else {
            return Ok(());
        };
        if operation.receipt().is_some() {
            return Ok(());
        }
        let request = build_request(&operation.action);
        let core = self.core_for_shard(target.1);
        let node = self.first_node_in(target.0);
        self.send_probe(
            ConvergenceProbe::Write {
                target,
                operation: number,
            },
            node,
            core,
            request,
        )
    }

    fn new_test_write(&self, (zone, shard): ZoneShard) -> Operation {
        let now = self.queue.now();
        let node = self.first_node_in(zone);
        let stamp_ms = self
            .nodes
            .get(node)
            .map_or(0, |machine| machine.clock.stamp_ms(now));
        let number = self.liveness.test_write_count;
        let id = u128::from(WORLD_CLIENT) << 64 | u128::from(number);
        let mut keys = (0..u64::MAX).map(|n| Bytes::from(format!("p/{zone}/{n}")));
        let key = keys.find(|key| self.keys.shard_of(key) == ShardId(shard));
        Operation {
            client: usize::try_from(WORLD_CLIENT).unwrap_or(usize::MAX),
            zone,
            call_ns: now,
            attempt_ns: now,
            return_ns: None,
            attempts: 1,
            keyspace: KeyspaceId::DEFAULT,
            action: ClientAction::Write {
                key: key.unwrap_or_default(),
                content: Content::Value(Bytes::from(format!("last-{number}"))),
                intent: WriteIntent::Blind,
                op_id: OpId { stamp_ms, id },
                ttl_ms: None,
            },
            outcome: OperationOutcome::Info,
        }
    }

    fn core_for_shard(&self, shard: u16) -> usize {
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        usize::from(shard).checked_rem(cores).unwrap_or(0)
    }

    fn send_probe(
        &mut self,
        probe: ConvergenceProbe,
        node: usize,
        core: usize,
        request: Request,
    ) -> CheckerResult {
        let id = self.liveness.next_id();
        self.liveness.probes.insert(id, probe);
        match self.resolve_request(node, id, request) {
            Some(request) => self.inject_request(id, node, core, request),
            None => Ok(()),
        }
    }

    /// Passes one of the simulator's own requests directly to a core.
    pub(super) fn inject_request(
        &mut self,
        id: u64,
        node: usize,
        core: usize,
        request: DriverRequest,
    ) -> CheckerResult {
        let Some(machine) = self.nodes.get(node) else {
            return Ok(());
        };
        let deadline_ns = machine.clock.now(self.queue.now()).mono_ns + POLL_NS;
        self.push_input(
            node,
            core,
            Input::Request {
                id: RequestId(id),
                deadline_ns,
                request,
            },
        )
    }

    fn describe_groups(&self) -> Vec<String> {
        let responses = self.liveness.probes.iter().filter_map(|(id, probe)| {
            match (probe, self.liveness.responses.get(id)) {
                (ConvergenceProbe::Groups { node, .. }, Some(Ok(Response::Groups(found)))) => {
                    Some((*node, found))
                }
                (
                    ConvergenceProbe::Groups { .. }
                    | ConvergenceProbe::Lag { .. }
                    | ConvergenceProbe::Read { .. }
                    | ConvergenceProbe::Write { .. },
                    _,
                ) => None,
            }
        });
        responses
            .flat_map(|(node, found)| {
                found
                    .iter()
                    .map(move |status| format!("n{}: {status:?}", node + 1))
            })
            .collect()
    }

    /// Returns the node from which to read the copy of `shard` in the zone of `node`.
    ///
    /// This is normally `node` itself. If a zone has one replica of each shard, the shards are
    /// assigned round-robin to the zone's nodes. The cluster metadata determines the node in runs
    /// with membership changes, with more than three nodes per zone, or with WAN faults, in which a
    /// node that announces a restart hands over its `ack = all` replicas.
    pub(super) fn replica_node(&self, node: usize, shard: ShardId) -> usize {
        let topology = self.scenario.topology;
        if self.scenario.changes_members
            || self.scenario.has_wan_faults
            || topology.nodes_per_zone > 3
        {
            return self.replica_node_in_catalog(node, shard).unwrap_or(node);
        }
        if self.observer.lineage().serving_policy().mode != Mode::Sync {
            return node;
        }
        let nodes = topology.nodes_of(topology.zone_of(node));
        let offset = usize::from(shard.0).checked_rem(nodes.len()).unwrap_or(0);
        nodes.start + offset
    }

    /// Returns `node` if it stores `shard` according to the newest cluster metadata, or else
    /// another node of its zone that does.
    fn replica_node_in_catalog(&self, node: usize, shard: ShardId) -> Option<usize> {
        let topology = self.scenario.topology;
        let zone = topology.zone_of(node);
        let serving = self.observer.lineage().serving();
        // The newest catalog is tracked only in runs in which the placement can change.
        let catalog = if self.scenario.changes_members {
            Arc::clone(&self.latest_catalog)
        } else {
            self.catalog_of(node)?
        };
        let group = catalog.serving_group(serving, shard, zone_id(zone))?;
        let holders = group.voters.iter().map(|voter| node_index(voter.node()));
        let in_zone: Vec<usize> = holders
            .filter(|holder| topology.zone_of(*holder) == zone)
            .collect();
        let own = in_zone.iter().find(|holder| **holder == node);
        own.or(in_zone.first()).copied()
    }
}
