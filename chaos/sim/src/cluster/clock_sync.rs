//! Simulates the exchange of clock readings by which nodes agree on the time, and advances all
//! clocks over idle hours that are not simulated.

use super::Cluster;
use super::event::Event;
use crate::cluster_clock::ClockMessage;
use crate::rng::SEC;

const HOUR_MS: u64 = 3_600_000;

impl Cluster {
    /// Recomputes a node's estimate of the cluster's agreed time, and sends its clock readings to
    /// every other node. Runs once per second on each node.
    pub(crate) fn send_clock_reports(&mut self, node: usize, boot: u64) {
        if self.nodes.live_cores(node, boot).is_none() {
            return;
        }
        self.queue.after(SEC, Event::SendClocks { node, boot });
        let now = self.queue.now();
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        machine.clock.refresh(now);
        let (from, report) = (node, (machine.clock.build_message(now), self.skipped_ms));
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            if let Some(at) = self.network.send(now, from, to).first {
                self.queue.at(at, Event::ClockReport { from, to, report });
            }
        }
    }

    /// Delivers one node's clock readings to another. If the simulator has advanced all clocks by
    /// an hour since they were sent, they are dropped, because no real message is delayed that
    /// long.
    pub(crate) fn on_clock_report(
        &mut self,
        from: usize,
        to: usize,
        report: ClockMessage,
        skipped_ms: u64,
    ) {
        if skipped_ms != self.skipped_ms {
            return;
        }
        let now = self.queue.now();
        let sender = self.nodes.id_of(from);
        if let Some(machine) = self.nodes.get_mut(to).filter(|machine| machine.is_up()) {
            machine.clock.receive(now, sender, report);
        }
    }

    /// Advances all clocks by one hour, without simulating any events in it.
    pub(crate) fn skip_hour(&mut self) {
        self.skipped_ms += HOUR_MS;
        self.observer.skip_time(HOUR_MS);
        for machine in self.nodes.iter_mut() {
            machine.clock.skip(HOUR_MS);
        }
    }
}
