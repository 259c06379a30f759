//! The simulator's event loop: dispatches each event to its handler and drives the cores.

use meridian_core::Input;
use meridian_core::api::core_routing;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{DriverRequest, Request};
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};

use super::Cluster;
use super::client_events::{CallId, ClientEvent, Signal};
use super::event::Event;
use super::node_disks::node_disks;
use super::reads::{ReadTask, serve_delayed_reads};
use crate::checkers::residency::check_foreign_message;
use crate::node::NextCoreStep;
use crate::rng::{MS, RandomDraws};
use crate::violation::{CheckerResult, Violation};
use crate::wire::Link;

/// The interval between two audits of a node. Each one reads all its records.
const AUDIT_INTERVAL_NS: u64 = 3_000 * MS;

impl Cluster {
    /// Starts every machine. In a run with upgrades, they have the previous release.
    pub(crate) fn start_nodes(&mut self) -> CheckerResult {
        let old = self
            .nodes
            .members()
            .filter(|_| self.scenario.mixed_versions);
        for node in old.collect::<Vec<_>>() {
            if let Some(machine) = self.nodes.get_mut(node) {
                machine.set_feature_level(FeatureLevel::FLOOR);
            }
        }
        (0..self.nodes.len()).try_for_each(|node| self.start_node(node))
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

            let paused = event.node().filter(|node| self.is_paused(*node));
            if let Some(&until) = paused.and_then(|node| self.paused.get(&node)) {
                self.queue.at(until, event);
            } else if let Some(event) = self.dispatch(event)? {
                return Ok(event);
            }
        }
    }

    fn dispatch(&mut self, event: Event) -> Result<Option<ClientEvent>, Box<Violation>> {
        if self.trace.is_enabled() {
            event.record(&mut self.trace, self.queue.now());
        }

        match event {
            Event::Tick { node, boot } => return Ok(self.begin_tick(node, boot)),
            Event::Deliver { from, to, message } => self.on_message(from, to, *message)?,

            Event::WriteDone { node, boot, core } => self.on_write_done(node, boot, core)?,
            Event::WakeCore { node, boot, core } => self.on_core_wake(node, boot, core)?,
            Event::ServeRead { node, boot, read } => {
                let (core, read) = *read;
                ReadTask {
                    node,
                    boot,
                    core,
                    read,
                }
                .serve(self)?;
            }
            Event::SendClocks { node, boot } => self.send_clock_reports(node, boot),
            Event::ClockReport {
                from,
                to,
                report: (report, passed_ms),
            } => self.on_clock_report(from, to, report, passed_ms),

            Event::SkipHour => {
                self.skip_hour();
                return Ok(Some(ClientEvent::Signal(Signal::HourSkipped)));
            }
            Event::Nemesis => self.inject_random_fault(),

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
        let is_damaged = self.damage.current == Some(node) || self.damage.is_permanent(node);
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
        self.stale_disks
            .record_start(&self.nodes, &self.network, now, node);
        let phase = self.rng.between(0, tick);
        self.queue.after(phase, Event::Tick { node, boot });
        self.queue.after(phase, Event::SendClocks { node, boot });
        for core in 0..cores {
            self.drive_core(node, core)?;
        }
        self.connect_peers(node)?;

        // The cores initially assume that their disk is healthy.
        let condition = self.nodes.advertised_condition(node);
        if condition == NodeCondition::Healthy {
            return Ok(());
        }
        self.notify_condition(node, node, condition)
    }

    /// Connects a newly started node to its peers. Both ends of each link announce the feature level that they support.
    fn connect_peers(&mut self, node: usize) -> CheckerResult {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if !self.nodes.is_up(other) {
                continue;
            }
            for (to, from) in [(other, node), (node, other)] {
                let announcement = self.nodes.get(from).map(|machine| VersionAnnouncement {
                    level: machine.feature_level(),
                    ..VersionAnnouncement::default()
                });
                let node = self.nodes.id_of(from);
                self.push_input(to, 0, Input::VersionAnnounced { node, announcement })?;
            }
        }
        Ok(())
    }

    fn on_message(&mut self, from: usize, to: usize, mut message: PeerMessage) -> CheckerResult {
        if self.is_dropped(from, to, &message) {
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

        if self
            .foreign_zones
            .contains(&self.scenario.topology.zone_of(to))
        {
            check_foreign_message(self.now(), to, &message)?;
        }
        if let PeerMessage::Forward { request, .. } = &message {
            self.stats.requests.record(request);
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

    /// Returns whether a connection would not deliver `message`: its sender is retired, or the receiver has had it before a restart.
    fn is_dropped(&mut self, from: usize, to: usize, message: &PeerMessage) -> bool {
        let Some((machine, catalog)) = self.nodes.get(to).zip(self.nodes.catalog_of(to)) else {
            return false;
        };
        let (sender, scenario) = (self.nodes.id_of(from), &self.scenario);
        let rejects_removed =
            scenario.retirement.is_some() && !scenario.injected_bugs.accept_retired_zone.is_on();
        rejects_removed && catalog.has_removed(sender)
            || self
                .forwards
                .is_repeated_after_restart(sender, (machine.id, machine.boot), message)
    }

    /// Schedules the next tick. The workloads see this one before the cores do.
    fn begin_tick(&mut self, node: usize, boot: u64) -> Option<ClientEvent> {
        self.nodes.live_cores(node, boot)?;
        let tick_ns = self.nodes.get(node)?.tick_ns();
        self.queue.after(tick_ns, Event::Tick { node, boot });
        self.stale_disks
            .prune(&self.nodes, &self.network, self.queue.now(), node);

        self.ticking = Some((node, boot));
        Some(ClientEvent::Signal(Signal::Tick(node)))
    }

    fn finish_tick(&mut self, node: usize, boot: u64) -> CheckerResult {
        self.probe_disk(node)?;
        if let Some(machine) = self.nodes.get_mut(node) {
            let mut delays = self.wan.bandwidth.delays(self.queue.now(), node);
            for (zone, ms) in self.network.round_trips_ms(node) {
                delays.set_round_trip(crate::node::zone_id(zone), ms);
            }
            machine.set_link_delays(&delays);
            machine
                .disk
                .hold_background_reads(machine.disk_slowdown > 1 || self.lost_zones.is_active());
        }
        for core in 0..self.nodes.live_cores(node, boot).unwrap_or(0) {
            self.push_input(node, core, Input::Tick)?;
        }

        let machine = self.nodes.get(node).filter(|machine| machine.boot == boot);
        let audited = machine.filter(|machine| self.now() % AUDIT_INTERVAL_NS < machine.tick_ns());
        audited.map_or(Ok(()), |machine| machine.audit(self.queue.now()))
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
        self.stats.requests.record(&request.body);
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
        serve_delayed_reads(self, node, core)?;
        self.route_outputs(node, core)?;
        if self.zone_copies.is_active() {
            self.lost_zones
                .screen(self.zone_copies.check(now, &node_disks(&self.nodes)))?;
        }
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
                let now = self.now();
                if let Some(machine) = self.nodes.get_mut(node)
                    && let Some(ns) = machine.wake_after_ns(core, now)
                {
                    let boot = machine.boot;
                    self.queue.after(ns, Event::WakeCore { node, boot, core });
                }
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

    fn on_core_wake(&mut self, node: usize, boot: u64, core: usize) -> CheckerResult {
        if self.nodes.live_cores(node, boot).is_none() {
            return Ok(());
        }
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.on_wakeup(core);
        }
        self.drive_core(node, core)
    }
}
