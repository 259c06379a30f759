//! What machines tell one another of their clocks, and hours in which nothing happens.

use super::World;
use super::queued::Event;
use crate::sim::rng::SEC;
use crate::sim::times::Said;

const HOUR_MS: u64 = 3_600_000;

impl World {
    /// Once a second each node agrees anew on the time, and says to every other what its own clocks read.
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

    /// What was on its way when hours began to pass is lost: no message takes that long.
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

    /// Clocks of which no majority agrees are set right.
    pub(super) fn mend_clocks(&mut self) {
        let now = self.queue.now();
        if self.nodes.iter().all(|machine| machine.clock.is_certain()) {
            return;
        }
        for machine in &mut self.nodes {
            machine.clock.mend(now, self.passed_ms);
        }
    }

    /// An hour passes in which nothing happens, on all clocks alike.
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
