//! The machines and the network of a run that loses zones, which the caller advances step by step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_core::api::core_routing;
use meridian_core::api::inputs_outputs::{OperatorNotice, ReleasedRead};
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{DriverRequest, Response};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::ids::RequestId;
use meridian_core::marks::MarkSet;
use meridian_core::{Error, Input, Outputs};

use crate::checkers::QuorumRecoveryChecker;
use crate::cluster_clock::ClockMessage;
use crate::event_queue::EventQueue;
use crate::nemesis::aim::Aim;
use crate::network::Network;
use crate::node::{NextCoreStep, SimNode, node_id, node_index};
use crate::rng::{RngStreams, SEC};
use crate::scenario::Scenario;
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use crate::wire::Link;

/// The deadline of every request.
pub(super) const REQUEST_TIMEOUT_NS: u64 = 2 * SEC;

/// An event on one node, which is ignored once the node has restarted.
#[derive(Debug)]
enum ProcessEvent {
    Tick,
    SendClocks,
    WriteDone { core: usize },
    Wake { core: usize },
}

#[derive(Debug)]
enum MachineEvent {
    Process {
        node: usize,
        boot: u64,
        event: ProcessEvent,
    },
    Message {
        from: usize,
        to: usize,
        message: Box<PeerMessage>,
    },
    Clocks {
        from: usize,
        to: usize,
        report: ClockMessage,
    },
    Start {
        node: usize,
    },
    Crash {
        node: usize,
        down_ns: u64,
    },
    /// Ends a call of `run_for`.
    Pause,
}

/// The downtime of a node that crashes at a mark.
const STRIKE_DOWN_NS: u64 = SEC / 2;

/// Simulated nodes with their disks, clocks and links.
pub(super) struct Machines {
    queue: EventQueue<MachineEvent>,
    requests: u64,
    pub(super) nodes: Vec<SimNode>,
    pub(super) network: Network,
    /// The nodes that do not restart.
    pub(super) powered_off: BTreeSet<usize>,
    pub(super) responses: BTreeMap<RequestId, Result<Response, Error>>,
    pub(super) checker: QuorumRecoveryChecker,
    pub(super) trace: TraceWriter,
    /// The catalog that each node had at its last crash.
    crash_catalogs: BTreeMap<usize, Arc<Catalog>>,
    pub(super) aim: Aim,
    /// The number of times that a node may still crash at a mark.
    pub(super) strikes_left: u32,
}

impl Machines {
    /// Creates the nodes of `scenario`, which start with the first call of `run_for`.
    pub(super) fn new(
        scenario: &Scenario,
        checker: QuorumRecoveryChecker,
        trace: TraceWriter,
    ) -> Self {
        let (streams, all) = (RngStreams::new(scenario.seed), 0..scenario.topology.nodes());
        let mut queue = EventQueue::default();
        all.clone()
            .for_each(|node| queue.after(0, MachineEvent::Start { node }));
        Self {
            queue,
            requests: 0,
            nodes: all
                .map(|node| SimNode::new(node, scenario, streams))
                .collect(),
            network: Network::new(scenario, streams),
            powered_off: BTreeSet::new(),
            responses: BTreeMap::new(),
            checker,
            trace,
            crash_catalogs: BTreeMap::new(),
            aim: Aim::new(streams, 0),
            strikes_left: 0,
        }
    }

    pub(super) const fn now(&self) -> u64 {
        self.queue.now()
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, line: std::fmt::Arguments<'_>) {
        if self.trace.is_enabled() {
            self.trace.record(self.queue.now(), line);
        }
    }

    /// Returns the catalog of `node`, if it is running.
    pub(super) fn catalog(&self, node: usize) -> Option<Arc<Catalog>> {
        self.nodes.get(node)?.catalog()
    }

    /// Returns how often `node` has started, if it is running.
    pub(super) fn boot(&self, node: usize) -> Option<u64> {
        self.nodes
            .get(node)
            .filter(|machine| machine.is_up())
            .map(|machine| machine.boot)
    }

    /// Schedules a power loss of `node`, which then restarts after `down_ns`.
    pub(super) fn crash_after(&mut self, delay_ns: u64, node: usize, down_ns: u64) {
        self.queue
            .after(delay_ns, MachineEvent::Crash { node, down_ns });
    }

    /// Returns the newest catalog of `nodes`, even if all of them are down for a moment.
    pub(super) fn newest_catalog(&self, nodes: &[usize]) -> Arc<Catalog> {
        let last = |node: &usize| {
            self.catalog(*node)
                .or_else(|| self.crash_catalogs.get(node).cloned())
        };
        let newest = nodes
            .iter()
            .filter_map(last)
            .max_by_key(|catalog| catalog.revision);
        newest.unwrap_or_default()
    }

    /// Stops `node` until `power_on` is called.
    pub(super) fn power_off(&mut self, node: usize) {
        self.powered_off.insert(node);
        self.crash(node, 0);
    }

    pub(super) fn power_on(&mut self, node: usize) {
        self.powered_off.remove(&node);
        self.queue.after(0, MachineEvent::Start { node });
    }

    /// Submits a request to the core of `node` that serves it. A node that is down never responds.
    pub(super) fn submit(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
    ) -> Result<RequestId, Box<Violation>> {
        let request = request.into();
        self.requests += 1;
        let id = RequestId(self.requests);
        self.note(format_args!("request {id:?} to n{}: {request:?}", node + 1));
        if let Some((machine, catalog)) = self.nodes.get(node).zip(self.catalog(node)) {
            let core = usize::from(request.body.shard(&catalog).0) % machine.core_count();
            let deadline_ns = machine.clock.now(self.now()).mono_ns + REQUEST_TIMEOUT_NS;
            self.push(
                node,
                core,
                Input::Request {
                    id,
                    deadline_ns,
                    request,
                },
            )?;
        }
        Ok(id)
    }

    /// Handles the events of the next `ns`.
    pub(super) fn run_for(&mut self, ns: u64) -> CheckerResult {
        self.queue.after(ns, MachineEvent::Pause);
        while let Some(event) = self.queue.pop() {
            match event {
                MachineEvent::Pause => break,
                MachineEvent::Process { node, boot, event } if self.boot(node) == Some(boot) => {
                    self.handle(node, boot, &event)?;
                }
                MachineEvent::Process { .. } => {}
                MachineEvent::Message { from, to, message } => self.deliver(from, to, *message)?,
                MachineEvent::Clocks { from, to, report } => {
                    if let Some(machine) = self.nodes.get_mut(to).filter(|machine| machine.is_up())
                    {
                        machine
                            .clock
                            .receive(self.queue.now(), node_id(from), report);
                    }
                }
                MachineEvent::Start { node } => self.start(node)?,
                MachineEvent::Crash { node, down_ns } => self.crash(node, down_ns),
            }
        }
        Ok(())
    }

    fn crash(&mut self, node: usize, down_ns: u64) {
        if let Some(machine) = self.nodes.get_mut(node).filter(|machine| machine.is_up()) {
            self.crash_catalogs
                .extend(machine.catalog().map(|catalog| (node, catalog)));
            machine.crash();
            self.queue.after(down_ns, MachineEvent::Start { node });
            self.note(format_args!("crash n{}", node + 1));
        }
    }

    fn start(&mut self, node: usize) -> CheckerResult {
        let now = self.now();
        let can_start =
            |machine: &&mut SimNode| !machine.is_up() && !self.powered_off.contains(&node);
        let Some(machine) = self.nodes.get_mut(node).filter(can_start) else {
            return Ok(());
        };
        for observation in machine.take_recovered() {
            self.checker.observe(now, node, observation)?;
        }
        machine.start(now).map_err(|error| {
            Violation::new(
                "open",
                now,
                format!("n{} failed to restart: {error}", node + 1),
            )
        })?;
        let boot = machine.boot;
        for event in [ProcessEvent::Tick, ProcessEvent::SendClocks] {
            self.queue
                .after(0, MachineEvent::Process { node, boot, event });
        }
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let announcement = Some(VersionAnnouncement::default());
            self.push(
                node,
                0,
                Input::VersionAnnounced {
                    node: node_id(other),
                    announcement,
                },
            )?;
        }
        Ok(())
    }

    fn handle(&mut self, node: usize, boot: u64, event: &ProcessEvent) -> CheckerResult {
        let (now, node_count) = (self.now(), self.nodes.len());
        let Some(machine) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        match *event {
            ProcessEvent::Tick => {
                self.queue.after(
                    machine.tick_ns(),
                    MachineEvent::Process {
                        node,
                        boot,
                        event: ProcessEvent::Tick,
                    },
                );
                machine.disk.hold_background_reads(true);
                (0..machine.core_count()).try_for_each(|core| self.push(node, core, Input::Tick))
            }
            ProcessEvent::SendClocks => {
                self.queue.after(
                    SEC,
                    MachineEvent::Process {
                        node,
                        boot,
                        event: ProcessEvent::SendClocks,
                    },
                );
                machine.clock.refresh(now);
                let report = machine.clock.build_message(now);
                for to in (0..node_count).filter(|to| *to != node) {
                    if let Some(at) = self.network.send(now, node, to).first {
                        self.queue.at(
                            at,
                            MachineEvent::Clocks {
                                from: node,
                                to,
                                report,
                            },
                        );
                    }
                }
                Ok(())
            }
            ProcessEvent::WriteDone { core } => {
                let mut out = Outputs::default();
                machine.finish_write(core, now, &mut out);
                self.route(node, core, out)?;
                self.drive(node, core)
            }
            ProcessEvent::Wake { core } => {
                machine.on_wakeup(core);
                self.drive(node, core)
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, mut message: PeerMessage) -> CheckerResult {
        let Some((machine, catalog)) = self.nodes.get(to).zip(self.catalog(to)) else {
            return Ok(());
        };
        let receiver_level = machine.feature_level();
        Link {
            from,
            to,
            receiver_level,
        }
        .transmit(self.now(), &mut message)?;

        let (core, message) = core_routing::incoming(message, &catalog, machine.core_count());
        if self.trace.is_enabled() {
            let text = self.trace.format_message(&message);
            self.note(format_args!("deliver n{}->n{} {text}", from + 1, to + 1));
        }
        self.push(
            to,
            core,
            Input::Peer {
                from: node_id(from),
                message,
            },
        )
    }

    fn push(&mut self, node: usize, core: usize, input: Input) -> CheckerResult {
        if self
            .nodes
            .get_mut(node)
            .is_some_and(|machine| machine.push(core, input))
        {
            self.drive(node, core)?;
        }
        Ok(())
    }

    /// Runs a core until it is idle or waits for its disk.
    fn drive(&mut self, node: usize, core: usize) -> CheckerResult {
        let now = self.now();
        while let Some(machine) = self.nodes.get_mut(node) {
            let (mut out, boot) = (Outputs::default(), machine.boot);
            let step = machine.advance(core, now, &mut out);
            let next = match step {
                NextCoreStep::Idle => machine
                    .wake_after_ns(core, now)
                    .map(|ns| (ns, ProcessEvent::Wake { core })),
                NextCoreStep::Write(ns) => Some((ns, ProcessEvent::WriteDone { core })),
                NextCoreStep::Continue | NextCoreStep::Stop => None,
            };
            if let Some((ns, event)) = next {
                self.queue
                    .after(ns, MachineEvent::Process { node, boot, event });
            }
            let reached = MarkSet::take_recent();
            self.route(node, core, out)?;
            self.strike_at(node, reached);
            match step {
                NextCoreStep::Continue => {}
                NextCoreStep::Idle | NextCoreStep::Write(_) => break,
                NextCoreStep::Stop => {
                    return Err(Violation::new(
                        "damage",
                        now,
                        format!("a core of n{} has stopped", node + 1),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Crashes `node` briefly, before its pending write completes, if one of the marks is a target.
    fn strike_at(&mut self, node: usize, reached: MarkSet) {
        if self.strikes_left > 0
            && let Some(mark) = self.aim.strike(self.now(), reached)
        {
            self.strikes_left -= 1;
            self.note(format_args!("strike n{} at {mark:?}", node + 1));
            self.crash_after(0, node, STRIKE_DOWN_NS);
        }
    }

    fn route(&mut self, node: usize, core: usize, out: Outputs) -> CheckerResult {
        let now = self.now();
        for (to, message) in out.messages {
            self.send(
                node,
                node_index(to),
                core_routing::outgoing(message, u64::try_from(core).unwrap_or(0)),
            );
        }
        for (id, result) in out.replies {
            self.note(format_args!("response {id:?}: {result:?}"));
            self.responses.insert(id, result);
        }
        for read in out.reads {
            let sharding = self
                .catalog(node)
                .and_then(|catalog| catalog.sharding_of(read.keyspace));
            if let Some((machine, sharding)) = self.nodes.get(node).zip(sharding) {
                self.responses.insert(
                    read.id,
                    machine
                        .serve_read(core, &read, sharding)
                        .map(Response::Read),
                );
            }
        }
        for observation in out.observations {
            self.note(format_args!("observe n{} {observation:?}", node + 1));
            self.checker.observe(now, node, observation)?;
        }
        for notice in out.notices {
            self.note(format_args!("notice n{} {notice:?}", node + 1));
            if let OperatorNotice::Damaged { detail } = notice
                && self.checker.is_survivor(node)
            {
                return Err(Violation::new(
                    "damage",
                    now,
                    format!("n{} reported damaged data: {detail}", node + 1),
                ));
            }
        }
        if let Some((catalog, machine)) = out.catalog.as_ref().zip(self.nodes.get_mut(node)) {
            machine.clock.set_members(catalog.nodes.keys().copied());
            self.checker.observe_catalog(catalog);
        }
        let shared = [
            out.is_rolled_back.then_some(Input::StoreRolledBack),
            out.store_validity.map(Input::StoreValidity),
            out.peer_routes.map(Input::PeerRoutes),
            out.catalog.map(Input::Catalog),
        ];
        for input in shared.into_iter().flatten().filter(|_| core == 0) {
            let cores = self.nodes.get(node).map_or(0, SimNode::core_count);
            (1..cores).try_for_each(|other| self.push(node, other, input.clone()))?;
        }
        out.peer_reads
            .into_iter()
            .try_for_each(|read| self.serve_peer_read(node, core, read))
    }

    fn serve_peer_read(&mut self, node: usize, core: usize, read: ReleasedRead) -> CheckerResult {
        let sharding = self
            .catalog(node)
            .and_then(|catalog| catalog.sharding_of(read.keyspace));
        let Some((machine, sharding)) = self.nodes.get(node).zip(sharding) else {
            return Ok(());
        };

        let (result, read) = (
            Box::new(machine.serve_read(core, &read, sharding)),
            Box::new(read),
        );
        self.push(node, core, Input::ReadFinished { read, result })
    }

    fn send(&mut self, from: usize, to: usize, message: PeerMessage) {
        let message = Box::new(message);
        if from == to {
            return self
                .queue
                .after(20_000, MachineEvent::Message { from, to, message });
        }
        let arrivals = self.network.send(self.queue.now(), from, to);
        if let Some(at) = arrivals.second {
            self.queue.at(
                at,
                MachineEvent::Message {
                    from,
                    to,
                    message: message.clone(),
                },
            );
        }
        if let Some(at) = arrivals.first {
            self.queue
                .at(at, MachineEvent::Message { from, to, message });
        }
    }
}
