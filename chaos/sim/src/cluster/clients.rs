//! Connects the key-value clients to the simulation: starts their operations, sends each attempt,
//! and handles responses, timeouts and retries.
//!
//! Responses and timeouts for all other senders are also dispatched from here.

use meridian_core::api::request::{ReadLevel, ReadResult, Response};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;

use super::Cluster;
use super::event::Event;
use super::request_ids::{
    BACKUPS, CACHES, COUNTERS, OPERATOR, USERS, WATCHERS, attempt_id, split_attempt_id,
    split_txn_id,
};
use crate::checkers::MirrorRead;
use crate::client::{RetryDecision, RunningOp, build_request};
use crate::history::{ClientAction, Operation, OperationOutcome};
use crate::nemesis::FaultKind;
use crate::rng::{MS, RandomDraws};

impl Cluster {
    /// Describes a client that has not finished its last operation.
    pub(crate) fn pending_client(&self) -> Option<String> {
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

        None
    }

    /// Sends the next attempt of a client's operation, starting a new operation if none is in
    /// progress.
    pub(crate) fn wake_client(&mut self, client: usize) {
        let is_idle = self
            .clients
            .get(client)
            .is_some_and(|client| client.running.is_none());
        if is_idle {
            if self.is_healing {
                return;
            }
            self.begin_operation(client);
        }
        self.send_attempt(client);
    }

    fn begin_operation(&mut self, index: usize) {
        let now = self.queue.now();
        let zone = self.clients.get(index).map_or(0, |client| client.zone);
        let is_mirror = self.keyspace().is_mirror_zone(zone);
        let node_index = self.nodes.first_in(zone);
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        let stamp_ms = self
            .nodes
            .get(node_index)
            .map_or(0, |node| node.clock.stamp_ms(now));
        let mut action = client.next_action(&self.keys, stamp_ms);
        if self.scenario.policy.mode == Mode::Snapshot && self.scenario.alters == 0 {
            action = as_local_read(action);
        }
        if is_mirror && client.rng.chance(0.7) {
            action = as_mirror_read(action);
        }
        if self.scenario.faults.is_enabled(FaultKind::WrongClocks) {
            self.observer.record_op_start(now, &action);
        }
        client.running = Some(RunningOp {
            operation: self.history.operations.len(),
            attempt: 0,
            attempts: 0,
            give_up_at: now + self.scenario.workload.retry_budget_ns,
            may_have_effect: false,
            action: action.clone(),
        });
        self.history.operations.push(Operation {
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
    fn send_attempt(&mut self, index: usize) {
        let now = self.queue.now();
        let topology = self.scenario.topology;
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        client.attempts += 1;
        let number = client.attempts;
        let zone = client.zone;
        let Some(running) = &mut client.running else {
            return;
        };
        running.attempt = number;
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
        let may_switch_zone = unconditional && self.scenario.workload.mix.is_none();
        let switches_zone = running.attempts > 1 && may_switch_zone && client.rng.chance(0.15);
        let zone = if switches_zone {
            client.rng.index(usize::from(topology.zones))
        } else {
            zone
        };
        let zone = running.action.visited_zone().unwrap_or(zone);
        let choice = client.rng.index(usize::from(topology.nodes_per_zone));
        let request = Box::new(build_request(&running.action));
        if let Some(operation) = self.history.operations.get_mut(running.operation) {
            operation.attempts = running.attempts;
            operation.attempt_ns = now;
        }
        let id = attempt_id(index, number);
        let timeout_ns = self.scenario.workload.attempt_timeout_ns;
        let delay_ns = client.rng.between(50_000, 300_000);
        let node = self.nodes.pick_in(zone, choice);
        self.queue.after(
            delay_ns,
            Event::Request {
                node,
                id,
                timeout_ns,
                request,
            },
        );
        self.queue.after(timeout_ns, Event::Timeout { id });
    }

    pub(crate) fn on_response(&mut self, id: u64, result: Result<Response, Error>) {
        if id >> 32 == OPERATOR {
            self.on_operator_result(id, Some(result));
            return;
        }
        if id >> 32 == BACKUPS {
            self.on_backup_result(id, Some(result));
            return;
        }
        if id >> 32 == USERS {
            self.on_user_result(id, Some(result));
            return;
        }
        if id >> 32 == COUNTERS {
            self.on_counter_result(id, Some(result));
            return;
        }

        if id >> 32 == CACHES {
            self.on_cache_result(id, Some(result));
            return;
        }
        if id >> 32 == WATCHERS {
            self.on_watch_result(id, Some(result));
            return;
        }
        if let Some(txn_request) = split_txn_id(id) {
            self.on_txn_result(txn_request, Some(result));
            return;
        }
        self.on_client_response(id, result);
    }

    fn on_client_response(&mut self, id: u64, result: Result<Response, Error>) {
        let now = self.queue.now();
        let (index, attempt) = split_attempt_id(id);
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        if client
            .running
            .as_ref()
            .is_none_or(|running| running.attempt != attempt)
        {
            return;
        }
        let checked = match (&client.running, &result) {
            (Some(running), Ok(Response::Read(ReadResult::Mirrored(inner, stamp)))) => {
                let operation = self.history.operations.get(running.operation);
                let keyspace = operation.map_or(KeyspaceId::DEFAULT, |op| op.keyspace);
                let zone = running.action.visited_zone().unwrap_or(client.zone);
                if let Some(arrivals) = &mut self.arrivals {
                    arrivals.record_mirror_read(now, zone, stamp.age_ms);
                }
                let read = MirrorRead {
                    now,
                    cluster_time_ms: self.highest_cluster_time_ms,
                    zone,
                    keyspace,
                    action: &running.action,
                    response: inner,
                    stamp: *stamp,
                };
                self.observer.check_mirror_read(read)
            }
            _ => Ok(()),
        };
        self.deferred_check = std::mem::replace(&mut self.deferred_check, Ok(())).and(checked);
        let verdict = client.on_response(now, result);
        self.apply_verdict(index, verdict);
    }

    pub(crate) fn on_timeout(&mut self, id: u64) {
        let now = self.queue.now();
        if id >> 32 == OPERATOR {
            self.on_operator_result(id, None);
            return;
        }
        if id >> 32 == USERS {
            self.on_user_result(id, None);
            return;
        }
        if id >> 32 == COUNTERS {
            self.on_counter_result(id, None);
            return;
        }

        if id >> 32 == CACHES {
            self.on_cache_result(id, None);
            return;
        }
        if id >> 32 == WATCHERS {
            self.on_watch_result(id, None);
            return;
        }
        if id >> 32 == BACKUPS {
            self.on_backup_result(id, None);
            return;
        }
        if let Some(txn_request) = split_txn_id(id) {
            self.on_txn_result(txn_request, None);
            return;
        }
        let (index, attempt) = split_attempt_id(id);
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        if client
            .running
            .as_ref()
            .is_none_or(|running| running.attempt != attempt)
        {
            return;
        }
        let verdict = client.on_timeout(now);
        self.apply_verdict(index, verdict);
    }

    fn apply_verdict(&mut self, index: usize, verdict: RetryDecision) {
        let now = self.queue.now();
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        match verdict {
            RetryDecision::Retry => {
                if let Some(running) = &mut client.running {
                    running.attempt = 0;
                }
                let pause = client.backoff_ns();
                self.queue.after(pause, Event::WakeClient { client: index });
            }
            RetryDecision::Done(outcome) => {
                let Some(running) = client.running.take() else {
                    return;
                };
                let pause = if self.is_healing {
                    100 * MS
                } else {
                    client.think_ns()
                };
                let served_by = self.history.operations.get(running.operation);
                let shards = served_by.and_then(|op| self.observer.lineage().shards(op.keyspace));
                client.update_session(
                    &self.keys,
                    shards.unwrap_or(self.scenario.shards),
                    &running,
                    &outcome,
                );
                if let Some(operation) = self.history.operations.get_mut(running.operation) {
                    operation.return_ns = Some(now);
                    operation.outcome = outcome;
                }
                self.queue.after(pause, Event::WakeClient { client: index });
            }
        }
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
