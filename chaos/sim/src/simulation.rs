//! Runs workloads on a cluster. A scenario is a script that advances a [`Simulation`], and may send requests of its own.

use std::collections::BTreeMap;

use meridian_core::api::request::{DriverRequest, Request, Response};
use meridian_core::error::Error;

use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, ClientEvent, Owner, Signal};
use crate::cluster::event::Event;
use crate::cluster::request_translation::translate;
use crate::violation::{CheckerResult, Violation};
use crate::workloads::port::Port;
use crate::workloads::workload::{Workload, WorkloadList};

pub(crate) struct Simulation<W> {
    pub(crate) cluster: Cluster,
    pub(crate) workloads: W,
    /// The responses to the script's requests.
    pub(crate) responses: BTreeMap<CallId, Result<Response, Error>>,
}

pub(crate) type OrdinarySimulation = Simulation<Vec<Box<dyn Workload>>>;

impl<W: WorkloadList> Simulation<W> {
    pub(crate) const fn new(cluster: Cluster, workloads: W) -> Self {
        Self {
            cluster,
            workloads,
            responses: BTreeMap::new(),
        }
    }

    pub(crate) const fn now(&self) -> u64 {
        self.cluster.now()
    }

    /// Starts the machines and the workloads.
    pub(crate) fn start(&mut self) -> CheckerResult {
        self.cluster.start_nodes()?;
        self.try_each(|workload, port| {
            workload.start(port);
            Ok(())
        })
    }

    /// Handles the events of the next `ns`.
    pub(crate) fn run_for(&mut self, ns: u64) -> CheckerResult {
        self.cluster
            .queue
            .after(ns, Event::Client(ClientEvent::Resume));
        self.run_until_resumed()
    }

    /// Handles events until the time of `run_for` has passed, or until the faults are healed.
    pub(crate) fn run_until_resumed(&mut self) -> CheckerResult {
        loop {
            match self.cluster.run_to_client_event()? {
                ClientEvent::Resume => return Ok(()),
                ClientEvent::Signal(Signal::Heal) if self.cluster.is_healing => {}
                ClientEvent::Signal(Signal::Heal) => {
                    self.cluster.is_healing = true;
                    self.signal(Signal::Heal)?;
                    return self.cluster.heal();
                }
                ClientEvent::Signal(signal) => self.signal(signal)?,
                ClientEvent::Timer(owner, timer) => {
                    self.with(owner, |workload, port| workload.on_timer(port, timer))
                        .transpose()?;
                }
                ClientEvent::Request {
                    node,
                    id,
                    timeout_ns,
                    request,
                } => self.on_request(node, id, timeout_ns, *request)?,
                ClientEvent::Outcome(id, outcome) if id.owner() == Owner::SCRIPT => {
                    self.responses.extend(outcome.map(|result| (id, result)));
                }
                ClientEvent::Outcome(id, outcome) => {
                    self.with(id.owner(), |workload, port| {
                        workload.on_outcome(port, id, *outcome)
                    })
                    .transpose()?;
                }
            }
        }
    }

    /// Passes a request of the script directly to the core of `node` that serves it. A node that is down never responds.
    pub(crate) fn submit(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
        timeout_ns: u64,
    ) -> Result<CallId, Box<Violation>> {
        let (id, request) = (self.cluster.next_call_id(Owner::SCRIPT, 0), request.into());
        self.cluster
            .note(format_args!("request {id:?} n{}: {request:?}", node + 1));

        let core = self.cluster.core_for_request(node, &request.body);
        self.cluster.submit(node, core, id, timeout_ns, request)?;
        Ok(id)
    }

    pub(crate) fn signal(&mut self, signal: Signal) -> CheckerResult {
        self.try_each(|workload, port| workload.on_signal(port, signal))
    }

    /// Describes what the first workload that has not finished waits for.
    pub(crate) fn obstacle(&mut self) -> Option<String> {
        self.try_each(|workload, port| workload.obstacle(port).map_or(Ok(()), Err))
            .err()
    }

    pub(crate) fn finish_workloads(&mut self) -> CheckerResult {
        self.try_each(|workload, port| workload.finish(port.cluster))
    }

    fn on_request(
        &mut self,
        node: usize,
        id: CallId,
        timeout_ns: u64,
        request: Request,
    ) -> CheckerResult {
        let translated = translate(&self.cluster, node, id, request);
        let Some((request, target)) =
            translated.filter(|_| !self.cluster.client_requests.is_blocked(node, self.now()))
        else {
            return Ok(());
        };

        let is_wanted = target.and_then(|target| {
            self.with(id.owner(), |workload, port| {
                workload.on_arrival(port, id, &target)
            })
        });
        if is_wanted == Some(false) {
            return Ok(());
        }

        let zone = crate::node::zone_id(self.cluster.scenario.topology.zone_of(node));
        self.cluster
            .observer
            .record_request(id.0.0, &request.body, zone);
        let core = self.cluster.core_for_request(node, &request.body);
        self.cluster.submit(node, core, id, timeout_ns, request)
    }

    /// Calls the workload `owner`, if that is one.
    fn with<T>(
        &mut self,
        owner: Owner,
        call: impl FnOnce(&mut dyn Workload, &mut Port<'_>) -> T,
    ) -> Option<T> {
        let (workload, cluster) = (
            self.workloads.workload(owner.workload()?)?,
            &mut self.cluster,
        );
        Some(call(workload, &mut Port { cluster, owner }))
    }

    fn try_each<E>(
        &mut self,
        mut call: impl FnMut(&mut dyn Workload, &mut Port<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        (0..usize::MAX)
            .map_while(|index| self.with(Owner::of_workload(index), &mut call))
            .collect()
    }
}
