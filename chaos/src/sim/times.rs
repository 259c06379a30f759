//! The time that a simulated node goes by: its machine's clocks and what it hears of others', put together as the shell does it.

use meridian_core::Now;
use meridian_core::config::PlantedBugs;
use meridian_core::ids::NodeId;
use meridian_core::time::clocks::{Agreed, Clocks};
use meridian_core::time::reading::Telling;
use meridian_core::time::stamps::Stamps;

use crate::sim::clock::NodeClock;

/// What nodes tell one another of their clocks once a second.
#[derive(Clone, Copy, Debug)]
pub struct Said {
    clocks: Telling,
    stamp_ms: u64,
}

/// The times of one node.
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
    /// Those of one of so many nodes, not started yet.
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

    /// The cluster has these nodes.
    pub fn follow(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: Vec<NodeId> = nodes.into_iter().collect();
        self.nodes = nodes.len();
        self.clocks.follow(nodes);
    }

    /// The machine starts again, and has heard nobody.
    pub fn reboot(&mut self, virtual_ns: u64) {
        self.machine.reboot(virtual_ns);
        self.clocks = Clocks::new(self.node, self.nodes);
        self.stamps = Stamps::default();
        self.look(virtual_ns);
    }

    /// Somebody sets the machine's wall clock, by up to `most_ms` either way. The node soon sees that.
    pub fn jump(&mut self, virtual_ns: u64, most_ms: u64) {
        self.machine.jump(most_ms);
        self.look(virtual_ns);
    }

    /// Somebody sets the machine's wall clock, by exactly so much.
    pub fn set_by(&mut self, virtual_ns: u64, by_ms: i64) {
        self.machine.set_by(by_ms);
        self.look(virtual_ns);
    }

    /// Somebody sets the machine's wall clock right.
    pub fn mend(&mut self, virtual_ns: u64, passed_ms: u64) {
        self.machine.mend(passed_ms);
        self.look(virtual_ns);
    }

    /// Time passes in which nothing happens anywhere.
    pub fn skip(&mut self, ms: u64) {
        self.machine.skip(ms);
    }

    /// What a core is told at this virtual time.
    pub fn now(&self, virtual_ns: u64) -> Now {
        let mono_ns = self.machine.now(virtual_ns).mono_ns;
        Now {
            mono_ns,
            wall_ms: self.agreed.wall_ms(mono_ns),
        }
    }

    /// Whether most nodes agree on it.
    pub const fn is_certain(&self) -> bool {
        self.agreed.is_certain
    }

    /// The stamp of an op id that is drawn now.
    pub fn stamp_ms(&self, virtual_ns: u64) -> u64 {
        if self.planted.stamps_by_wall_clock.is_on() {
            self.machine.now(virtual_ns).wall_ms
        } else {
            self.stamps.issue_ms(self.now(virtual_ns))
        }
    }

    /// A stamp was applied here, or seen by another node.
    pub fn saw_stamp(&mut self, virtual_ns: u64, stamp_ms: u64) {
        let after = self.stamps.after(self.now(virtual_ns), stamp_ms);
        self.stamps = after.unwrap_or(self.stamps);
    }

    /// Agrees anew.
    pub fn look(&mut self, virtual_ns: u64) {
        self.agreed = self.clocks.agree(self.machine.now(virtual_ns));
    }

    /// What this node tells others.
    pub fn say(&mut self, virtual_ns: u64) -> Said {
        let mut clocks = self.clocks.tell(self.machine.now(virtual_ns));
        if self.planted.old_readings_count.is_on() {
            // As if the clock had run evenly for ever.
            (clocks.since_ms, clocks.was_set) = (1, false);
        }
        Said {
            clocks,
            stamp_ms: self.stamps.seen_ms(self.now(virtual_ns)),
        }
    }

    /// Another node has told this.
    pub fn hear(&mut self, virtual_ns: u64, from: NodeId, said: Said) {
        self.saw_stamp(virtual_ns, said.stamp_ms);
        let mono_ns = self.now(virtual_ns).mono_ns;
        if self.clocks.hear(mono_ns, from, said.clocks) {
            self.look(virtual_ns);
        }
    }
}
