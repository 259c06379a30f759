//! Advances a scripted cluster: its time, the turns of its cores, and the delivery of messages.

use std::sync::Arc;

use meridian_storage::{Durability, Engine};

use super::node::{node_id, node_index};
use super::script::{Envelope, Pace, Route, Script};
use super::{ScriptedCluster, TICK_MS};
use crate::api::core_routing;
use crate::api::request::Response;
use crate::marks::{Mark, MarkSet};
use crate::{Input, Outputs};

impl<S: Script> ScriptedCluster<S> {
    /// Advances the time by the whole steps that fit in `ms`, and delivers the messages after each.
    pub fn run(&mut self, ms: u64) {
        let steps = match S::PACE {
            Pace::Ticks => ms / TICK_MS,
            Pace::Milliseconds => ms,
        };
        for _ in 0..steps {
            self.step();
        }
    }

    pub(super) fn step(&mut self) {
        match S::PACE {
            Pace::Ticks => {
                self.advance(TICK_MS);
                (0..self.nodes.len()).for_each(|node| self.input(node, Input::Tick));
            }
            Pace::Milliseconds => {
                self.deliver_all();
                self.advance(1);
                (0..self.nodes.len()).for_each(|node| self.run_timers(node));
            }
        }
        self.deliver_all();
    }

    fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        while let Some(due) = self
            .in_flight
            .first_entry()
            .filter(|next| *next.key() <= self.now_ms)
        {
            self.messages.extend(due.remove());
        }
    }

    fn run_timers(&mut self, node: usize) {
        self.nodes[node].drift();
        let now = self.clock(node);
        let machine = &mut self.nodes[node];
        let Some(core) = &mut machine.core else {
            return;
        };

        if now.mono_ns >= machine.tick_due_ns {
            machine.tick_due_ns = now.after_ms(TICK_MS);
            self.script.on_tick(self.now_ms, node, core);
            self.input(node, Input::Tick);
        } else if core
            .next_wakeup_ns()
            .is_some_and(|due_ns| due_ns <= now.mono_ns)
        {
            self.wake(node);
        }
    }

    /// Delivers the messages that have arrived, and those that they cause without delay.
    pub fn deliver_all(&mut self) {
        while self.deliver_one() {}
    }

    /// Delivers or intercepts the oldest arrived message. Returns `false` if there is none.
    pub fn deliver_one(&mut self) -> bool {
        let Some(envelope) = self.messages.pop_front() else {
            return false;
        };
        if self.script.intercepts(&envelope) {
            self.intercepted.push(envelope);
        } else {
            self.deliver(envelope);
        }
        true
    }

    /// Delivers the intercepted messages that match `filter`.
    pub fn release(&mut self, filter: impl Fn(&Envelope) -> bool) {
        let released: Vec<Envelope> = self
            .intercepted
            .extract_if(.., |envelope| filter(envelope))
            .collect();
        for envelope in released {
            self.deliver(envelope);
        }
    }

    /// Passes a message to its receiver.
    pub fn deliver(&mut self, mut envelope: Envelope) {
        self.script.on_delivery(self.now_ms, &mut envelope);
        let Envelope { from, to, message } = envelope;
        self.input(
            to,
            Input::Peer {
                from: node_id(from),
                message,
            },
        );
    }

    /// Passes an input to a node, and runs the node until it is idle. A stopped node ignores it.
    pub fn input(&mut self, node: usize, input: Input) {
        for (core, input) in self.nodes[node].distribute(input) {
            self.drive(node, core, vec![input], usize::MAX);
        }
    }

    /// Runs a node until it is idle, without an input.
    pub fn wake(&mut self, node: usize) {
        for core in 0..self.nodes[node].core_count() {
            self.drive(node, core, Vec::new(), usize::MAX);
        }
    }

    /// Passes `inputs` together to one core of a node, as if they had arrived during a disk write,
    /// and runs at most `turns_max` turns. Returns the durability of the last turn's batch.
    pub fn drive(
        &mut self,
        node: usize,
        index: usize,
        inputs: Vec<Input>,
        turns_max: usize,
    ) -> Option<Durability> {
        let now = self.clock(node);
        let mut out = Outputs::default();
        let core = self.nodes[node].core_mut(index)?;
        MarkSet::take_recent();
        for input in inputs {
            core.step(now, input, &mut out);
        }

        let mut last = None;
        for _ in 0..turns_max {
            let Some(durability) = self.run_turn(node, index, &mut out) else {
                break;
            };
            last = Some(durability);
        }

        if reaches(self.crash_at) {
            self.crash(node);
        } else {
            self.route_outputs(node, index, out);
        }
        last
    }

    /// Runs one turn and writes its batch. Returns `None` if the core is idle or crashes.
    fn run_turn(&mut self, node: usize, index: usize, out: &mut Outputs) -> Option<Durability> {
        if reaches(self.crash_at) {
            return None;
        }
        let now = self.clock(node);
        let machine = &mut self.nodes[node];
        let turn = machine.core_mut(index)?.turn(now, out)?;
        self.turn_bytes_max = self.turn_bytes_max.max(turn.batch.size_bytes());

        if reaches(self.crash_at) {
            return None;
        }
        if turn.durability == Durability::Synced && machine.crashes_at_fsync() {
            machine.core = None;
            return None;
        }
        if let Err(error) = machine.engine.write(&turn.batch, turn.durability) {
            machine.core = None;
            self.script.on_failure(self.now_ms, node, &error);
            return None;
        }

        machine.core_mut(index)?.on_batch_written(now, out);
        Some(turn.durability)
    }

    fn crash(&mut self, node: usize) {
        self.crash_at = None;
        self.crashed = Some(node);
        self.messages.retain(|envelope| envelope.to != node);

        let machine = &mut self.nodes[node];
        machine.core = None;
        machine.engine = Arc::new(machine.engine.durable_copy());
    }

    fn route_outputs(&mut self, node: usize, index: usize, mut out: Outputs) {
        if let Some(core) = self.nodes[node].core_mut(index) {
            for read in &out.reads {
                let result = core.serve_released_read(read, core.node.sharding(read.keyspace));
                out.replies.push((read.id, result.map(Response::Read)));
            }
            for read in std::mem::take(&mut out.peer_reads) {
                let result = core.serve_released_read(&read, core.node.sharding(read.keyspace));
                let (read, result) = (Box::new(read), Box::new(result));
                core.step(
                    core.node.now,
                    Input::ReadFinished { read, result },
                    &mut out,
                );
            }
        }
        for (id, result) in out.replies.drain(..) {
            if self.responses.insert(id, result).is_some() {
                self.script.on_failure(
                    self.now_ms,
                    node,
                    &format_args!("{id:?} got two responses"),
                );
            }
        }

        for (to, message) in out.messages.drain(..) {
            let message = core_routing::outgoing(message, u64::try_from(index).unwrap_or(0));
            self.route(Envelope {
                from: node,
                to: node_index(to),
                message,
            });
        }
        self.script.on_outputs(self.now_ms, node, &out);

        let shared = [
            out.catalog.map(Input::Catalog),
            out.store_validity.map(Input::StoreValidity),
        ];
        for input in shared.into_iter().flatten().filter(|_| index == 0) {
            for other in 1..self.nodes[node].core_count() {
                self.drive(node, other, vec![input.clone()], usize::MAX);
            }
        }
    }

    fn route(&mut self, envelope: Envelope) {
        let route = self.script.route(self.now_ms, &self.nodes, &envelope);

        // The catalog may name a node that the caller has not added yet.
        let (from, to) = (envelope.from, envelope.to);
        let is_cut = to >= self.nodes.len()
            || self.isolated[from]
            || self.isolated[to]
            || self.blocked_links.contains(&(from, to));
        if is_cut && from != to {
            return;
        }

        match route {
            Route::After(0) => self.messages.push_back(envelope),
            Route::After(ms) => self
                .in_flight
                .entry(self.now_ms + ms)
                .or_default()
                .push(envelope),
            Route::Intercept => self.intercepted.push(envelope),
            Route::Drop => {}
        }
    }
}

fn reaches(crash_at: Option<Mark>) -> bool {
    crash_at.is_some_and(|mark| MarkSet::recent().contains(mark))
}
