//! Connects the simulated operator to the cluster. It sends requests to change the keyspace's
//! replication policy, promote a mirror or cancel such a change, and retries them on random nodes.
//!
//! Responses may be lost, so the outcome of a change is determined from the nodes' cluster metadata
//! instead (`keyspace_history`).

use meridian_core::api::request::{AlterAction, KeyspaceAlter, Request, Response};
use meridian_core::catalog::Policy;
use meridian_core::error::Error;
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::keyspace::KEYSPACE_NAME;
use super::request_ids::OPERATOR;
use crate::nemesis::FaultKind;
use crate::node::zone_id;
use crate::operator_plan::{self, OperatorAction};
use crate::rng::{MS, RandomDraws, RngStreams, SEC};

/// Maximum number of attempts for one operator action. Each attempt goes to a newly chosen node.
const ATTEMPTS_MAX: u32 = 8;

/// The largest shard count that a split requests, because a run's duration grows with it.
const SPLIT_SHARDS_MAX: u16 = 18;

/// The timeout of one request.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The state of the simulated operator.
#[derive(Debug)]
pub(crate) struct OperatorState {
    rng: SmallRng,
    /// The id of the request in flight, and the action that it belongs to.
    pending: Option<(u64, OperatorAction)>,
    sent: u64,
    attempts: u32,
}

impl OperatorState {
    /// Creates an operator that has not sent any request yet.
    pub(crate) fn new(streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("operator", 0),
            pending: None,
            sent: 0,
            attempts: 0,
        }
    }

    /// Returns whether the operator has no request in flight.
    pub(crate) const fn is_idle(&self) -> bool {
        self.pending.is_none()
    }
}

/// How long a change of the replication policy may take to finish by itself after a zone's disks
/// were lost, before the operator cancels it.
const ALTER_TIMEOUT_NS: u64 = 20 * SEC;

impl Cluster {
    /// Describes a change of the replication policy that is still in progress, or a node that does
    /// not know its outcome yet. Once the faults are healed, a started change must finish by
    /// itself.
    pub(crate) fn pending_alter(&mut self) -> Option<String> {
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
        let waited_ns = self.queue.now() - self.healed_at_ns;
        // Damaged data can keep an alter from finishing, and no node is rebuilt during an alter.
        let lost = lost || self.scenario.has_rebuilds();
        if lost && waited_ns > ALTER_TIMEOUT_NS && self.operator.is_idle() {
            self.run_operator_action(OperatorAction::Cancel, 0);
        }
    }

    /// Starts an operator action, or retries it if `attempt` is not 0.
    pub(crate) fn run_operator_action(&mut self, action: OperatorAction, attempt: u32) {
        if self.is_healing && action != OperatorAction::Cancel {
            return;
        }
        if action == OperatorAction::ReplaceDisk {
            self.replace_disk();
            return;
        }
        let topology = self.scenario.topology;
        let node = self.operator.rng.index(topology.nodes());
        let zone = topology.zone_of(node);
        let node = self.nodes.pick_in(zone, node);
        if action == OperatorAction::ChangeMembers {
            if let Some(change) = self.next_membership_request() {
                self.record_operator_attempt(FaultKind::ChangeMembers, attempt);
                self.send_operator_request(node, action, Request::from(change));
            }
            return;
        }
        let policy = self.keyspace().policy_in(zone);
        let change = match action {
            OperatorAction::Alter(_) => AlterAction::Change(operator_plan::draw_policy_change(
                self.scenario.data_topology(),
                self.scenario.witness_zone.is_some(),
                &policy,
                &mut self.operator.rng,
            )),
            OperatorAction::Split(factor) => {
                let shards = self.keyspace().shards() * factor;
                if shards > SPLIT_SHARDS_MAX {
                    return;
                }
                AlterAction::Split { shards }
            }
            OperatorAction::Promote(_) => {
                let Some(change) = self.promotion_request(&policy, attempt) else {
                    return;
                };
                change
            }
            OperatorAction::Cancel
            | OperatorAction::ChangeMembers
            | OperatorAction::Retire
            | OperatorAction::ReplaceDisk => AlterAction::Cancel,
            OperatorAction::Scripted(index) => {
                let Some(change) = self.scripted_request(index) else {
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
            OperatorAction::Cancel
            | OperatorAction::ChangeMembers
            | OperatorAction::Retire
            | OperatorAction::ReplaceDisk => FaultKind::CancelAlter,
        };
        self.record_operator_attempt(kind, attempt);
        if kind == FaultKind::Alter && attempt == 0 {
            self.slow_down_a_zone();
        }
        let request = Request::from(KeyspaceAlter {
            name: KEYSPACE_NAME.to_owned(),
            request: change,
            local_zone: zone_id(zone),
        });
        self.send_operator_request(node, action, request);
    }

    fn record_operator_attempt(&mut self, kind: FaultKind, attempt: u32) {
        self.operator.attempts = attempt;
        if attempt == 0 {
            *self.stats.faults.entry(kind).or_default() += 1;
        }
    }

    /// Builds a request to promote a mirror.
    ///
    /// The usual reason for a promotion is an unreachable home zone, so in most cases this also
    /// partitions the home zone, which keeps running on its own for a while.
    fn promotion_request(&mut self, policy: &Policy, attempt: u32) -> Option<AlterAction> {
        let topology = self.scenario.topology;
        let zone = operator_plan::draw_promotion_zone(topology, policy, &mut self.operator.rng)?;
        if attempt == 0 && self.operator.rng.chance(0.7) {
            let for_ns = self.operator.rng.between(1_000, 20_000) * MS;
            let home =
                (0..usize::from(topology.zones)).find(|zone| Some(zone_id(*zone)) == policy.home);
            if let Some(home) = home {
                self.apply_fault(self.nemesis.isolate_zone(home, for_ns));
            }
        }
        Some(AlterAction::Promote { zone, force: true })
    }

    pub(crate) fn send_operator_request(
        &mut self,
        node: usize,
        action: OperatorAction,
        request: Request,
    ) {
        self.note(format_args!("operator asks n{}: {request:?}", node + 1));
        self.operator.sent += 1;
        let id = (OPERATOR << 32) | self.operator.sent;
        self.operator.pending = Some((id, action));
        let event = Event::Request {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(request),
        };
        self.queue.after(MS, event);
        self.queue.after(TIMEOUT_NS, Event::Timeout { id });
    }

    /// Handles the result of an operator request, and schedules a retry if appropriate; `None`
    /// means a timeout.
    pub(crate) fn on_operator_result(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let Some((_, action)) = self
            .operator
            .pending
            .take_if(|(pending_id, _)| *pending_id == id)
        else {
            return;
        };
        self.note(format_args!("operator is answered: {result:?}"));
        let should_retry = match result {
            None => true,
            Some(Ok(_)) => false,
            Some(Err(error)) => error.is_retryable() || error == Error::NotAdmitted,
        };
        let attempt = self.operator.attempts + 1;
        if should_retry && attempt < ATTEMPTS_MAX && action != OperatorAction::Retire {
            self.queue
                .after(500 * MS, Event::Operate { action, attempt });
        }
    }
}
