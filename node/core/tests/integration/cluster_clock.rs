//! A randomized test of `ClusterClock`: a node that believes that a majority agrees on the time
//! must have the correct time.
//!
//! Wall clocks fail one after another, but never two at the same time. Meanwhile nodes go down and
//! restart, and their messages are delayed or lost.

use meridian_core::Now;
use meridian_core::ids::NodeId;
use meridian_core::time::clock_sample::ClockReport;
use meridian_core::time::cluster_clock::{AgreedClock, ClusterClock};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const EPOCH_MS: u64 = 1_767_225_600_000;
const DAY_MS: i64 = 86_400_000;

/// The maximum clock error of a node that has just started. The error comes from message latency.
const ERROR_MS_MAX: u64 = 6_000;

/// The interval at which nodes check their clocks, as in the server.
const STEP_MS: u64 = 100;

struct SimulatedMachine {
    cluster_clock: ClusterClock,
    agreed: AgreedClock,
    offset_ms: i64,
    /// The simulated time at which this machine's monotonic clock read zero.
    booted_at_ms: u64,
    down_until_ms: u64,
}

/// A clock report in flight: arrival time, sender, receiver and report.
type InFlightReport = (u64, usize, usize, ClockReport);

struct ClockSimulation {
    rng: StdRng,
    now_ms: u64,
    machines: Vec<SimulatedMachine>,
    in_flight: Vec<InFlightReport>,
    /// The node whose clock is faulty, and the time at which the fault ends.
    clock_fault: (usize, u64),
}

impl ClockSimulation {
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            now_ms: 100_000,
            machines: Vec::new(),
            in_flight: Vec::new(),
            // All clocks start correct, because in a cluster of two neither node could determine
            // which clock is wrong.
            clock_fault: (0, 105_000),
        };
        world.machines = (0..nodes)
            .map(|node| world.new_machine(node, nodes))
            .collect();
        world
    }

    fn new_machine(&mut self, node: usize, nodes: usize) -> SimulatedMachine {
        SimulatedMachine {
            cluster_clock: ClusterClock::new(NodeId(u64::try_from(node).unwrap() + 1), nodes),
            agreed: AgreedClock::default(),
            offset_ms: 0,
            booted_at_ms: self.now_ms - self.rng.random_range(0..50_000),
            down_until_ms: 0,
        }
    }

    fn local_time(&self, node: usize) -> Now {
        let machine = &self.machines[node];
        Now {
            mono_ns: (self.now_ms - machine.booted_at_ms) * 1_000_000,
            wall_ms: (EPOCH_MS + self.now_ms).saturating_add_signed(machine.offset_ms),
        }
    }

    /// Advances the simulated fault that makes one node's wall clock wrong. When the current fault
    /// ends, that clock is corrected, and the next fault starts either immediately or later.
    fn step_clock_fault(&mut self) {
        let (faulty, until_ms) = self.clock_fault;
        if self.now_ms < until_ms {
            if self.machines[faulty].offset_ms != 0 && self.rng.random_bool(0.02) {
                // The faulty clock jumps to another offset.
                self.machines[faulty].offset_ms = self.random_offset_ms();
            }
            return;
        }
        self.machines[faulty].offset_ms = 0;
        let next = self.rng.random_range(0..self.machines.len());
        if self.rng.random_bool(0.8) {
            self.machines[next].offset_ms = self.random_offset_ms();
        }
        self.clock_fault = (next, self.now_ms + self.rng.random_range(100..25_000));
    }

    /// Returns a random offset for a faulty clock. It is most often one day ahead, so that old
    /// samples of the previous faulty clock agree with the next one.
    fn random_offset_ms(&mut self) -> i64 {
        let offsets = [
            DAY_MS,
            DAY_MS,
            DAY_MS,
            DAY_MS + 2_000,
            -DAY_MS,
            400 * DAY_MS,
            30_000,
        ];
        offsets[self.rng.random_range(0..offsets.len())]
    }

    /// Occasionally restarts a node, with at most one node down at a time. The restarted node has
    /// lost all its clock state.
    fn maybe_restart_node(&mut self) {
        let nodes = self.machines.len();
        let all_certain = (0..nodes).all(|node| self.error_ms(node).is_some());
        if all_certain && self.rng.random_bool(0.01) {
            let node = self.rng.random_range(0..nodes);
            let machine = self.new_machine(node, nodes);
            let (offset_ms, downtime_ms) = (
                self.machines[node].offset_ms,
                self.rng.random_range(0..20_000),
            );
            self.machines[node] = SimulatedMachine {
                offset_ms,
                down_until_ms: self.now_ms + downtime_ms,
                ..machine
            };
        }
    }

    fn is_up(&self, node: usize) -> bool {
        self.machines[node].down_until_ms <= self.now_ms
    }

    fn broadcast_report(&mut self, node: usize) {
        let local_now = self.local_time(node);
        let report = self.machines[node].cluster_clock.report(local_now);
        for to in (0..self.machines.len()).filter(|to| *to != node) {
            let is_late = self.rng.random_bool(0.02);
            let latency_ms = self.rng.random_range(0..if is_late { 5_000 } else { 300 });
            if self.rng.random_bool(0.9) {
                self.in_flight
                    .push((self.now_ms + latency_ms, node, to, report));
            }
        }
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.step_clock_fault();
        self.maybe_restart_node();
        let now_ms = self.now_ms;
        let arrived: Vec<InFlightReport> = self
            .in_flight
            .extract_if(.., |pending| pending.0 <= now_ms)
            .collect();
        for (_, from, to, report) in arrived {
            let mono_ns = self.local_time(to).mono_ns;
            if self.is_up(to) {
                let from = NodeId(u64::try_from(from).unwrap() + 1);
                self.machines[to]
                    .cluster_clock
                    .record_report(mono_ns, from, report);
            }
        }
        for node in 0..self.machines.len() {
            if self.is_up(node) {
                let local_now = self.local_time(node);
                self.machines[node].agreed = self.machines[node].cluster_clock.update(local_now);
                if (now_ms / STEP_MS + u64::try_from(node).unwrap() * 3).is_multiple_of(10) {
                    self.broadcast_report(node);
                }
            }
        }
    }

    /// Returns how far a node's cluster time is from the true time, or `None` if the node is down
    /// or knows of no majority that agrees on the time.
    fn error_ms(&self, node: usize) -> Option<u64> {
        let machine = &self.machines[node];
        let is_certain = self.is_up(node) && machine.agreed.is_certain;
        let wall_ms = machine.agreed.wall_ms(self.local_time(node).mono_ns);
        is_certain.then(|| wall_ms.abs_diff(EPOCH_MS + self.now_ms))
    }
}

#[test]
fn node_that_is_certain_has_the_correct_time_with_one_faulty_clock_at_a_time() {
    for nodes in [2, 3, 5, 9] {
        for seed in 0..6 {
            let mut world = ClockSimulation::new(seed, nodes);
            let (mut certain, mut steps) = (0, 0);
            for _ in 0..2_000 {
                world.step();
                for node in 0..nodes {
                    let error_ms = world.error_ms(node);
                    assert!(
                        error_ms.is_none_or(|error_ms| error_ms <= ERROR_MS_MAX),
                        "n{} of {nodes} is off by {error_ms:?} ms at {} (seed {seed})",
                        node + 1,
                        world.now_ms
                    );
                    certain += usize::from(error_ms.is_some());
                    steps += usize::from(world.is_up(node));
                }
            }
            assert!(
                certain * 10 > steps * 9,
                "{certain} of {steps} (seed {seed})"
            );
        }
    }
}

#[test]
fn newly_started_peers_overrule_the_local_clock_only_if_they_agree_at_the_same_time() {
    let (true_ms, wrong_ms) = (EPOCH_MS, EPOCH_MS + 3_600_000);
    let mut clock = ClusterClock::new(NodeId(1), 3);
    let mut is_certain_after_report = |peer, started_ms: u64, at_ms: u64| {
        let report = ClockReport {
            wall_ms: wrong_ms + at_ms,
            since_ms: wrong_ms + started_ms,
            ..ClockReport::default()
        };
        clock.record_report(at_ms * 1_000_000, NodeId(peer), report);
        clock
            .update(Now {
                mono_ns: at_ms * 1_000_000,
                wall_ms: true_ms + at_ms,
            })
            .is_certain
    };
    assert!(!is_certain_after_report(2, 100, 140));
    assert!(!is_certain_after_report(3, 300, 330));
    assert!(is_certain_after_report(2, 100, 1_140));
}

#[test]
fn newly_started_majority_waits_for_a_missing_peer_for_three_seconds() {
    let mut clock = ClusterClock::new(NodeId(1), 3);
    let mut is_certain_at = |at_ms: u64| {
        let (mono_ns, wall_ms) = (at_ms * 1_000_000, EPOCH_MS + at_ms);
        let report = ClockReport {
            wall_ms,
            since_ms: EPOCH_MS,
            ..ClockReport::default()
        };
        clock.record_report(mono_ns, NodeId(2), report);
        clock.update(Now { mono_ns, wall_ms }).is_certain
    };
    let certain = [0, 1_000, 2_000, 3_000].map(&mut is_certain_at);
    assert_eq!(certain, [false, false, false, true]);
}

/// Starts a node of three, which adopts a cluster time that is `behind_ms` too low from a new peer.
/// Returns the error of its cluster time, given the errors of its own and the peer's wall clock.
fn error_after_restart(behind_ms: u64, own_error_ms: u64, peer_error_ms: u64) -> i64 {
    let mut clock = ClusterClock::new(NodeId(1), 3);
    let now = Now {
        mono_ns: 0,
        wall_ms: EPOCH_MS + own_error_ms,
    };
    let report = ClockReport {
        wall_ms: EPOCH_MS + peer_error_ms,
        agreed_ms: EPOCH_MS - behind_ms,
        ..ClockReport::default()
    };
    clock.record_report(0, NodeId(2), report);
    clock.update(now).wall_ms(0).cast_signed() - EPOCH_MS.cast_signed()
}

#[test]
fn newly_started_majority_corrects_the_delays_that_restarts_added_to_cluster_time() {
    assert_eq!(error_after_restart(2_000, 0, 0), 0);
}

#[test]
fn newly_started_clocks_that_differ_or_are_far_from_cluster_time_do_not_change_it() {
    for (own, peer) in [(3_000, 0), (3_600_000, 3_600_000)] {
        assert_eq!(error_after_restart(0, own, peer), 0, "{own} {peer}");
    }
    assert_eq!(error_after_restart(2_000, 0, 2_500), -2_000);
}
