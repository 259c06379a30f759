//! The time that a simulated node uses. It combines the node's own clocks with the clock readings
//! of its peers, in the same way as the real server.

use meridian_core::Now;
use meridian_core::config::PlantedBugs;
use meridian_core::ids::NodeId;
use meridian_core::time::clocks::{Agreed, Clocks};
use meridian_core::time::reading::Telling;
use meridian_core::time::stamps::Stamps;

use crate::sim::clock::NodeClock;

/// The message with clock readings that nodes send to each other once a second.
#[derive(Clone, Copy, Debug)]
pub struct Said {
    clocks: Telling,
    stamp_ms: u64,
}

/// The clock state of one node: its hardware clocks, the cluster's agreed time, and the clock for
/// op id timestamps.
#[derive(Debug)]
pub struct Times {
    node: NodeId,
    nodes: usize,
    machine: NodeClock,
    clocks: Clocks,
    agreed: Agreed,
    stamps: Stamps,
    planted: PlantedBugs,
}

impl Times {
    /// Creates the clock of `node` in a cluster of `nodes` nodes. The node is not started yet.
    pub fn new(node: NodeId, nodes: usize, machine: NodeClock, planted: PlantedBugs) -> Self {
        Self {
            node,
            nodes,
            machine,
            clocks: Clocks::new(node, nodes),
            agreed: Agreed::default(),
            stamps: Stamps::default(),
            planted,
        }
    }

    /// Sets the current members of the cluster.
    pub fn follow(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: Vec<NodeId> = nodes.into_iter().collect();
        self.nodes = nodes.len();
        self.clocks.follow(nodes);
    }

    /// Simulates a reboot, which discards all readings received from peers.
    pub fn reboot(&mut self, virtual_ns: u64) {
        self.machine.reboot(virtual_ns);
        self.clocks = Clocks::new(self.node, self.nodes);
        self.stamps = Stamps::default();
        self.look(virtual_ns);
    }

    /// Moves the node's wall clock forward or backward by a random amount of up to `max_ms`. The
    /// node notices the change promptly.
    pub fn jump(&mut self, virtual_ns: u64, most_ms: u64) {
        self.machine.jump(most_ms);
        self.look(virtual_ns);
    }

    /// Moves the node's wall clock by exactly `by_ms`.
    pub fn set_by(&mut self, virtual_ns: u64, by_ms: i64) {
        self.machine.set_by(by_ms);
        self.look(virtual_ns);
    }

    /// Resets the node's wall clock to the true time.
    pub fn mend(&mut self, virtual_ns: u64, passed_ms: u64) {
        self.machine.mend(passed_ms);
        self.look(virtual_ns);
    }

    /// Advances the clocks by `ms` during which the entire cluster is idle.
    pub fn skip(&mut self, ms: u64) {
        self.machine.skip(ms);
    }

    /// Returns the time that is passed to a core at the given virtual time.
    pub fn now(&self, virtual_ns: u64) -> Now {
        let mono_ns = self.machine.now(virtual_ns).mono_ns;
        Now {
            mono_ns,
            wall_ms: self.agreed.wall_ms(mono_ns),
        }
    }

    /// Returns whether a majority of the nodes agrees on the time.
    pub const fn is_certain(&self) -> bool {
        self.agreed.is_certain
    }

    /// Returns the timestamp for an op id that is generated now.
    pub fn stamp_ms(&self, virtual_ns: u64) -> u64 {
        if self.planted.stamps_by_wall_clock.is_on() {
            self.machine.now(virtual_ns).wall_ms
        } else {
            self.stamps.issue_ms(self.now(virtual_ns))
        }
    }

    /// Records an op id timestamp that this node applied or that another node has seen.
    pub fn saw_stamp(&mut self, virtual_ns: u64, stamp_ms: u64) {
        let after = self.stamps.after(self.now(virtual_ns), stamp_ms);
        self.stamps = after.unwrap_or(self.stamps);
    }

    /// Recomputes the agreed time from the current clock readings.
    pub fn look(&mut self, virtual_ns: u64) {
        self.agreed = self.clocks.agree(self.machine.now(virtual_ns));
    }

    /// Builds the clock message that this node sends to its peers.
    pub fn say(&mut self, virtual_ns: u64) -> Said {
        let mut clocks = self.clocks.tell(self.machine.now(virtual_ns));
        if self.planted.old_readings_count.is_on() {
            // Pretend that the clock has always run steadily and was never adjusted.
            (clocks.since_ms, clocks.was_set) = (1, false);
        }
        Said {
            clocks,
            stamp_ms: self.stamps.seen_ms(self.now(virtual_ns)),
        }
    }

    /// Handles a clock message from the node `from`.
    pub fn hear(&mut self, virtual_ns: u64, from: NodeId, said: Said) {
        self.saw_stamp(virtual_ns, said.stamp_ms);
        let mono_ns = self.now(virtual_ns).mono_ns;
        if self.clocks.hear(mono_ns, from, said.clocks) {
            self.look(virtual_ns);
        }
    }
}
