//! Evaluates the conditions of convergence on the responses to the last probes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use meridian_core::api::request::{GroupStatus, ReadResult, Response};
use meridian_core::error::Error;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::store::keys::{ExpiryKey, ShardPrefix};
use meridian_storage::Read as _;

use super::{ALTER_TIMEOUT_NS, ConvergenceProbe, LivenessStage};
use crate::history::OperationOutcome;
use crate::node::zone_id;
use crate::operator_plan::OperatorAction;
use crate::world::World;
use crate::world::keyspace::KEYSPACE_NAME;

impl World {
    /// Describes why the cluster has not converged, based on the responses to the last round of
    /// status and test requests. Returns `None` if it has converged.
    pub(super) fn check_convergence(&mut self) -> Option<String> {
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
            let catalog = self.nodes.catalog_of(*node);
            let found = catalog
                .as_ref()
                .and_then(|entry| entry.keyspace_named(KEYSPACE_NAME));
            found.is_some_and(|keyspace| keyspace.id == serving && keyspace.alter.is_none())
        };
        let mut members = self.nodes.members();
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
        let lost = per_zone > 1 && self.losses.wiped.len() >= fatal_wipes;
        let waited_ns = self.queue.now() - self.liveness.started_at;
        // Damaged data can keep an alter from finishing, and no node is rebuilt during an alter.
        let lost = lost || self.scenario.has_rebuilds();
        if lost && waited_ns > ALTER_TIMEOUT_NS && self.operator.is_idle() {
            self.run_operator_action(OperatorAction::Cancel, 0);
        }
    }

    /// Describes the difference if `zone` is a mirror and its `result` differs from that of the
    /// home zone. On an idle cluster, a mirror soon catches up.
    fn mirror_mismatch(&self, zone: usize, shard: u16, result: &ReadResult) -> Option<String> {
        if !self.keyspace().is_mirror_zone(zone) {
            return None;
        }
        let home = self.keyspace().home_zone();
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
        let shards = 0..self.keyspace().shards();
        let expires = |machine: &crate::node::SimNode| {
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
        let mut nodes = (1..).zip(self.nodes.iter());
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
        let has_groups = is_witness
            || self.keyspace().zones().contains(&zone) && !self.keyspace().is_mirror_zone(zone);
        let holds =
            |shard: &u16| has_groups && self.keyspace().replica_node(node, ShardId(*shard)) == node;
        let expected = (0..self.keyspace().shards())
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
                    "n{} has not discarded its expired op ids: {status:?}",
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

    pub(super) fn describe_groups(&self) -> Vec<String> {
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
}
