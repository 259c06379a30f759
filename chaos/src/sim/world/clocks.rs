//! The exchange of clock reports between nodes, and the skipping of idle hours.

use super::World;
use super::queued::Event;
use crate::sim::rng::SEC;
use crate::sim::times::Said;

const HOUR_MS: u64 = 3_600_000;

impl World {
    /// Recomputes a node's cluster time and sends its clock report to every other node. Runs once
    /// per second on each node.
    pub(super) fn tell_clocks(&mut self, node: usize, boot: u64) {
        if self.current(node, boot).is_none() {
            return;
        }
        self.queue.after(SEC, Event::Clocks { node, boot });
        let now = self.queue.now();
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        machine.clock.look(now);
        let (from, said) = (node, (machine.clock.say(now), self.passed_ms));
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            if let Some(at) = self.network.send(now, from, to).first {
                self.queue.at(at, Event::Heard { from, to, said });
            }
        }
    }

    /// Delivers a clock report. A report that was sent before an hour was skipped is dropped,
    /// because no real message is delayed that long.
    pub(super) fn hear_clocks(&mut self, from: usize, to: usize, said: Said, passed_ms: u64) {
        if passed_ms != self.passed_ms {
            return;
        }
        let now = self.queue.now();
        let sender = self.id_of(from);
        if let Some(machine) = self.nodes.get_mut(to).filter(|machine| machine.is_up()) {
            machine.clock.hear(now, sender, said);
        }
    }

    /// Corrects all wall clocks if some node has no majority that agrees on the time.
    pub(super) fn mend_clocks(&mut self) {
        let now = self.queue.now();
        if self.nodes.iter().all(|machine| machine.clock.is_certain()) {
            return;
        }
        for machine in &mut self.nodes {
            machine.clock.mend(now, self.passed_ms);
        }
    }

    /// Advances all clocks by one hour, without simulating any events in it.
    pub(super) fn pass_an_hour(&mut self) {
        self.passed_ms += HOUR_MS;
        self.observer.time_passes(HOUR_MS);
        for machine in &mut self.nodes {
            machine.clock.skip(HOUR_MS);
        }
        self.locking
            .an_hour_passes(self.queue.now(), self.observer.lineage());
    }
}
