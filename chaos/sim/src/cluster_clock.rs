//! The time that a simulated node uses. It combines the node's own clocks with the clock readings
//! of its peers, in the same way as the real server.

use meridian_core::Now;
use meridian_core::config::InjectedBugs;
use meridian_core::ids::NodeId;
use meridian_core::time::clock_sample::ClockReport;
use meridian_core::time::cluster_clock::{AgreedClock, ClockBounds, ClusterClock};
use meridian_core::time::op_id_clock::OpIdClock;

use crate::hardware_clock::NodeClock;

/// The message with clock readings that nodes send to each other once a second.
#[derive(Clone, Copy, Debug)]
pub struct ClockMessage {
    report: ClockReport,
    stamp_ms: u64,
}

/// The clock state of one node: its hardware clocks, the time that a majority of the nodes agrees
/// on, and the clock that timestamps op ids.
#[derive(Debug)]
pub struct SimClusterClock {
    node: NodeId,
    node_count: usize,
    hardware: NodeClock,
    cluster: ClusterClock,
    agreed: AgreedClock,
    stamps: OpIdClock,
    /// The time that the server would have in its data directory.
    stored_ms: Option<u64>,
    injected_bugs: InjectedBugs,
}

impl SimClusterClock {
    /// Creates the clock of `node` in a cluster of `nodes` nodes. The node is not started yet.
    pub fn new(
        node: NodeId,
        nodes: usize,
        hardware: NodeClock,
        injected_bugs: InjectedBugs,
    ) -> Self {
        Self {
            node,
            node_count: nodes,
            hardware,
            cluster: ClusterClock::new(node, nodes),
            agreed: AgreedClock::default(),
            stamps: OpIdClock::default(),
            stored_ms: None,
            injected_bugs,
        }
    }

    /// Sets the current members of the cluster.
    pub fn set_members(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: Vec<NodeId> = nodes.into_iter().collect();
        self.node_count = nodes.len();
        self.cluster.set_nodes(nodes);
    }

    /// Simulates a reboot, which discards all readings received from peers.
    pub fn reboot(&mut self, virtual_ns: u64) {
        self.hardware.reboot(virtual_ns);
        self.cluster = ClusterClock::new(self.node, self.node_count);
        if let Some(stored_ms) = self.stored_ms {
            self.cluster
                .resume_from(self.hardware.now(virtual_ns).mono_ns, stored_ms);
        }
        self.stamps = OpIdClock::default();
        self.refresh(virtual_ns);
    }

    /// Moves the node's wall clock forward or backward by a random amount of up to `max_ms`. The
    /// node notices the change promptly.
    pub fn jump(&mut self, virtual_ns: u64, max_ms: u64) {
        self.hardware.jump(max_ms);
        self.refresh(virtual_ns);
    }

    /// Moves the node's wall clock by exactly `by_ms`.
    pub fn shift_by(&mut self, virtual_ns: u64, by_ms: i64) {
        self.hardware.shift_by(by_ms);
        self.refresh(virtual_ns);
    }

    /// Resets the node's wall clock to the true time.
    pub fn correct(&mut self, virtual_ns: u64, skipped_ms: u64) {
        self.hardware.correct(skipped_ms);
        self.refresh(virtual_ns);
    }

    /// Advances the clocks by `ms` during which the entire cluster is idle.
    pub fn skip(&mut self, ms: u64) {
        self.hardware.skip(ms);
    }

    /// Returns the time that is passed to a core at the given virtual time.
    pub fn now(&self, virtual_ns: u64) -> Now {
        let mono_ns = self.hardware.now(virtual_ns).mono_ns;
        Now {
            mono_ns,
            wall_ms: self.agreed.wall_ms(mono_ns),
        }
    }

    /// Returns whether a majority of the nodes agrees on the time.
    pub const fn is_certain(&self) -> bool {
        self.agreed.is_certain
    }

    /// Returns the times on which the node can rely, unless a majority of the nodes agrees on the time.
    pub fn bounds(&self, virtual_ns: u64) -> Option<ClockBounds> {
        let bounds = self.cluster.bounds(self.hardware.now(virtual_ns).mono_ns);
        (!self.is_certain()).then(|| bounds.unwrap_or_default())
    }

    /// Returns the timestamp for an op id that is generated now.
    pub fn stamp_ms(&self, virtual_ns: u64) -> u64 {
        if self.injected_bugs.stamps_by_wall_clock.is_on() {
            self.hardware.now(virtual_ns).wall_ms
        } else {
            self.stamps.issue_ms(self.now(virtual_ns))
        }
    }

    /// Advances the clock that timestamps op ids, given the timestamp of an op id that this node
    /// applied or that another node has seen.
    pub fn observe_stamp(&mut self, virtual_ns: u64, stamp_ms: u64) {
        let updated = self.stamps.advanced_to(self.now(virtual_ns), stamp_ms);
        self.stamps = updated.unwrap_or(self.stamps);
    }

    /// Recomputes the time that the cluster agrees on from the current readings of this node's and
    /// its peers' clocks.
    pub fn refresh(&mut self, virtual_ns: u64) {
        let now = self.hardware.now(virtual_ns);
        self.agreed = self.cluster.update(now);
        self.stored_ms = self.cluster.time_to_store_ms(now.mono_ns);
    }

    /// Builds the clock message that this node sends to its peers.
    pub fn build_message(&mut self, virtual_ns: u64) -> ClockMessage {
        let mut report = self.cluster.report(self.hardware.now(virtual_ns));
        if self.injected_bugs.keep_old_clock_samples.is_on() {
            // Pretend that the clock has always run steadily and was never adjusted.
            (report.since_ms, report.was_set) = (1, false);
        }
        ClockMessage {
            report,
            stamp_ms: self.stamps.seen_ms(self.now(virtual_ns)),
        }
    }

    /// Handles a clock message from the node `from`.
    pub fn receive(&mut self, virtual_ns: u64, from: NodeId, message: ClockMessage) {
        self.observe_stamp(virtual_ns, message.stamp_ms);
        let mono_ns = self.now(virtual_ns).mono_ns;
        if self.cluster.record_report(mono_ns, from, message.report) {
            self.refresh(virtual_ns);
        }
    }
}
