//! Connects the transaction clients to the simulation: delivers their requests to a node of their
//! zone and returns the responses.

use meridian_core::api::request::{LocalRequest, Request};

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::serializability::OperationStatus;
use crate::transact::TxnClient;
use crate::transact::anomaly_checks::{TxnRecord, check_transactions};
use crate::transact::execution::{NextTxnStep, TxnExecution};
use crate::violation::CheckerResult;

/// Added to a client's process id after a transaction with an unknown outcome, so that the client
/// continues as a new process in the history.
const PROCESS_ID_INCREMENT: u64 = 1000;

/// The clients that run transactions, zone by zone.
pub(super) struct TransactionClients {
    clients: Vec<TxnClient>,
}

impl TransactionClients {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let (streams, per_zone) = (
            RngStreams::new(scenario.seed),
            scenario.workload.txn_clients_per_zone,
        );
        let client = |index: usize| {
            let (zone, rng) = (index / per_zone, streams.stream("transactor", index as u64));
            let key_zone = if scenario.is_globally_consistent() {
                0
            } else {
                zone
            };
            TxnClient::new(index, zone, key_zone, scenario.workload, rng)
        };
        let clients = (0..per_zone * usize::from(scenario.topology.zones)).map(client);
        Self {
            clients: clients.collect(),
        }
    }

    /// Starts the next transaction of client `index`, or retries its current request.
    fn wake_txn_client(&mut self, port: &mut Port<'_>, index: usize) {
        let now = port.now();
        let (zone, idle) = match self.clients.get(index) {
            Some(client) => (client.zone, client.running.is_none()),
            None => return,
        };
        if idle {
            if port.cluster.is_healing {
                return;
            }
            let stamp_ms = port.stamp_ms(zone);
            let (shards, timeout) = (
                port.cluster.keyspace().shards(),
                port.cluster.scenario.workload.retry_budget_ns,
            );
            if let Some(client) = self.clients.get_mut(index) {
                client.begin(now, stamp_ms, shards, timeout);
            }
        }
        self.send_txn_request(port, index);
    }

    fn send_txn_request(&mut self, port: &mut Port<'_>, index: usize) {
        let topology = port.cluster.scenario.topology;
        let timeout_ns = port.cluster.scenario.workload.attempt_timeout_ns;
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        let Some(request) = client.running.as_mut().and_then(TxnExecution::request) else {
            return;
        };

        let choice = client.rng.index(usize::from(topology.nodes_per_zone));
        let delay_ns = client.rng.between(50_000, 300_000);
        let zone = client.zone;
        let node = port.cluster.nodes.pick_in(zone, choice);
        let call = Call {
            delay_ns,
            wait_ns: timeout_ns,
            ..Call::new(index, node, request, timeout_ns)
        };
        client.awaited_request = port.send(call).number();
    }

    /// Records which keyspace a transaction's request was routed to. This can change between
    /// attempts, because altering a keyspace can move its name to a new keyspace.
    ///
    /// Returns `false` if the request must not be sent there. This happens when an earlier attempt
    /// has an unknown outcome and the name moved during a rolling upgrade. The previous release
    /// does not pass transactions' op ids on to the new keyspace, so it forbids such a retry.
    fn record_txn_target(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        let (index, sent, keyspace) = (id.client(), id.number(), target.keyspace);
        let shards = port.cluster.keyspace().shards_of(keyspace);
        let Some(client) = self.clients.get_mut(index) else {
            return true;
        };
        let Some(attempt) = client
            .running
            .as_mut()
            .filter(|_| client.awaited_request == sent)
        else {
            return true;
        };
        if attempt.reads_other_shards(shards) {
            client.awaited_request = 0;
            self.finish_transaction(port, index, OperationStatus::Fail);
            return false;
        }
        attempt.record_target(keyspace, target.logs.clone());
        true
    }

    /// Handles the result of a transaction client's request; `None` means a timeout.
    fn on_txn_result(&mut self, port: &mut Port<'_>, id: CallId, result: Outcome) {
        let (now, index, sent) = (port.now(), id.client(), id.number());
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        let Some(attempt) = client
            .running
            .as_mut()
            .filter(|_| client.awaited_request == sent)
        else {
            return;
        };
        client.awaited_request = 0;
        let next = match result {
            Some(result) => attempt.on_response(now, result),
            None => attempt.on_timeout(now),
        };
        match next {
            NextTxnStep::Send(_) => self.send_txn_request(port, index),
            NextTxnStep::Retry => {
                let pause = client.backoff_ns();
                port.wake_after(pause, index);
            }
            NextTxnStep::Done(status) => self.finish_transaction(port, index, status),
        }
    }

    fn finish_transaction(&mut self, port: &mut Port<'_>, index: usize, status: OperationStatus) {
        let now = port.now();
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        let Some(mut attempt) = client.running.take() else {
            return;
        };
        client.remember_register(&attempt);
        let process = client.process;
        if status == OperationStatus::Info {
            client.process += PROCESS_ID_INCREMENT;
        }
        port.cluster.records.push(TxnRecord {
            key_zone: client.key_zone,
            client_zone: client.zone,
            process,
            invoke_ns: client.invoke_ns,
            complete_ns: (status != OperationStatus::Info).then_some(now),
            status,
            program: attempt.program.clone(),
            reads: attempt.take_reads(status),
            succeeded: attempt.succeeded,
            keyspaces: attempt.keyspaces(),
        });
        let pause = if port.cluster.is_healing {
            100 * MS
        } else {
            client.think_ns()
        };
        if let Some(view) = attempt.view.take() {
            self.close_view(
                port,
                index,
                Request::Local(LocalRequest::ViewClose { view }),
            );
        }
        port.wake_after(pause, index);
    }

    /// Sends a request to close a transaction's view, without waiting for the response.
    fn close_view(&mut self, port: &mut Port<'_>, index: usize, request: Request) {
        let topology = port.cluster.scenario.topology;
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };
        if client.rng.chance(0.1) {
            // Simulate a client that crashes and leaves its view open.
            return;
        }

        let choice = client.rng.index(usize::from(topology.nodes_per_zone));
        let zone = client.zone;
        let node = port.cluster.nodes.pick_in(zone, choice);
        port.send(Call {
            delay_ns: 100_000,
            ..Call::new(index, node, request, MS)
        });
    }
}

impl Workload for TransactionClients {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            let pause_ns = port.cluster.rng.between(0, SEC);
            port.wake_after(pause_ns, client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        self.wake_txn_client(port, client);
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        self.record_txn_target(port, id, target)
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_txn_result(port, id, outcome);
        Ok(())
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        let client = self
            .clients
            .iter()
            .find(|client| client.running.is_some())?;
        Some(format!("client {} has an open transaction", client.index))
    }

    fn finish(&self, cluster: &Cluster) -> CheckerResult {
        let observer = &cluster.observer;
        check_transactions(
            &cluster.records,
            observer.lineage().first_promoted(),
            observer.wiped_zones(),
        )
    }
}
