//! The simulator's event loop: dispatches each event to its handler and drives the cores.

use meridian_core::Input;
use meridian_core::api::core_routing;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{DriverRequest, Request};
use meridian_core::ids::RequestId;

use super::Cluster;
use super::client_events::{CallId, ClientEvent, Signal};
use super::event::Event;
use super::request_ids::{REBUILDS, SETTINGS};
use super::request_translation::translate;
use crate::node::NextCoreStep;
use crate::operator_plan;
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::violation::{CheckerResult, Violation};
use crate::wire::Link;

/// The interval between two audits of a node. Each one reads all its records.
const AUDIT_INTERVAL_NS: u64 = 3_000 * MS;

impl Cluster {
    /// Starts every machine, and schedules the first events of the clients, the operator and the
    /// fault injector.
    pub(crate) fn start_nodes(&mut self) -> CheckerResult {
        self.schedule_upgrades();
        for node in 0..self.nodes.len() {
            self.start_node(node)?;
        }

        for (number, (at, _)) in self.scenario.script.iter().enumerate() {
            self.queue.at(*at, Event::Scripted(number));
        }
        for (at, action) in
            operator_plan::plan_actions(&self.scenario, RngStreams::new(self.scenario.seed))
        {
            self.queue.at(at, Event::Operate { action, attempt: 0 });
        }

        self.schedule_wan_step();
        self.schedule_death_step();
        self.schedule_scrub_step();
        self.schedule_zone_disk_loss();
        self.schedule_lost_tail();
        self.schedule_zone_loss();

        Ok(())
    }

    /// Handles events until one is for a workload or the script.
    pub(crate) fn run_to_client_event(&mut self) -> Result<ClientEvent, Box<Violation>> {
        if let Some((node, boot)) = self.ticking.take() {
            self.finish_tick(node, boot)?;
        }

        loop {
            self.sync_machines();

            let Some(event) = self.queue.pop() else {
                let message = "the simulator ran out of events before the run finished".to_owned();
                return Err(Violation::new("liveness", self.now(), message));
            };
            self.stats.events += 1;

            if let Some(until) = self.paused_until(&event) {
                self.queue.at(until, event);
            } else if let Some(event) = self.dispatch(event)? {
                return Ok(event);
            }
        }
    }

    fn dispatch(&mut self, event: Event) -> Result<Option<ClientEvent>, Box<Violation>> {
        if self.trace.is_enabled() {
            self.trace_event(&event);
        }

        match event {
            Event::Tick { node, boot } => return Ok(self.begin_tick(node, boot)),
            Event::Deliver { from, to, message } => self.on_message(from, to, *message)?,
            Event::Request {
                node,
                id,
                timeout_ns,
                request,
            } => self.on_request(node, id, timeout_ns, *request)?,
            Event::WriteDone { node, boot, core } => self.on_write_done(node, boot, core)?,
            Event::WakeCore { node, boot, core } => self.on_core_wake(node, boot, core)?,
            Event::ServeRead { node, boot, read } => {
                let (core, read) = *read;
                self.serve_read(node, boot, core, read)?;
            }
            Event::Response { id, .. } if id >> 32 == SETTINGS => {}
            Event::Response { id, result } if id >> 32 == REBUILDS => {
                self.on_rebuild_response(id, result.is_ok());
            }
            Event::Response { id, result } => self.on_operator_result(id, Some(*result)),
            Event::Operate { action, attempt } => self.run_operator_action(action, attempt),
            Event::Timeout { id } => self.on_operator_result(id, None),
            Event::SwitchRelease { node } => self.switch_release(node),
            Event::SendClocks { node, boot } => self.send_clock_reports(node, boot),
            Event::ClockReport {
                from,
                to,
                report: (report, passed_ms),
            } => self.on_clock_report(from, to, report, passed_ms),
            Event::Retire(step) => self.run_retire_step(step),
            Event::SkipHour => {
                self.skip_hour();
                return Ok(Some(ClientEvent::Signal(Signal::HourSkipped)));
            }
            Event::Nemesis => self.inject_random_fault(),
            Event::Scripted(number) => self.run_scripted_fault(number),
            Event::Fault(undo) => self.apply_fault_step(undo)?,
            Event::Client(event) => return Ok(Some(event)),
        }
        Ok(None)
    }

    /// Starts a machine, unless it is already up, is not a member or has no power.
    pub(crate) fn start_node(&mut self, node: usize) -> CheckerResult {
        let now = self.queue.now();
        if !self.nodes.is_member(node) || self.powered_off.contains(&node) {
            return Ok(());
        }
        let Some(machine) = self.nodes.get_mut(node).filter(|machine| !machine.is_up()) else {
            return Ok(());
        };
        let mut unreported = machine.take_recovered();
        self.record_observations(node, &mut unreported)?;
        let is_damaged = self.has_damaged_files(node);
        let Some(machine) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        let mut started = machine.start(now);
        if is_damaged
            && started
                .as_ref()
                .is_err_and(|error| error.contains("not applied yet"))
        {
            // A node must refuse to start if it cannot read a log entry that it has acknowledged.
            // Simulate an operator who restores the file.
            machine.restore_value_files();
            started = machine.start(now);
        }
        started.map_err(|error| {
            Violation::new(
                "open",
                now,
                format!("node {} failed to restart: {error}", machine.id),
            )
        })?;
        let (boot, cores, tick) = (machine.boot, machine.core_count(), machine.tick_ns());
        // The node may have stored a catalog and crashed before it could publish it.
        if let Some(catalog) = machine.catalog().filter(|catalog| catalog.revision > 0) {
            self.observe_catalog(node, &catalog)?;
        }
        self.observer.record_restart(node);
        self.find_informed_peers(node);
        let phase = self.rng.between(0, tick);
        self.queue.after(phase, Event::Tick { node, boot });
        self.queue.after(phase, Event::SendClocks { node, boot });
        for core in 0..cores {
            self.drive_core(node, core)?;
        }
        self.connect_peers(node)?;
        self.report_initial_condition(node)
    }

    fn on_message(&mut self, from: usize, to: usize, mut message: PeerMessage) -> CheckerResult {
        if self.is_peer_rejected(from, to) || self.is_repeated_after_restart(from, to, &message) {
            return Ok(());
        }
        if self.scenario.topology.zone_of(from) == self.scenario.topology.zone_of(to) {
            self.aimed.last_senders.insert(to, from);
        }
        if let Some(machine) = self.nodes.get(to).filter(|machine| machine.is_up()) {
            let receiver_level = machine.feature_level();
            Link {
                from,
                to,
                receiver_level,
            }
            .transmit(self.queue.now(), &mut message)?;
        }

        self.stats.messages += 1;
        self.receive_condition(from, to)?;
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        let catalog = self.nodes.catalog_of(to);
        let catalog = catalog.as_deref().unwrap_or(&self.catalog);
        let (core, message) = core_routing::incoming(message, catalog, cores);
        let from = self.nodes.id_of(from);
        self.push_input(to, core, Input::Peer { from, message })
    }

    fn is_repeated_after_restart(&mut self, from: usize, to: usize, message: &PeerMessage) -> bool {
        let Some(machine) = self.nodes.get(to).filter(|machine| machine.is_up()) else {
            return false;
        };
        let (sender, receiver) = (self.nodes.id_of(from), (self.nodes.id_of(to), machine.boot));
        self.forwards
            .is_repeated_after_restart(sender, receiver, message)
    }

    /// Schedules the next tick. The workloads see this one before the cores do.
    fn begin_tick(&mut self, node: usize, boot: u64) -> Option<ClientEvent> {
        self.nodes.live_cores(node, boot)?;
        let tick_ns = self.nodes.get(node)?.tick_ns();
        self.queue.after(tick_ns, Event::Tick { node, boot });
        self.prune_informed_peers(node);

        self.ticking = Some((node, boot));
        Some(ClientEvent::Signal(Signal::Tick(node)))
    }

    fn finish_tick(&mut self, node: usize, boot: u64) -> CheckerResult {
        self.tick_corruption(node)?;
        self.tick_quota(node);
        self.tick_load(node);
        self.probe_disk(node)?;
        if let Some(machine) = self.nodes.get_mut(node) {
            let mut delays = self.wan.bandwidth.delays(self.queue.now(), node);
            for (zone, ms) in self.network.round_trips_ms(node) {
                delays.set_round_trip(crate::node::zone_id(zone), ms);
            }
            machine.set_link_delays(&delays);
            machine
                .disk
                .hold_background_reads(machine.disk_slowdown > 1);
        }
        for core in 0..self.nodes.live_cores(node, boot).unwrap_or(0) {
            self.push_input(node, core, Input::Tick)?;
        }

        let machine = self.nodes.get(node).filter(|machine| machine.boot == boot);
        let audited = machine.filter(|_| self.is_audit_due(node));
        audited.map_or(Ok(()), |machine| machine.audit(self.queue.now()))
    }

    /// Returns whether this is the first tick of `node` in an interval between two audits.
    fn is_audit_due(&self, node: usize) -> bool {
        let tick_ns = self
            .nodes
            .get(node)
            .map_or(0, crate::node::SimNode::tick_ns);
        self.queue.now() % AUDIT_INTERVAL_NS < tick_ns
    }

    fn on_request(
        &mut self,
        node: usize,
        id: u64,
        timeout_ns: u64,
        request: Request,
    ) -> CheckerResult {
        if self.is_dropping_requests(node) {
            return Ok(());
        }
        let Some((request, _)) = translate(self, node, CallId(RequestId(id)), request) else {
            return Ok(());
        };

        let core = self.core_for_request(node, &request.body);
        let zone = crate::node::zone_id(self.scenario.topology.zone_of(node));
        self.observer.record_request(id, &request.body, zone);
        self.submit(node, core, CallId(RequestId(id)), timeout_ns, request)
    }

    /// Passes a request to a core.
    pub(crate) fn submit(
        &mut self,
        node: usize,
        core: usize,
        id: CallId,
        timeout_ns: u64,
        request: DriverRequest,
    ) -> CheckerResult {
        let Some(machine) = self.nodes.get(node) else {
            return Ok(());
        };
        let deadline_ns = machine.clock.now(self.queue.now()).mono_ns + timeout_ns;
        self.push_input(
            node,
            core,
            Input::Request {
                id: id.0,
                deadline_ns,
                request,
            },
        )
    }

    /// Returns the index of the core that serves the request's shard, according to the catalog of `node`.
    pub(crate) fn core_for_request(&self, node: usize, request: &Request) -> usize {
        let catalog = self
            .nodes
            .catalog_of(node)
            .filter(|catalog| catalog.revision > 0);
        let shard = request.shard(catalog.as_deref().unwrap_or(&self.catalog));
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        usize::from(shard.0).checked_rem(cores).unwrap_or(0)
    }

    /// Drives a core until it is idle or waits for its disk.
    pub(crate) fn drive_core(&mut self, node: usize, core: usize) -> CheckerResult {
        let now = self.queue.now();
        loop {
            let Some(machine) = self.nodes.get_mut(node) else {
                return Ok(());
            };
            let next = machine.advance(core, now, &mut self.out);
            self.route_outputs(node, core)?;
            if !self.schedule_next(node, core, next) {
                return Ok(());
            }
        }
    }

    fn on_write_done(&mut self, node: usize, boot: u64, core: usize) -> CheckerResult {
        if self.nodes.live_cores(node, boot).is_none() {
            return Ok(());
        }
        let now = self.queue.now();
        let Some(machine) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        let next = machine.finish_write(core, now, &mut self.out);
        self.serve_delayed_reads(node, core)?;
        self.route_outputs(node, core)?;
        self.check_zone_copies()?;
        if self.schedule_next(node, core, next) {
            self.drive_core(node, core)
        } else {
            Ok(())
        }
    }

    /// Schedules what a core needs next: a timer, the completion of its disk write, or a restart of
    /// its node. Returns whether the core should be driven again immediately.
    fn schedule_next(&mut self, node: usize, core: usize, next: NextCoreStep) -> bool {
        match next {
            NextCoreStep::Continue => true,
            NextCoreStep::Idle => {
                self.schedule_core_wake(node, core);
                false
            }
            NextCoreStep::Write(ns) => {
                let boot = self.nodes.get(node).map_or(0, |machine| machine.boot);
                self.queue.after(ns, Event::WriteDone { node, boot, core });
                false
            }
            NextCoreStep::Stop => {
                self.crash(node, 500 * MS);
                false
            }
        }
    }

    /// Schedules a wake-up for an idle core that has a timer pending.
    fn schedule_core_wake(&mut self, node: usize, core: usize) {
        let now = self.queue.now();
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        let boot = machine.boot;
        if let Some(ns) = machine.wake_after_ns(core, now) {
            self.queue.after(ns, Event::WakeCore { node, boot, core });
        }
    }

    fn on_core_wake(&mut self, node: usize, boot: u64, core: usize) -> CheckerResult {
        if self.nodes.live_cores(node, boot).is_none() {
            return Ok(());
        }
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.on_wakeup(core);
        }
        self.drive_core(node, core)
    }

    fn trace_event(&mut self, event: &Event) {
        let now = self.queue.now();
        match event {
            Event::Deliver { from, to, message } => {
                let text = self.trace.format_message(message);
                self.trace.record(
                    now,
                    format_args!("deliver n{}->n{} {text}", from + 1, to + 1),
                );
            }
            Event::Tick { node, boot } => self
                .trace
                .record(now, format_args!("tick n{} boot {boot}", node + 1)),
            Event::WriteDone { node, boot, core } => {
                self.trace.record(
                    now,
                    format_args!("written n{} boot {boot} core {core}", node + 1),
                );
            }
            Event::WakeCore { node, boot, core } => self.trace.record(
                now,
                format_args!("due n{} boot {boot} core {core}", node + 1),
            ),
            Event::Request {
                node,
                id,
                timeout_ns,
                request,
            } => {
                let (node, text) = (node + 1, self.trace.format_payload(request));
                self.trace.record(
                    now,
                    format_args!("request {id} n{node} timeout_ns={timeout_ns} {text}"),
                );
            }
            Event::Response { id, result } => {
                let (is_ok, text) = (result.is_ok(), self.trace.format_payload(result));
                self.trace
                    .record(now, format_args!("response {id} ok={is_ok} {text}"));
            }
            other @ (Event::ServeRead { .. }
            | Event::Timeout { .. }
            | Event::Operate { .. }
            | Event::SwitchRelease { .. }
            | Event::SendClocks { .. }
            | Event::ClockReport { .. }
            | Event::Retire(_)
            | Event::SkipHour
            | Event::Nemesis
            | Event::Scripted(_)
            | Event::Fault(_)
            | Event::Client(_)) => self.trace.record(now, format_args!("{other:?}")),
        }
    }
}
