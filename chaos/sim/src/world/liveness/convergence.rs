//! Evaluates the conditions of convergence on the responses to the last probes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use meridian_core::api::request::{GroupStatus, ReadResult, Response};
use meridian_core::error::Error;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::store::keys::{ExpiryKey, ShardPrefix};
use meridian_storage::Read as _;

use super::{ConvergenceProbe, LivenessStage, LivenessState};
use crate::checkers::find_misplacement;
use crate::cluster::Cluster;
use crate::history::OperationOutcome;
use crate::node::zone_id;
use crate::simulation::OrdinarySimulation;

impl LivenessState {
    /// Describes why the cluster has not converged, based on the responses to the last round of
    /// status and test requests. Returns `None` if it has converged.
    pub(super) fn check_convergence(&mut self, sim: &mut OrdinarySimulation) -> Option<String> {
        if let Some(reason) = sim.obstacle().or_else(|| pending_rebalance(&sim.cluster)) {
            return Some(reason);
        }
        if self.probes.is_empty() {
            return Some("the final checks have not started".to_string());
        }
        let mut groups: BTreeMap<GroupId, (usize, GroupStatus)> = BTreeMap::new();
        let (probes, responses) = (&self.probes, &sim.responses);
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
                    self.check_groups(sim, *node, *core, found, &mut groups)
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
                    self.mirror_mismatch(sim, *zone, *shard, result)
                }
                (_, Some(Ok(other))) => Some(format!("{probe} returned {other:?}")),
            };
            reason = reason.or(found);
        }
        for target in expired {
            self.test_writes.remove(&target);
        }
        let now = sim.now();
        for (number, receipt) in written {
            if let Some(operation) = sim.cluster.history.operations.get_mut(number) {
                operation.return_ns = Some(now);
                operation.outcome = OperationOutcome::Written(receipt);
            }
        }
        reason.or_else(|| pending_expiry(&sim.cluster))
    }

    /// Describes the difference if `zone` is a mirror and its `result` differs from that of the
    /// home zone. On an idle cluster, a mirror soon catches up.
    fn mirror_mismatch(
        &self,
        sim: &OrdinarySimulation,
        zone: usize,
        shard: u16,
        result: &ReadResult,
    ) -> Option<String> {
        if !sim.cluster.keyspace().is_mirror_zone(zone) {
            return None;
        }
        let home = sim.cluster.keyspace().home_zone();
        let home_probe = self.probes.iter().find(|(_, probe)| {
            matches!(probe, ConvergenceProbe::Read { zone, shard: probed_shard } if *probed_shard == shard && Some(*zone) == home)
        });
        let home = home_probe.and_then(|(id, _)| sim.responses.get(id));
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

    fn check_groups(
        &self,
        sim: &OrdinarySimulation,
        node: usize,
        core: usize,
        found: &[GroupStatus],
        groups: &mut BTreeMap<GroupId, (usize, GroupStatus)>,
    ) -> Option<String> {
        let cores = usize::try_from(sim.cluster.scenario.cores).unwrap_or(1);
        let zone = sim.cluster.scenario.topology.zone_of(node);
        let is_witness =
            sim.cluster.observer.lineage().serving_policy().witness == Some(zone_id(zone));
        let has_groups = is_witness
            || sim.cluster.keyspace().zones().contains(&zone)
                && !sim.cluster.keyspace().is_mirror_zone(zone);
        let holds = |shard: &u16| {
            has_groups && sim.cluster.keyspace().replica_node(node, ShardId(*shard)) == node
        };
        let expected = (0..sim.cluster.keyspace().shards())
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
            let has_backlog =
                is_data && status.outbox_bytes > 0 && !sim.cluster.scenario.has_caches;
            if !is_stable || has_backlog {
                return Some(format!("n{}: {status:?}", node + 1));
            }
            if self.phase == LivenessStage::ExpiringOpIds && status.op_ids > 0 {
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

    pub(super) fn describe_groups(&self, sim: &OrdinarySimulation) -> Vec<String> {
        let responses =
            self.probes
                .iter()
                .filter_map(|(id, probe)| match (probe, sim.responses.get(id)) {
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

/// Describes a node that still stores a value with a TTL, because the value has not expired yet
/// or its expiry is not yet in the Raft log. Returns `None` if there is no such node.
fn pending_expiry(cluster: &Cluster) -> Option<String> {
    let keyspace = cluster.observer.lineage().serving();
    let shards = 0..cluster.keyspace().shards();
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
    let mut nodes = (1..).zip(cluster.nodes.iter());
    let (node, first) = nodes.find_map(|(node, machine)| Some((node, expires(machine)?)))?;
    Some(format!(
        "n{node} still stores values with a TTL, which should all have expired: {first}"
    ))
}

/// Describes a Raft group or mirror that is still moving to other nodes, or a node that has too
/// many or too few replicas. Returns `None` if rebalancing is complete.
fn pending_rebalance(cluster: &Cluster) -> Option<String> {
    if !cluster.scenario.changes_members {
        return None;
    }
    let moving = cluster
        .latest_catalog
        .members
        .reconfigurations
        .iter()
        .next();
    let moving = moving.map(|(group, reconfiguration)| {
        format!("the membership change of group {group} has not finished: {reconfiguration:?}")
    });
    let mut mirrors = cluster.latest_catalog.members.mirrors.iter();
    let mirror = mirrors.find_map(|((keyspace, zone), mirror)| {
            let next = mirror.next.as_ref()?;
            let from = &mirror.nodes;
            Some(format!(
                "the read-only mirror of keyspace {keyspace} in zone {zone} is still moving from nodes {from:?} to nodes {next:?}"
            ))
        });
    let moving = moving.or(mirror);
    moving.or_else(|| find_misplacement(&cluster.latest_catalog))
}
