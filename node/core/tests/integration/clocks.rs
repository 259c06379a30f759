//! A randomized test of `ClusterClock`: a node that is certain of the time must have the correct
//! time.
//!
//! Wall clocks fail one after another, but never two at the same time. Meanwhile nodes go down and
//! restart, and their messages are delayed or lost.

use meridian_core::Now;
use meridian_core::ids::NodeId;
use meridian_core::time::clocks::{Agreed, Clocks};
use meridian_core::time::reading::Telling;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const EPOCH_MS: u64 = 1_767_225_600_000;
const DAY_MS: i64 = 86_400_000;

/// The maximum clock error of a node that has just started. The error comes from message latency.
const OFF_MS_MAX: u64 = 6_000;

/// The interval at which nodes check their clocks, as in the server.
const STEP_MS: u64 = 100;

struct Machine {
    clocks: Clocks,
    agreed: Agreed,
    wrong_ms: i64,
    /// The simulated time at which this machine's monotonic clock read zero.
    on_since_ms: u64,
    off_until_ms: u64,
}

/// A clock report in flight: arrival time, sender, receiver and report.
type Sent = (u64, usize, usize, Telling);

struct World {
    rng: StdRng,
    now_ms: u64,
    machines: Vec<Machine>,
    sent: Vec<Sent>,
    /// The node whose clock is faulty, and the time at which the fault ends.
    wrong: (usize, u64),
}

impl World {
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            now_ms: 100_000,
            machines: Vec::new(),
            sent: Vec::new(),
            // All clocks start correct, because in a cluster of two neither node could determine
            // which clock is wrong.
            wrong: (0, 105_000),
        };
        world.machines = (0..nodes).map(|node| world.started(node, nodes)).collect();
        world
    }

    fn started(&mut self, node: usize, nodes: usize) -> Machine {
        Machine {
            clocks: Clocks::new(NodeId(u64::try_from(node).unwrap() + 1), nodes),
            agreed: Agreed::default(),
            wrong_ms: 0,
            on_since_ms: self.now_ms - self.rng.random_range(0..50_000),
            off_until_ms: 0,
        }
    }

    fn clocks_of(&self, node: usize) -> Now {
        let machine = &self.machines[node];
        Now {
            mono_ns: (self.now_ms - machine.on_since_ms) * 1_000_000,
            wall_ms: (EPOCH_MS + self.now_ms).saturating_add_signed(machine.wrong_ms),
        }
    }

    /// Advances the clock fault. When the current fault ends, its clock is corrected, and the next
    /// fault starts either immediately or later.
    fn mislead(&mut self) {
        let (wrong, until_ms) = self.wrong;
        if self.now_ms < until_ms {
            if self.machines[wrong].wrong_ms != 0 && self.rng.random_bool(0.02) {
                // The faulty clock jumps to another offset.
                self.machines[wrong].wrong_ms = self.draw_wrong();
            }
            return;
        }
        self.machines[wrong].wrong_ms = 0;
        let next = self.rng.random_range(0..self.machines.len());
        if self.rng.random_bool(0.8) {
            self.machines[next].wrong_ms = self.draw_wrong();
        }
        self.wrong = (next, self.now_ms + self.rng.random_range(100..25_000));
    }

    /// Returns a random offset for a faulty clock. It is most often one day ahead, so that old
    /// samples of the previous faulty clock agree with the next one.
    fn draw_wrong(&mut self) -> i64 {
        let all = [
            DAY_MS,
            DAY_MS,
            DAY_MS,
            DAY_MS + 2_000,
            -DAY_MS,
            400 * DAY_MS,
            30_000,
        ];
        all[self.rng.random_range(0..all.len())]
    }

    /// Occasionally restarts a node, with at most one node down at a time. The restarted node has
    /// lost all its clock state.
    fn restart(&mut self) {
        let nodes = self.machines.len();
        let all_know = (0..nodes).all(|node| self.off_ms(node).is_some());
        if all_know && self.rng.random_bool(0.01) {
            let node = self.rng.random_range(0..nodes);
            let machine = self.started(node, nodes);
            let (wrong_ms, off_ms) = (
                self.machines[node].wrong_ms,
                self.rng.random_range(0..20_000),
            );
            self.machines[node] = Machine {
                wrong_ms,
                off_until_ms: self.now_ms + off_ms,
                ..machine
            };
        }
    }

    fn is_on(&self, node: usize) -> bool {
        self.machines[node].off_until_ms <= self.now_ms
    }

    fn tell(&mut self, node: usize) {
        let own = self.clocks_of(node);
        let said = self.machines[node].clocks.tell(own);
        for to in (0..self.machines.len()).filter(|to| *to != node) {
            let late = self.rng.random_bool(0.02);
            let takes_ms = self.rng.random_range(0..if late { 5_000 } else { 300 });
            if self.rng.random_bool(0.9) {
                self.sent.push((self.now_ms + takes_ms, node, to, said));
            }
        }
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.mislead();
        self.restart();
        let now_ms = self.now_ms;
        let arrived: Vec<Sent> = self.sent.extract_if(.., |sent| sent.0 <= now_ms).collect();
        for (_, from, to, said) in arrived {
            let mono_ns = self.clocks_of(to).mono_ns;
            if self.is_on(to) {
                let from = NodeId(u64::try_from(from).unwrap() + 1);
                self.machines[to].clocks.hear(mono_ns, from, said);
            }
        }
        for node in 0..self.machines.len() {
            if self.is_on(node) {
                let own = self.clocks_of(node);
                self.machines[node].agreed = self.machines[node].clocks.agree(own);
                if (now_ms / STEP_MS + u64::try_from(node).unwrap() * 3).is_multiple_of(10) {
                    self.tell(node);
                }
            }
        }
    }

    /// Returns the error of a node's agreed time, or `None` if the node is down or not certain of
    /// the time.
    fn off_ms(&self, node: usize) -> Option<u64> {
        let machine = &self.machines[node];
        let is_certain = self.is_on(node) && machine.agreed.is_certain;
        let wall_ms = machine.agreed.wall_ms(self.clocks_of(node).mono_ns);
        is_certain.then(|| wall_ms.abs_diff(EPOCH_MS + self.now_ms))
    }
}

#[test]
fn no_sequence_of_single_wrong_clocks_misleads_a_node_that_is_certain() {
    for nodes in [2, 3, 5, 9] {
        for seed in 0..6 {
            let mut world = World::new(seed, nodes);
            let (mut certain, mut steps) = (0, 0);
            for _ in 0..2_000 {
                world.step();
                for node in 0..nodes {
                    let off_ms = world.off_ms(node);
                    assert!(
                        off_ms.is_none_or(|off_ms| off_ms <= OFF_MS_MAX),
                        "n{} of {nodes} is off by {off_ms:?} ms at {} (seed {seed})",
                        node + 1,
                        world.now_ms
                    );
                    certain += usize::from(off_ms.is_some());
                    steps += usize::from(world.is_on(node));
                }
            }
            assert!(
                certain * 10 > steps * 9,
                "{certain} of {steps} (seed {seed})"
            );
        }
    }
}
