//! Connects the simulated operator to the cluster. It sends requests to change the keyspace's
//! replication policy, promote a mirror or cancel such a change, and retries them on random nodes.
//!
//! Responses may be lost, so the outcome of a change is determined from the nodes' cluster metadata
//! instead (`keyspace_history`).

use std::sync::Arc;

use meridian_core::api::node_requests::{NodeAdd, NodeRequest};
use meridian_core::api::request::{AlterAction, KeyspaceAlter, Request};
use meridian_core::catalog::Policy;
use meridian_core::error::Error;
use rand::rngs::SmallRng;

use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome, Signal};
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::fault_script::ScriptedFault;
use crate::membership_plan::{MachinesByMembership, MembershipChange, draw_membership_change};
use crate::nemesis::FaultKind;
use crate::node::{next_node_id, zone_id};
use crate::operator_plan::{self, OperatorAction};
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;
use crate::workloads::port::{Call, Port};
use crate::workloads::workload::Workload;

/// Maximum number of attempts for one operator action. Each attempt goes to a newly chosen node.
const ATTEMPTS_MAX: u32 = 8;

/// The largest shard count that a split requests, because a run's duration grows with it.
const SPLIT_SHARDS_MAX: u16 = 18;

/// The timeout of one request.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The state of the simulated operator.
#[derive(Debug)]
pub(super) struct Operator {
    rng: SmallRng,
    /// The id of the request in flight, and the action that it belongs to.
    pending: Option<(CallId, OperatorAction)>,
    /// The action and the number of earlier attempts of each timer.
    scheduled: Vec<(OperatorAction, u32)>,
    slow_zone_rng: SmallRng,
    attempts: u32,
}

/// How long a change of the replication policy may take to finish by itself after a zone's disks
/// were lost, before the operator cancels it.
const ALTER_TIMEOUT_NS: u64 = 20 * SEC;

impl Operator {
    /// Creates an operator that has not sent any request yet.
    pub(super) fn new(scenario: &Scenario) -> Self {
        let streams = RngStreams::new(scenario.seed);
        Self {
            rng: streams.stream("operator", 0),
            pending: None,
            scheduled: Vec::new(),
            slow_zone_rng: streams.stream("slow-zone", 0),
            attempts: 0,
        }
    }

    /// Describes a change of the replication policy that is still in progress, or a node that does
    /// not know its outcome yet. Once the faults are healed, a started change must finish by
    /// itself.
    fn pending_alter(&mut self, port: &mut Port<'_>) -> Option<String> {
        if let Some(alter) = port.cluster.observer.lineage().current_alter().cloned() {
            self.cancel_stuck_alter(port);
            return Some(format!("a mode change is still in progress: {alter:?}"));
        }
        if let Some((deposed, alter)) = port.cluster.observer.lineage().deposed() {
            let problem =
                "has not been deleted yet, although a failover replaced it with a new keyspace";
            return Some(format!("keyspace {} {problem}: {alter:?}", deposed.0));
        }
        let serving = port.cluster.observer.lineage().serving();
        let is_current = |node: &usize| {
            let catalog = port.cluster.nodes.catalog_of(*node);
            let found = catalog
                .as_ref()
                .and_then(|entry| entry.keyspace_named(KEYSPACE_NAME));
            found.is_some_and(|keyspace| keyspace.id == serving && keyspace.alter.is_none())
        };
        let mut members = port.cluster.nodes.members();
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
    fn cancel_stuck_alter(&mut self, port: &mut Port<'_>) {
        let per_zone = usize::from(port.cluster.scenario.topology.nodes_per_zone);
        let under_way = port.cluster.observer.lineage().current_alter();
        let is_promotion = under_way.is_some_and(|alter| alter.promotion.is_some());
        let fatal_wipes = if is_promotion { 1 } else { per_zone };
        let lost = per_zone > 1 && port.cluster.losses.wiped.len() >= fatal_wipes;
        let waited_ns = port.now() - port.cluster.healed_at_ns;
        // Damaged data can keep an alter from finishing, and no node is rebuilt during an alter.
        let lost = lost || port.cluster.scenario.has_rebuilds();
        if lost && waited_ns > ALTER_TIMEOUT_NS && self.pending.is_none() {
            self.run_operator_action(port, OperatorAction::Cancel, 0);
        }
    }

    /// Starts an operator action, or retries it if `attempt` is not 0.
    fn run_operator_action(&mut self, port: &mut Port<'_>, action: OperatorAction, attempt: u32) {
        if port.cluster.is_healing && action != OperatorAction::Cancel {
            return;
        }

        let topology = port.cluster.scenario.topology;
        let node = self.rng.index(topology.nodes());
        let zone = topology.zone_of(node);
        let node = port.cluster.nodes.pick_in(zone, node);
        if action == OperatorAction::ChangeMembers {
            if let Some(change) = next_membership_request(port.cluster) {
                self.record_operator_attempt(port, FaultKind::ChangeMembers, attempt);
                self.send_operator_request(port, node, action, Request::from(change));
            }
            return;
        }
        let policy = port.cluster.keyspace().policy_in(zone);
        let change = match action {
            OperatorAction::Alter(_) => AlterAction::Change(operator_plan::draw_policy_change(
                port.cluster.scenario.data_topology(),
                port.cluster.scenario.witness_zone.is_some(),
                &policy,
                &mut self.rng,
            )),
            OperatorAction::Split(factor) => {
                let shards = port.cluster.keyspace().shards() * factor;
                if shards > SPLIT_SHARDS_MAX {
                    return;
                }
                AlterAction::Split { shards }
            }
            OperatorAction::Promote(_) => {
                let Some(change) = self.promotion_request(port, &policy, attempt) else {
                    return;
                };
                change
            }
            OperatorAction::Cancel | OperatorAction::ChangeMembers => AlterAction::Cancel,
            OperatorAction::Scripted(index) => {
                let Some(change) = scripted_request(port.cluster, index) else {
                    return;
                };
                change
            }
        };
        let kind = match action {
            OperatorAction::Alter(_) | OperatorAction::Split(_) | OperatorAction::Scripted(_) => {
                FaultKind::Alter
            }
            OperatorAction::Promote(_) => FaultKind::Promote,
            OperatorAction::Cancel | OperatorAction::ChangeMembers => FaultKind::CancelAlter,
        };
        self.record_operator_attempt(port, kind, attempt);
        if kind == FaultKind::Alter && attempt == 0 {
            self.slow_down_a_zone(port);
        }
        let request = Request::from(KeyspaceAlter {
            name: KEYSPACE_NAME.to_owned(),
            request: change,
            local_zone: zone_id(zone),
        });
        self.send_operator_request(port, node, action, request);
    }

    fn record_operator_attempt(&mut self, port: &mut Port<'_>, kind: FaultKind, attempt: u32) {
        self.attempts = attempt;
        if attempt == 0 {
            *port.cluster.stats.faults.entry(kind).or_default() += 1;
        }
    }

    /// Builds a request to promote a mirror.
    ///
    /// The usual reason for a promotion is an unreachable home zone, so in most cases this also
    /// partitions the home zone, which keeps running on its own for a while.
    fn promotion_request(
        &mut self,
        port: &mut Port<'_>,
        policy: &Policy,
        attempt: u32,
    ) -> Option<AlterAction> {
        let topology = port.cluster.scenario.topology;
        let zone = operator_plan::draw_promotion_zone(topology, policy, &mut self.rng)?;
        if attempt == 0 && self.rng.chance(0.7) {
            let for_ns = self.rng.between(1_000, 20_000) * MS;
            let home =
                (0..usize::from(topology.zones)).find(|zone| Some(zone_id(*zone)) == policy.home);
            if let Some(home) = home {
                port.cluster
                    .apply_fault(port.cluster.nemesis.isolate_zone(home, for_ns));
            }
        }
        Some(AlterAction::Promote { zone, force: true })
    }

    fn send_operator_request(
        &mut self,
        port: &mut Port<'_>,
        node: usize,
        action: OperatorAction,
        request: Request,
    ) {
        port.cluster
            .note(format_args!("operator asks n{}: {request:?}", node + 1));
        self.pending = Some((
            port.send(Call {
                wait_ns: TIMEOUT_NS,
                ..Call::new(0, node, request, TIMEOUT_NS)
            }),
            action,
        ));
    }

    /// Handles the result of an operator request, and schedules a retry if appropriate; `None`
    /// means a timeout.
    fn on_operator_result(&mut self, port: &mut Port<'_>, id: CallId, result: Outcome) {
        let Some((_, action)) = self.pending.take_if(|(pending_id, _)| *pending_id == id) else {
            return;
        };
        port.cluster
            .note(format_args!("operator is answered: {result:?}"));
        let should_retry = match result {
            None => true,
            Some(Ok(_)) => false,
            Some(Err(error)) => error.is_retryable() || error == Error::NotAdmitted,
        };
        let attempt = self.attempts + 1;
        if should_retry && attempt < ATTEMPTS_MAX {
            self.schedule(port, 500 * MS, action, attempt);
        }
    }

    fn schedule(
        &mut self,
        port: &mut Port<'_>,
        delay_ns: u64,
        action: OperatorAction,
        attempt: u32,
    ) {
        port.wake_after(delay_ns, self.scheduled.len());
        self.scheduled.push((action, attempt));
    }

    /// Makes one zone slow for some of the alters that the operator starts.
    fn slow_down_a_zone(&mut self, port: &mut Port<'_>) {
        let rng = &mut self.slow_zone_rng;
        if !port.cluster.scenario.script.is_empty() || !rng.chance(0.5) {
            return;
        }
        let zones = usize::from(port.cluster.scenario.topology.zones);
        let slow = rng.index(zones);
        let bits_per_s = rng.between(200_000, 1_000_000);
        let until = (port.now() + rng.between(2, 8) * SEC).min(port.cluster.scenario.duration_ns);

        for other in (0..zones).filter(|other| *other != slow) {
            port.cluster
                .wan
                .bandwidth
                .limit(other, slow, bits_per_s, until);
        }
    }
}

impl Workload for Operator {
    fn start(&mut self, port: &mut Port<'_>) {
        let scenario = &port.cluster.scenario;
        for (at_ns, action) in operator_plan::plan_actions(scenario, RngStreams::new(scenario.seed))
        {
            self.schedule(port, at_ns, action, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, timer: usize) -> CheckerResult {
        if let Some(&(action, attempt)) = self.scheduled.get(timer) {
            self.run_operator_action(port, action, attempt);
        }
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_operator_result(port, id, outcome);
        Ok(())
    }

    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if let Signal::Operate(action) = signal {
            self.run_operator_action(port, action, 0);
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        self.pending_alter(port)
    }
}

/// Returns the request to alter a keyspace that is at position `index` of the scenario's fault
/// script, or `None` if that position holds a fault.
fn scripted_request(cluster: &Cluster, index: usize) -> Option<AlterAction> {
    match cluster.scenario.script.get(index) {
        Some((_, ScriptedFault::Request(request))) => Some(request.clone()),
        Some((_, ScriptedFault::Fault(_) | ScriptedFault::OnLeader(..))) | None => None,
    }
}

/// Randomly chooses the operator's next membership request, if one is possible.
fn next_membership_request(cluster: &mut Cluster) -> Option<NodeRequest> {
    let catalog = Arc::clone(&cluster.latest_catalog);
    let mut nodes = MachinesByMembership::default();
    for node in 0..cluster.nodes.len() {
        let is_draining = catalog
            .members
            .draining
            .contains(&cluster.nodes.id_of(node));
        let list = match (cluster.nodes.is_member(node), is_draining) {
            (false, _) => &mut nodes.absent,
            (true, true) => &mut nodes.draining,
            (true, false) => &mut nodes.active,
        };
        list.push(node);
    }
    let change = draw_membership_change(&nodes, &mut cluster.rng)?;
    let name = |node: usize| {
        let record = catalog.nodes.get(&cluster.nodes.id_of(node));
        record.map(|record| record.name.clone())
    };
    Some(match change {
        MembershipChange::Add(node) => NodeRequest::Add(add_node_request(cluster, node)),
        MembershipChange::Drain(node) => NodeRequest::Drain { name: name(node)? },
        MembershipChange::Resume(node) => NodeRequest::Resume { name: name(node)? },
        MembershipChange::Remove(node) => NodeRequest::Remove { name: name(node)? },
        MembershipChange::Move(node) => NodeRequest::Address {
            name: name(node)?,
            addr: None,
            peer_addr: Some(format!("moved-{}:{}", node + 1, catalog.revision)),
        },
    })
}

fn add_node_request(cluster: &Cluster, node: usize) -> NodeAdd {
    let greatest = cluster.latest_catalog.nodes.keys().next_back().copied();
    let last = greatest.unwrap_or_default();
    let id = next_node_id(node, last.max(cluster.latest_catalog.members.last_node));
    NodeAdd {
        id: Some(id),
        name: format!("n{id}"),
        zone: zone_id(cluster.scenario.topology.zone_of(node)),
        addr: format!("n{id}:1"),
        peer_addr: format!("n{id}:2"),
    }
}
