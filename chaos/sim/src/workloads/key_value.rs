//! The key-value clients: starts their operations, sends each attempt, and handles responses, timeouts and retries.

use meridian_core::api::request::{ReadLevel, ReadResult, Response};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::ids::KeyspaceId;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::scenario::Scenario;
use crate::violation::CheckerResult;

use crate::checkers::MirrorRead;
use crate::client::{KeyValueClient, RetryDecision, RunningOp, build_request};
use crate::history::{ClientAction, Operation, OperationOutcome};
use crate::nemesis::FaultKind;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};

/// The clients that send single operations, zone by zone.
pub(super) struct KeyValueClients {
    clients: Vec<KeyValueClient>,
}

impl KeyValueClients {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let (streams, per_zone) = (
            RngStreams::new(scenario.seed),
            scenario.workload.clients_per_zone,
        );
        let client = |index: usize| {
            let rng = streams.stream("client", index as u64);
            KeyValueClient::new(index, index / per_zone, scenario.workload, rng)
        };
        let clients = (0..per_zone * usize::from(scenario.topology.zones)).map(client);
        Self {
            clients: clients.collect(),
        }
    }

    /// Sends the next attempt of a client's operation, starting a new operation if none is in
    /// progress.
    fn wake_client(&mut self, port: &mut Port<'_>, client: usize) {
        let is_idle = self
            .clients
            .get(client)
            .is_some_and(|client| client.running.is_none());
        if is_idle {
            if port.cluster.is_healing {
                return;
            }
            self.begin_operation(port, client);
        }
        self.send_attempt(port, client);
    }

    fn begin_operation(&mut self, port: &mut Port<'_>, index: usize) {
        let now = port.now();
        let zone = self.clients.get(index).map_or(0, |client| client.zone);
        let is_mirror = port.cluster.keyspace().is_mirror_zone(zone);

        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        let stamp_ms = port.stamp_ms(zone);
        let mut action = client.next_action(&port.cluster.keys, stamp_ms);
        if port.cluster.scenario.policy.mode == Mode::Snapshot && port.cluster.scenario.alters == 0
        {
            action = as_local_read(action);
        }
        if is_mirror && client.rng.chance(0.7) {
            action = as_mirror_read(action);
        }
        if port
            .cluster
            .scenario
            .faults
            .is_enabled(FaultKind::WrongClocks)
        {
            port.cluster.observer.record_op_start(now, &action);
        }
        client.running = Some(RunningOp {
            operation: port.cluster.history.operations.len(),
            attempt: 0,
            attempts: 0,
            give_up_at: now + port.cluster.scenario.workload.retry_budget_ns,
            may_have_effect: false,
            action: action.clone(),
        });
        port.cluster.history.operations.push(Operation {
            client: index,
            zone: client.zone,
            call_ns: now,
            attempt_ns: now,
            return_ns: None,
            attempts: 0,
            keyspace: KeyspaceId::DEFAULT,
            action,
            outcome: OperationOutcome::Info,
        });
    }

    /// Sends the next attempt of the client's current operation.
    fn send_attempt(&mut self, port: &mut Port<'_>, index: usize) {
        let now = port.now();
        let topology = port.cluster.scenario.topology;
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };

        let zone = client.zone;
        let Some(running) = &mut client.running else {
            return;
        };

        running.attempts += 1;
        // Only an unconditional write may be retried in another zone. In an experiment, clients
        // stay in their own zone, so that the results describe that zone.
        let unconditional = matches!(
            running.action,
            ClientAction::Write {
                intent: WriteIntent::Blind,
                ..
            }
        );
        let may_switch_zone = unconditional && port.cluster.scenario.workload.mix.is_none();
        let switches_zone = running.attempts > 1 && may_switch_zone && client.rng.chance(0.15);
        let zone = if switches_zone {
            client.rng.index(usize::from(topology.zones))
        } else {
            zone
        };
        let zone = running.action.visited_zone().unwrap_or(zone);
        let choice = client.rng.index(usize::from(topology.nodes_per_zone));
        let request = build_request(&running.action);
        if let Some(operation) = port.cluster.history.operations.get_mut(running.operation) {
            operation.attempts = running.attempts;
            operation.attempt_ns = now;
        }

        let timeout_ns = port.cluster.scenario.workload.attempt_timeout_ns;
        let delay_ns = client.rng.between(50_000, 300_000);
        let node = port.cluster.nodes.pick_in(zone, choice);
        let call = Call {
            delay_ns,
            wait_ns: timeout_ns,
            ..Call::new(index, node, request, timeout_ns)
        };
        running.attempt = port.send(call).number();
    }

    fn on_result(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        let (now, index) = (port.now(), id.client());
        let is_awaited = |client: &&mut KeyValueClient| {
            client
                .running
                .as_ref()
                .is_some_and(|running| running.attempt == id.number())
        };
        let Some(client) = self.clients.get_mut(index).filter(is_awaited) else {
            return Ok(());
        };
        let Some(result) = outcome else {
            let verdict = client.on_timeout(now);
            self.apply_verdict(port, index, verdict);
            return Ok(());
        };

        let checked = match (&client.running, &result) {
            (Some(running), Ok(Response::Read(ReadResult::Mirrored(inner, stamp)))) => {
                let operation = port.cluster.history.operations.get(running.operation);
                let keyspace = operation.map_or(KeyspaceId::DEFAULT, |op| op.keyspace);
                let zone = running.action.visited_zone().unwrap_or(client.zone);
                if let Some(arrivals) = &mut port.cluster.arrivals {
                    arrivals.record_mirror_read(now, zone, stamp.age_ms);
                }
                let read = MirrorRead {
                    now,
                    cluster_time_ms: port.cluster.highest_cluster_time_ms,
                    zone,
                    keyspace,
                    action: &running.action,
                    response: inner,
                    stamp: *stamp,
                };
                port.cluster.observer.check_mirror_read(read)
            }
            _ => Ok(()),
        };
        let verdict = client.on_response(now, result);
        self.apply_verdict(port, index, verdict);
        checked
    }

    fn apply_verdict(&mut self, port: &mut Port<'_>, index: usize, verdict: RetryDecision) {
        let now = port.now();
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        match verdict {
            RetryDecision::Retry => {
                if let Some(running) = &mut client.running {
                    running.attempt = 0;
                }
                let pause = client.backoff_ns();
                port.wake_after(pause, index);
            }
            RetryDecision::Done(outcome) => {
                let Some(running) = client.running.take() else {
                    return;
                };
                let pause = if port.cluster.is_healing {
                    100 * MS
                } else {
                    client.think_ns()
                };
                let served_by = port.cluster.history.operations.get(running.operation);
                let shards =
                    served_by.and_then(|op| port.cluster.observer.lineage().shards(op.keyspace));
                client.update_session(
                    &port.cluster.keys,
                    shards.unwrap_or(port.cluster.scenario.shards),
                    &running,
                    &outcome,
                );
                if let Some(operation) = port.cluster.history.operations.get_mut(running.operation)
                {
                    operation.return_ns = Some(now);
                    operation.outcome = outcome;
                }
                port.wake_after(pause, index);
            }
        }
    }
}

impl Workload for KeyValueClients {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            let pause_ns = port.cluster.rng.between(0, SEC);
            port.wake_after(pause_ns, client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        self.wake_client(port, client);
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        let running = self
            .clients
            .get(id.client())
            .and_then(|client| client.running.as_ref());
        if let Some(running) = running.filter(|running| running.attempt == id.number())
            && let Some(operation) = port.cluster.history.operations.get_mut(running.operation)
        {
            operation.keyspace = target.keyspace;
        }
        true
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_result(port, id, outcome)
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        let client = self
            .clients
            .iter()
            .find(|client| client.running.is_some())?;
        Some(format!("client {} has a pending request", client.index))
    }
}

/// Replaces a read in another zone with a local linearizable read. Used when only one zone accepts
/// writes, so a client has no other zone to move to.
fn as_local_read(action: ClientAction) -> ClientAction {
    match action {
        ClientAction::Visit { key, .. } => ClientAction::Get {
            key,
            level: ReadLevel::Linearizable,
        },
        ClientAction::Write { .. } | ClientAction::Get { .. } | ClientAction::Scan { .. } => action,
    }
}

/// Converts a read into an eventual read, which the zone's mirror serves. Other actions are
/// unchanged.
fn as_mirror_read(action: ClientAction) -> ClientAction {
    let level = ReadLevel::Eventual;
    match action {
        ClientAction::Get { key, .. } => ClientAction::Get { key, level },
        ClientAction::Scan { shard, from, .. } => ClientAction::Scan { shard, from, level },
        ClientAction::Write { .. } | ClientAction::Visit { .. } => action,
    }
}
