//! Connects the transaction clients to the simulation: delivers their requests to a node of their
//! zone and returns the responses.

use meridian_core::api::request::{LocalRequest, Request, Response};
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;

use super::Cluster;
use super::event::Event;
use super::request_ids::txn_request_id;
use crate::rng::{MS, RandomDraws};
use crate::serializability::OperationStatus;
use crate::transact::anomaly_checks::TxnRecord;
use crate::transact::execution::{NextTxnStep, TxnExecution};
use crate::transact::read_stamps::ShardLogIds;

/// Added to a client's process id after a transaction with an unknown outcome, so that the client
/// continues as a new process in the history.
const PROCESS_ID_INCREMENT: u64 = 1000;

impl Cluster {
    /// Starts the next transaction of client `index`, or retries its current request.
    pub(crate) fn wake_txn_client(&mut self, index: usize) {
        let now = self.queue.now();
        let (zone, idle) = match self.txn_clients.get(index) {
            Some(client) => (client.zone, client.running.is_none()),
            None => return,
        };
        if idle {
            if self.is_healing {
                return;
            }
            let node_index = self.nodes.first_in(zone);
            let stamp_ms = self
                .nodes
                .get(node_index)
                .map_or(0, |node| node.clock.stamp_ms(now));
            let (shards, timeout) = (
                self.keyspace().shards(),
                self.scenario.workload.retry_budget_ns,
            );
            if let Some(client) = self.txn_clients.get_mut(index) {
                client.begin(now, stamp_ms, shards, timeout);
            }
        }
        self.send_txn_request(index);
    }

    fn send_txn_request(&mut self, index: usize) {
        let topology = self.scenario.topology;
        let timeout_ns = self.scenario.workload.attempt_timeout_ns;
        let Some(client) = self.txn_clients.get_mut(index) else {
            return;
        };
        let Some(request) = client.running.as_mut().and_then(TxnExecution::request) else {
            return;
        };
        client.sent += 1;
        client.awaited_request = client.sent;
        let id = txn_request_id(index, client.sent);
        let choice = client.rng.index(usize::from(topology.nodes_per_zone));
        let delay_ns = client.rng.between(50_000, 300_000);
        let zone = client.zone;
        let node = self.nodes.pick_in(zone, choice);
        self.queue.after(
            delay_ns,
            Event::Request {
                node,
                id,
                timeout_ns,
                request: Box::new(request),
            },
        );
        self.queue.after(timeout_ns, Event::Timeout { id });
    }

    /// Records which keyspace a transaction's request was routed to. This can change between
    /// attempts, because altering a keyspace can move its name to a new keyspace.
    ///
    /// Returns `false` if the request must not be sent there. This happens when an earlier attempt
    /// has an unknown outcome and the name moved during a rolling upgrade. The previous release
    /// does not pass transactions' op ids on to the new keyspace, so it forbids such a retry.
    pub(crate) fn record_txn_target(
        &mut self,
        (index, sent): (usize, u32),
        keyspace: KeyspaceId,
        logs: ShardLogIds,
    ) -> bool {
        let shards = self.keyspace().shards_of(keyspace);
        let Some(client) = self.txn_clients.get_mut(index) else {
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
            self.finish_transaction(index, OperationStatus::Fail);
            return false;
        }
        attempt.record_target(keyspace, logs);
        true
    }

    /// Handles the result of a transaction client's request; `None` means a timeout.
    pub(crate) fn on_txn_result(
        &mut self,
        (index, sent): (usize, u32),
        result: Option<Result<Response, Error>>,
    ) {
        let now = self.queue.now();
        let Some(client) = self.txn_clients.get_mut(index) else {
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
            NextTxnStep::Send(_) => self.send_txn_request(index),
            NextTxnStep::Retry => {
                let pause = client.backoff_ns();
                self.queue.after(pause, Event::WakeTxn { client: index });
            }
            NextTxnStep::Done(status) => self.finish_transaction(index, status),
        }
    }

    fn finish_transaction(&mut self, index: usize, status: OperationStatus) {
        let now = self.queue.now();
        let Some(client) = self.txn_clients.get_mut(index) else {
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
        self.records.push(TxnRecord {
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
        let pause = if self.is_healing {
            100 * MS
        } else {
            client.think_ns()
        };
        if let Some(view) = attempt.view.take() {
            self.close_view(index, Request::Local(LocalRequest::ViewClose { view }));
        }
        self.queue.after(pause, Event::WakeTxn { client: index });
    }

    /// Sends a request to close a transaction's view, without waiting for the response.
    fn close_view(&mut self, index: usize, request: Request) {
        let topology = self.scenario.topology;
        let Some(client) = self.txn_clients.get_mut(index) else {
            return;
        };
        if client.rng.chance(0.1) {
            // Simulate a client that crashes and leaves its view open.
            return;
        }
        client.sent += 1;
        let id = txn_request_id(index, client.sent);
        let choice = client.rng.index(usize::from(topology.nodes_per_zone));
        let zone = client.zone;
        let node = self.nodes.pick_in(zone, choice);
        self.queue.after(
            100_000,
            Event::Request {
                node,
                id,
                timeout_ns: MS,
                request: Box::new(request),
            },
        );
    }
}
