//! The event loop: dispatches each event to its handler and drives the cores.

use meridian_core::Input;
use meridian_core::api::address;
use meridian_core::api::message::PeerMessage;
use meridian_core::api::output::ReleasedRead;
use meridian_core::api::request::{Request, Response};
use meridian_core::ids::RequestId;

use super::World;
use super::queued::Event;
use crate::sim::node::Next;
use crate::sim::operator;
use crate::sim::rng::{Draw, MS, Streams};
use crate::sim::violation::{Checked, Violation};

impl World {
    /// Starts every machine, and schedules the first events of the clients, the operator and the
    /// nemesis.
    pub(super) fn begin(&mut self) -> Checked {
        self.plan_releases();
        for node in 0..self.nodes.len() {
            self.start(node)?;
        }
        for client in 0..self.clients.len() {
            let pause = self.rng.between(0, 1000 * MS);
            self.queue.after(pause, Event::Wake { client });
        }
        for (number, (at, _)) in self.scenario.script.iter().enumerate() {
            self.queue.at(*at, Event::Stroke(number));
        }
        for (at, errand) in operator::plan(&self.scenario, Streams::new(self.scenario.seed)) {
            self.queue.at(at, Event::Operate { errand, attempt: 0 });
        }
        for client in 0..self.transactors.len() {
            let pause = self.rng.between(0, 1000 * MS);
            self.queue.after(pause, Event::Transact { client });
        }
        self.plan_backups();
        self.plan_counting();
        self.plan_locking();
        self.plan_caching();
        self.plan_loss_of_only_disk();
        self.plan_retiring();
        self.queue.at(self.nemesis.first_at(), Event::Strike);
        self.queue.at(self.scenario.duration_ns, Event::Heal);
        Ok(())
    }

    pub(super) fn handle(&mut self, event: Event) -> Checked {
        if let Some(until) = self.paused_until(&event) {
            self.queue.at(until, event);
            return Ok(());
        }
        if self.trace.on() {
            self.trace_event(&event);
        }
        self.happen(event)
    }

    fn happen(&mut self, event: Event) -> Checked {
        match event {
            Event::Tick { node, boot } => return self.tick(node, boot),
            Event::Deliver { from, to, message } => return self.receive(from, to, *message),
            Event::Arrive {
                node,
                id,
                timeout_ns,
                request,
            } => return self.arrive(node, id, timeout_ns, *request),
            Event::Written { node, boot, core } => return self.written(node, boot, core),
            Event::Due { node, boot, core } => return self.due(node, boot, core),
            Event::Serve { node, boot, read } => {
                let (core, read) = *read;
                return self.serve(node, boot, core, read);
            }
            Event::Answer { id, result } => self.answer(id, *result),
            Event::Wake { client } => self.wake(client),
            Event::Transact { client } => self.wake_transactor(client),
            Event::Count { counter } => self.count(counter),
            Event::Lock { locker } => self.lock(locker),
            Event::Cache { cache } => self.ask_for_cache(cache),
            Event::BackUp => self.back_up(),
            Event::Restore => return self.restore(),
            Event::Operate { errand, attempt } => self.operate(errand, attempt),
            Event::Silence { id } => self.silence(id),
            Event::Release { node } => self.change_release(node),
            Event::Clocks { node, boot } => self.tell_clocks(node, boot),
            Event::Heard {
                from,
                to,
                said: (said, passed_ms),
            } => self.hear_clocks(from, to, said, passed_ms),
            Event::Retire(step) => self.retire(step),
            Event::HourPasses => self.pass_an_hour(),
            Event::Strike => self.strike(),
            Event::Stroke(number) => self.stroke(number),
            Event::Undo(undo) => return self.undo(undo),
            Event::Heal => return self.heal(),
            Event::Poll => return self.poll(),
        }
        Ok(())
    }

    /// Starts a machine, unless it is already up, is not a member or has lost power permanently.
    pub(super) fn start(&mut self, node: usize) -> Checked {
        let now = self.queue.now();
        if !self.is_there(node) || self.without_power.contains(&node) {
            return Ok(());
        }
        let Some(machine) = self.nodes.get_mut(node).filter(|machine| !machine.is_up()) else {
            return Ok(());
        };
        let mut kept = machine.take_kept();
        self.watch(node, &mut kept)?;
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
        let (boot, cores, tick) = (machine.boot, machine.cores(), machine.tick_ns());
        self.observer.started(node);
        self.find_witnesses(node);
        let phase = self.rng.between(0, tick);
        self.queue.after(phase, Event::Tick { node, boot });
        self.queue.after(phase, Event::Clocks { node, boot });
        for core in 0..cores {
            self.drive(node, core)?;
        }
        self.announce(node)?;
        self.look_at_disk(node)
    }

    fn receive(&mut self, from: usize, to: usize, message: PeerMessage) -> Checked {
        if self.refuses(from, to) {
            return Ok(());
        }
        self.stats.messages += 1;
        self.hear_fitness(from, to)?;
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        let catalog = self.catalog_of(to);
        let catalog = catalog.as_deref().unwrap_or(&self.catalog);
        let (core, message) = address::incoming(message, catalog, cores);
        let from = self.id_of(from);
        self.input(to, core, Input::Peer { from, message })
    }

    fn tick(&mut self, node: usize, boot: u64) -> Checked {
        let Some(cores) = self.current(node, boot) else {
            return Ok(());
        };
        let tick = self
            .nodes
            .get(node)
            .map_or(MS, crate::sim::node::SimNode::tick_ns);
        self.queue.after(tick, Event::Tick { node, boot });
        self.follow_witnesses(node);
        self.tick_corruption(node)?;
        for core in 0..cores {
            self.input(node, core, Input::Tick)?;
        }
        Ok(())
    }

    /// Returns the number of cores of `node` if it is up and has not restarted since `boot`.
    pub(super) fn current(&self, node: usize, boot: u64) -> Option<usize> {
        self.nodes
            .get(node)
            .filter(|machine| machine.boot == boot && machine.is_up())
            .map(crate::sim::node::SimNode::cores)
    }

    fn arrive(&mut self, node: usize, id: u64, timeout_ns: u64, request: Request) -> Checked {
        if self.is_shut(node) {
            return Ok(());
        }
        let core = self.core_of(&request);
        let Some(request) = self.resolved(node, id, request) else {
            return Ok(());
        };
        let Some(machine) = self.nodes.get(node) else {
            return Ok(());
        };
        let deadline_ns = machine.clock.now(self.queue.now()).mono_ns + timeout_ns;
        self.input(
            node,
            core,
            Input::Request {
                id: RequestId(id),
                deadline_ns,
                request,
            },
        )
    }

    /// Returns the index of the core that serves the request's shard, which is the same on every
    /// node.
    pub(super) fn core_of(&self, request: &Request) -> usize {
        let shard = request.shard(&self.catalog);
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        usize::from(shard.0).checked_rem(cores).unwrap_or(0)
    }

    /// Drives a core until it is idle or waits for its disk.
    pub(super) fn drive(&mut self, node: usize, core: usize) -> Checked {
        let now = self.queue.now();
        loop {
            let Some(machine) = self.nodes.get_mut(node) else {
                return Ok(());
            };
            let next = machine.advance(core, now, &mut self.out);
            self.deliver(node, core)?;
            if !self.follow(node, core, next) {
                return Ok(());
            }
        }
    }

    fn written(&mut self, node: usize, boot: u64, core: usize) -> Checked {
        if self.current(node, boot).is_none() {
            return Ok(());
        }
        let now = self.queue.now();
        let Some(machine) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        let next = machine.written(core, now, &mut self.out);
        self.deliver(node, core)?;
        if self.follow(node, core, next) {
            self.drive(node, core)
        } else {
            Ok(())
        }
    }

    /// Schedules the action that a core has requested. Returns whether the core should be driven
    /// again immediately.
    fn follow(&mut self, node: usize, core: usize, next: Next) -> bool {
        match next {
            Next::Again => true,
            Next::Idle => {
                self.wake_later(node, core);
                false
            }
            Next::Write(ns) => {
                let boot = self.nodes.get(node).map_or(0, |machine| machine.boot);
                self.queue.after(ns, Event::Written { node, boot, core });
                false
            }
            Next::Stop => {
                self.crash(node, 500 * MS);
                false
            }
        }
    }

    /// Schedules a wake-up for an idle core that has a timer pending.
    fn wake_later(&mut self, node: usize, core: usize) {
        let now = self.queue.now();
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        let boot = machine.boot;
        if let Some(ns) = machine.wake_after_ns(core, now) {
            self.queue.after(ns, Event::Due { node, boot, core });
        }
    }

    fn due(&mut self, node: usize, boot: u64, core: usize) -> Checked {
        if self.current(node, boot).is_none() {
            return Ok(());
        }
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.wakes(core);
        }
        self.drive(node, core)
    }

    fn serve(&mut self, node: usize, boot: u64, core: usize, read: ReleasedRead) -> Checked {
        let machine = self.current(node, boot).and(self.nodes.get(node));
        let Some(machine) = machine else {
            return Ok(());
        };
        match machine.read_released(core, &read, self.scenario.shards) {
            Ok(answer) => self.reply(read.id.0, Ok(Response::Read(answer))),
            Err(error) => {
                let read = Box::new(read);
                return self.input(node, core, Input::ReadFailed { read, error });
            }
        }
        Ok(())
    }

    fn trace_event(&mut self, event: &Event) {
        let now = self.queue.now();
        match event {
            Event::Deliver { from, to, message } => {
                let shown = self.trace.show(message);
                self.trace.line(
                    now,
                    format_args!("deliver n{}->n{} {shown}", from + 1, to + 1),
                );
            }
            Event::Tick { node, boot } => self
                .trace
                .line(now, format_args!("tick n{} boot {boot}", node + 1)),
            Event::Written { node, boot, core } => {
                self.trace.line(
                    now,
                    format_args!("written n{} boot {boot} core {core}", node + 1),
                );
            }
            Event::Due { node, boot, core } => self.trace.line(
                now,
                format_args!("due n{} boot {boot} core {core}", node + 1),
            ),
            other @ (Event::Arrive { .. }
            | Event::Serve { .. }
            | Event::Answer { .. }
            | Event::Wake { .. }
            | Event::Transact { .. }
            | Event::Silence { .. }
            | Event::BackUp
            | Event::Count { .. }
            | Event::Lock { .. }
            | Event::Cache { .. }
            | Event::Restore
            | Event::Operate { .. }
            | Event::Release { .. }
            | Event::Clocks { .. }
            | Event::Heard { .. }
            | Event::Retire(_)
            | Event::HourPasses
            | Event::Strike
            | Event::Stroke(_)
            | Event::Undo(_)
            | Event::Heal
            | Event::Poll) => self.trace.line(now, format_args!("{other:?}")),
        }
    }
}
