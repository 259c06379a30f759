//! Connects the transaction clients to the simulation: delivers their requests to a node of their
//! zone and returns the responses.

use meridian_core::api::request::{Request, Response};
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;

use super::World;
use super::askers::request_id;
use super::queued::Event;
use crate::serial::Status;
use crate::sim::rng::{Draw, MS};
use crate::sim::transact::attempt::{Attempt, Next};
use crate::sim::transact::judge::Record;
use crate::sim::transact::stamped::Logs;

/// Added to a client's process id after a transaction with an unknown outcome, so that the client
/// continues as a new process in the history.
const PROCESS_STEP: u64 = 1000;

impl World {
    /// Starts the next transaction of client `index`, or retries its current request.
    pub(super) fn wake_transactor(&mut self, index: usize) {
        let now = self.queue.now();
        let (zone, idle) = match self.transactors.get(index) {
            Some(client) => (client.zone, client.running.is_none()),
            None => return,
        };
        if idle {
            if self.healing {
                return;
            }
            let home = self.first_in(zone);
            let stamp_ms = self
                .nodes
                .get(home)
                .map_or(0, |node| node.clock.stamp_ms(now));
            let (shards, timeout) = (self.scenario.shards, self.scenario.workload.operation_ns);
            if let Some(client) = self.transactors.get_mut(index) {
                client.begin(now, stamp_ms, shards, timeout);
            }
        }
        self.send_of_transactor(index);
    }

    fn send_of_transactor(&mut self, index: usize) {
        let topology = self.scenario.topology;
        let timeout_ns = self.scenario.workload.attempt_ns;
        let Some(client) = self.transactors.get_mut(index) else {
            return;
        };
        let Some(request) = client.running.as_mut().and_then(Attempt::request) else {
            return;
        };
        client.sent += 1;
        client.awaited = client.sent;
        let id = request_id(index, client.sent);
        let drawn = client.rng.index(usize::from(topology.nodes_per_zone));
        let travel = client.rng.between(50_000, 300_000);
        let zone = client.zone;
        let node = self.some_in(zone, drawn);
        self.queue.after(
            travel,
            Event::Arrive {
                node,
                id,
                timeout_ns,
                request: Box::new(request),
            },
        );
        self.queue.after(timeout_ns, Event::Silence { id });
    }

    /// Records which keyspace a request was routed to.
    ///
    /// Returns `false` if the request must not be sent there. This happens when an earlier attempt
    /// has an unknown outcome and the name moved to another keyspace during a rolling upgrade,
    /// while the previous release's rule against retrying across an alter still applies.
    pub(super) fn transactor_goes_to(
        &mut self,
        (index, sent): (usize, u32),
        keyspace: KeyspaceId,
        logs: Logs,
    ) -> bool {
        let Some(client) = self.transactors.get_mut(index) else {
            return true;
        };
        let Some(attempt) = client.running.as_mut().filter(|_| client.awaited == sent) else {
            return true;
        };
        let origin = |keyspace| self.observer.lineage().handover_origin(keyspace);
        let goes = attempt
            .may_have_committed_at()
            .is_none_or(|earlier| origin(earlier) == origin(keyspace));
        if goes {
            attempt.goes_to(keyspace, logs);
        } else {
            client.awaited = 0;
            self.finish_transaction(index, Status::Info);
        }
        goes
    }

    /// Handles the result of a transaction client's request; `None` means a timeout.
    pub(super) fn transactor_answer(
        &mut self,
        (index, sent): (usize, u32),
        result: Option<Result<Response, Error>>,
    ) {
        let now = self.queue.now();
        let Some(client) = self.transactors.get_mut(index) else {
            return;
        };
        let Some(attempt) = client.running.as_mut().filter(|_| client.awaited == sent) else {
            return;
        };
        client.awaited = 0;
        let next = match result {
            Some(result) => attempt.take(now, result),
            None => attempt.silence(now),
        };
        match next {
            Next::Send(_) => self.send_of_transactor(index),
            Next::Again => {
                let pause = client.backoff_ns();
                self.queue.after(pause, Event::Transact { client: index });
            }
            Next::Done(status) => self.finish_transaction(index, status),
        }
    }

    fn finish_transaction(&mut self, index: usize, status: Status) {
        let now = self.queue.now();
        let Some(client) = self.transactors.get_mut(index) else {
            return;
        };
        let Some(mut attempt) = client.running.take() else {
            return;
        };
        client.see(&attempt);
        let process = client.process;
        if status == Status::Info {
            client.process += PROCESS_STEP;
        }
        self.records.push(Record {
            zone: client.domain,
            ran_in: client.zone,
            process,
            invoke_ns: client.invoke_ns,
            complete_ns: (status != Status::Info).then_some(now),
            status,
            program: attempt.program.clone(),
            found: std::mem::take(&mut attempt.found),
            succeeded: attempt.succeeded,
            repeated: attempt.repeated,
            keyspaces: attempt.keyspaces(),
        });
        let pause = if self.healing {
            100 * MS
        } else {
            client.think_ns()
        };
        if let Some(view) = attempt.view.take() {
            self.close_view(index, Request::ViewClose { view });
        }
        self.queue.after(pause, Event::Transact { client: index });
    }

    /// Sends a request to close a view, without waiting for the response.
    fn close_view(&mut self, index: usize, request: Request) {
        let topology = self.scenario.topology;
        let Some(client) = self.transactors.get_mut(index) else {
            return;
        };
        if client.rng.chance(0.1) {
            // Simulate a client that crashes and leaves its view open.
            return;
        }
        client.sent += 1;
        let id = request_id(index, client.sent);
        let drawn = client.rng.index(usize::from(topology.nodes_per_zone));
        let zone = client.zone;
        let node = self.some_in(zone, drawn);
        self.queue.after(
            100_000,
            Event::Arrive {
                node,
                id,
                timeout_ns: MS,
                request: Box::new(request),
            },
        );
    }
}
