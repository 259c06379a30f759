//! Runs workloads on a cluster. A scenario is a script that advances a [`Simulation`], and may send requests of its own.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::api::request::{DriverRequest, Request, Response};
use meridian_core::catalog::Catalog;
use meridian_core::error::Error;

use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, ClientEvent, Owner, Route, Signal};
use crate::cluster::event::{Event, FaultStep};
use crate::cluster::lost_zones::LostZones;
use crate::cluster::request_translation::translate;
use crate::rng::SEC;
use crate::scenario::Scenario;
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use crate::workloads::port::Port;
use crate::workloads::workload::{Workload, WorkloadList};

/// The timeout of the script's requests.
pub(crate) const REQUEST_TIMEOUT_NS: u64 = 2 * SEC;

pub(crate) struct Simulation<W> {
    pub(crate) cluster: Cluster,
    pub(crate) workloads: W,
    /// The responses to the script's requests.
    pub(crate) responses: BTreeMap<CallId, Result<Response, Error>>,
}

/// A simulation in which the script sends all requests.
pub(crate) type ScriptSimulation = Simulation<()>;

pub(crate) type OrdinarySimulation = Simulation<Vec<Box<dyn Workload>>>;

impl<W: WorkloadList> Simulation<W> {
    pub(crate) const fn new(cluster: Cluster, workloads: W) -> Self {
        Self {
            cluster,
            workloads,
            responses: BTreeMap::new(),
        }
    }

    /// Creates a simulation whose script causes all faults, and destroys zones.
    pub(crate) fn losing_zones(
        scenario: &Scenario,
        trace: TraceWriter,
        lost_zones: LostZones,
        workloads: W,
    ) -> Self {
        let scenario = Scenario {
            mixed_versions: false,
            changes_members: false,
            absent: BTreeSet::new(),
            retirement: None,
            ..scenario.clone()
        };
        let mut cluster = Cluster::new(scenario, trace);
        (cluster.lost_zones, cluster.aimed.crashes_left) = (lost_zones, Some(0));
        Self::new(cluster, workloads)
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
                    route,
                } => self.on_request(node, id, timeout_ns, (*request, route))?,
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

    /// Schedules a power loss of `node`, which then restarts after `down_ns`.
    pub(crate) fn crash_after(&mut self, delay_ns: u64, node: usize, down_ns: u64) {
        self.cluster
            .queue
            .after(delay_ns, Event::Fault(FaultStep::Crash(node, down_ns)));
    }

    pub(crate) fn power_on(&mut self, node: usize) {
        self.cluster.powered_off.remove(&node);
        let boot = self
            .cluster
            .nodes
            .get(node)
            .map_or(0, |machine| machine.boot);
        self.cluster
            .queue
            .after(0, Event::Fault(FaultStep::Restart { node, boot }));
    }

    /// Starts a destroyed machine with an empty disk, as a member of `catalog`.
    pub(crate) fn rebuild(&mut self, node: usize, catalog: &Catalog) {
        if let Some(machine) = self.cluster.nodes.get_mut(node) {
            machine.lose_disk(catalog);
        }
        self.cluster.losses.wiped.push(node);
        self.cluster.observer.record_disk_loss(node);
        self.power_on(node);
    }

    pub(crate) fn submit(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
    ) -> Result<CallId, Box<Violation>> {
        self.submit_within(node, request, REQUEST_TIMEOUT_NS)
    }

    /// Passes a request of the script directly to the core of `node` that serves it. A node that is down never responds.
    pub(crate) fn submit_within(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
        timeout_ns: u64,
    ) -> Result<CallId, Box<Violation>> {
        let (id, request) = (self.cluster.next_call_id(Owner::SCRIPT, 0), request.into());
        self.cluster
            .note(format_args!("request {id:?} n{}: {request:?}", node + 1));

        self.deliver(node, id, timeout_ns, request)?;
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
        (request, route): (Request, Route),
    ) -> CheckerResult {
        let translated = match route {
            Route::ByName => translate(&self.cluster, node, id, request),
            Route::Direct | Route::ToHome => {
                Some((request.with_forwarding(route == Route::ToHome), None))
            }
        };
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

        self.deliver(node, id, timeout_ns, request)
    }

    fn deliver(
        &mut self,
        node: usize,
        id: CallId,
        timeout_ns: u64,
        request: DriverRequest,
    ) -> CheckerResult {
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
