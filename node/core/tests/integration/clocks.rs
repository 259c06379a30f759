//! Wall clocks that are wrong one after the other, never two at a time, in clusters whose nodes fall silent, start again and hear
//! little: whoever is certain of the time has it right.

use meridian_core::Now;
use meridian_core::ids::NodeId;
use meridian_core::time::clocks::{Agreed, Clocks};
use meridian_core::time::reading::Telling;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const EPOCH_MS: u64 = 1_767_225_600_000;
const DAY_MS: i64 = 86_400_000;

/// How far off a node may be that has just started: by what a message takes.
const OFF_MS_MAX: u64 = 6_000;

/// Nodes look at their clocks so often, as the shell does.
const STEP_MS: u64 = 100;

struct Machine {
    clocks: Clocks,
    agreed: Agreed,
    wrong_ms: i64,
    /// Its monotonic clock began then.
    on_since_ms: u64,
    off_until_ms: u64,
}

/// A message on its way: when it arrives, from whom, to whom.
type Sent = (u64, usize, usize, Telling);

struct World {
    rng: StdRng,
    now_ms: u64,
    machines: Vec<Machine>,
    sent: Vec<Sent>,
    /// Which clock is wrong, and until when.
    wrong: (usize, u64),
}

impl World {
    fn new(seed: u64, nodes: usize) -> Self {
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            now_ms: 100_000,
            machines: Vec::new(),
            sent: Vec::new(),
            // At first all are right: of two nodes neither could tell.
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

    /// Mends the clock that is wrong when its time is over; the next one is, at once or later.
    fn mislead(&mut self) {
        let (wrong, until_ms) = self.wrong;
        if self.now_ms < until_ms {
            if self.machines[wrong].wrong_ms != 0 && self.rng.random_bool(0.02) {
                // It jumps.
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

    /// Mostly a day ahead: then what is remembered of one clock agrees with the next.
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

    /// One node at a time is off, and has forgotten everything when it is on again.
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

    /// By how much a node is wrong that is certain.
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
