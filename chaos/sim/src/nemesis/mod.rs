//! The nemesis, which chooses the faults to inject, their times and their durations.
//!
//! The nemesis only chooses the faults, and `world` applies them. Each fault is drawn from its own
//! random stream, so that the fault schedule of a seed stays the same when the workload changes.
//! Every fault is undone when its duration ends, or at the latest when the run stops injecting
//! faults and heals the cluster.

pub mod aim;
mod faults;

use meridian_core::api::node_condition::NodeCondition;
use rand::rngs::SmallRng;

use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::{FaultProfile, Topology};

pub use faults::FaultAction;
pub use faults::FaultKind;

/// The maximum offset that the `WrongClocks` fault applies to one node's wall clock while the other
/// clocks are correct: two days.
const CLOCK_ERROR_MS_MAX: u64 = 2 * 24 * 3_600_000;

/// The kinds of faults that can be aimed at a node. The more frequent ones are listed several times.
const AIMED_KINDS: [FaultKind; 17] = [
    FaultKind::Crash,
    FaultKind::Crash,
    FaultKind::Crash,
    FaultKind::Crash,
    FaultKind::Crash,
    FaultKind::Crash,
    FaultKind::Wipe,
    FaultKind::Wipe,
    FaultKind::Wipe,
    FaultKind::WipeZone,
    FaultKind::IsolateNode,
    FaultKind::PartitionZones,
    FaultKind::PartialPartition,
    FaultKind::SlowDisk,
    FaultKind::StallDisk,
    FaultKind::FillDisk,
    FaultKind::FillDisk,
];

/// Generates the random faults of a run.
#[derive(Debug)]
pub struct Nemesis {
    topology: Topology,
    profile: FaultProfile,
    rng: SmallRng,
}

impl Nemesis {
    /// Creates a fault injector that draws faults from `profile` for a cluster with the given
    /// topology.
    pub fn new(topology: Topology, profile: FaultProfile, streams: RngStreams) -> Self {
        Self {
            topology,
            profile,
            rng: streams.stream("nemesis", 0),
        }
    }

    /// Returns the time of the first fault.
    pub const fn first_fault_at(&self) -> u64 {
        self.profile.start_ns
    }

    /// Returns the next fault and the delay until the following one. There is no fault if the seed
    /// enables no kind of fault at all.
    pub fn next_fault(&mut self) -> (Option<(FaultKind, FaultAction)>, u64) {
        // Each fault has its own random stream, so that an additional draw within one fault does
        // not change the later faults.
        let pause = self.rng.exponential(self.profile.interval_ns) + 100 * MS;
        let mut rng = RngStreams::new(self.rng.between(0, u64::MAX)).stream("strike", 0);
        let fault = self.draw_kind(&mut rng).map(|kind| {
            let node = rng.index(self.topology.nodes());
            (kind, self.draw_action(kind, node, &mut rng))
        });
        (fault, pause)
    }

    /// Returns a fault of `kind`, or else of a random kind, that hits `node`. Returns `None` if the run does not allow it.
    pub fn fault_at(
        &self,
        node: usize,
        kind: Option<FaultKind>,
        rng: &mut SmallRng,
    ) -> Option<(FaultKind, FaultAction)> {
        let kind = kind.or_else(|| rng.pick(&AIMED_KINDS).copied())?;
        // A scenario disables disk faults if its other faults rely on the disks.
        let is_allowed = self.profile.weight(kind) > 0
            || matches!(
                kind,
                FaultKind::IsolateNode | FaultKind::PartitionZones | FaultKind::Crash
            );
        (is_allowed && kind.applies_to(self.topology))
            .then(|| (kind, self.draw_action(kind, node, rng)))
    }

    fn draw_kind(&self, rng: &mut SmallRng) -> Option<FaultKind> {
        let total: u64 = self.profile.weights.iter().copied().map(u64::from).sum();
        let mut roll = rng.between(0, total);
        for (kind, weight) in FaultKind::ALL.into_iter().zip(self.profile.weights) {
            let weight = u64::from(weight);
            if roll < weight && kind.applies_to(self.topology) {
                return Some(kind);
            }
            roll = roll.saturating_sub(weight);
        }
        None
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of fault")]
    fn draw_action(&self, kind: FaultKind, node: usize, rng: &mut SmallRng) -> FaultAction {
        let (nodes, zones) = (self.topology.nodes(), usize::from(self.topology.zones));
        let a = self.topology.zone_of(node);
        let b = (a + 1 + rng.index(zones - 1)) % zones;
        let short_ns = rng.between(300, 12_000) * MS;
        match kind {
            FaultKind::PartitionZones => partition(both_ways(self.between_zones(a, b)), short_ns),
            FaultKind::PartitionZonesOneWay => partition(self.between_zones(a, b), short_ns),
            FaultKind::IsolateZone => partition(both_ways(self.out_of_zone(a)), short_ns),
            FaultKind::LongIsolation => {
                partition(both_ways(self.out_of_zone(a)), rng.between(12, 30) * SEC)
            }
            FaultKind::IsolateNode => partition(both_ways(self.out_of_node(node)), short_ns),
            FaultKind::PartitionNodes => partition(both_ways(self.pair_in_zone(rng)), short_ns),
            FaultKind::PartitionNodesOneWay => partition(self.pair_in_zone(rng), short_ns),
            FaultKind::LossyLinks => FaultAction::LossyLinks {
                links: both_ways(self.between_zones(a, b)),
                for_ns: short_ns,
            },
            FaultKind::Crash => FaultAction::Crash {
                nodes: vec![(node, draw_down_ns(rng))],
            },
            FaultKind::CrashZone => FaultAction::Crash {
                nodes: draw_downtimes(self.topology.nodes_of(a), rng),
            },
            FaultKind::CrashAll => FaultAction::Crash {
                nodes: draw_downtimes(0..nodes, rng),
            },
            FaultKind::ClockJump => FaultAction::ClockJump {
                node,
                max_ms: self.profile.jump_ms_max,
            },
            FaultKind::SkipHours => FaultAction::SkipHours {
                hours: u32::try_from(rng.between(2, 6)).unwrap_or(2),
            },
            FaultKind::SlowDisk => FaultAction::SlowDisk {
                node,
                factor: rng.between(10, 60),
                for_ns: short_ns,
            },
            FaultKind::StallDisk => FaultAction::StallDisk {
                node,
                for_ns: rng.between(500, 4000) * MS,
            },
            FaultKind::DiskError => FaultAction::FailWrite { node },
            FaultKind::FillDisk => FaultAction::FillDisk {
                node,
                condition: if rng.chance(0.5) {
                    NodeCondition::DiskLow
                } else {
                    NodeCondition::DiskFull
                },
                for_ns: short_ns,
            },
            FaultKind::Wipe => FaultAction::Wipe {
                node,
                down_ns: draw_down_ns(rng),
            },
            FaultKind::StaleDisk => FaultAction::StaleDisk {
                node,
                after_ns: rng.between(4, 12) * SEC,
                for_ns: rng.between(2, 8) * SEC,
            },
            FaultKind::WipeZone => FaultAction::WipeZone {
                nodes: draw_downtimes(self.topology.nodes_of(a), rng),
            },
            FaultKind::PartialPartition => {
                let links = self.to_other_zones(node);
                let links = if rng.chance(0.5) {
                    both_ways(links)
                } else {
                    links
                };
                partition(links, rng.between(3, 25) * SEC)
            }
            FaultKind::WrongClocks => FaultAction::WrongClocks {
                steps: draw_wrong_clocks(nodes, rng),
            },
            // These are operator actions, which the `operator_plan` module schedules separately.
            FaultKind::Alter
            | FaultKind::CancelAlter
            | FaultKind::Promote
            | FaultKind::ChangeMembers => no_op_fault(),
        }
    }

    /// Returns a fault that blocks all links between `zone` and the other zones for `for_ns`.
    pub fn isolate_zone(&self, zone: usize, for_ns: u64) -> FaultAction {
        partition(both_ways(self.out_of_zone(zone)), for_ns)
    }

    /// Returns the links from every node of zone `a` to every node of zone `b`. If the zones are
    /// equal, these are the links within the zone.
    fn between_zones(&self, a: usize, b: usize) -> Vec<(usize, usize)> {
        let from = self.topology.nodes_of(a);
        from.flat_map(|x| self.topology.nodes_of(b).map(move |y| (x, y)))
            .filter(|(x, y)| x != y)
            .collect()
    }

    fn out_of_zone(&self, zone: usize) -> Vec<(usize, usize)> {
        let others = (0..usize::from(self.topology.zones)).filter(|other| *other != zone);
        others
            .flat_map(|other| self.between_zones(zone, other))
            .collect()
    }

    fn out_of_node(&self, node: usize) -> Vec<(usize, usize)> {
        (0..self.topology.nodes())
            .filter(|other| *other != node)
            .map(|other| (node, other))
            .collect()
    }

    fn to_other_zones(&self, node: usize) -> Vec<(usize, usize)> {
        let zone = self.topology.zone_of(node);
        let mut links = self.out_of_node(node);
        links.retain(|(_, other)| self.topology.zone_of(*other) != zone);
        links
    }

    fn pair_in_zone(&self, rng: &mut SmallRng) -> Vec<(usize, usize)> {
        let zone = rng.index(usize::from(self.topology.zones));
        let (a, b) = draw_distinct_pair(rng, usize::from(self.topology.nodes_per_zone));
        let start = self.topology.nodes_of(zone).start;
        vec![(start + a, start + b)]
    }
}

/// Generates two to five steps of a `WrongClocks` fault, each a node, a clock offset and a
/// duration. Most have the same offset, so that a reading that peers remember from one wrong clock
/// agrees with the next wrong clock.
fn draw_wrong_clocks(nodes: usize, rng: &mut SmallRng) -> Vec<(usize, i64, u64)> {
    let by_ms = rng.between(60_000, CLOCK_ERROR_MS_MAX).cast_signed();
    let by_ms = if rng.chance(0.3) { -by_ms } else { by_ms };
    let steps = 0..rng.between(2, 6);
    let draw_step = |_| {
        let by_ms = if rng.chance(0.2) { -by_ms } else { by_ms };
        (rng.index(nodes), by_ms, rng.between(200, 9_000) * MS)
    };
    steps.map(draw_step).collect()
}

/// Returns a fault that does nothing. It is the placeholder for operator actions, which are not
/// generated here.
const fn no_op_fault() -> FaultAction {
    FaultAction::Crash { nodes: Vec::new() }
}

/// Returns two distinct random numbers below `count`, or `(0, 0)` if `count` is less than 2.
fn draw_distinct_pair(rng: &mut SmallRng, count: usize) -> (usize, usize) {
    let a = rng.index(count);
    let b = rng.index(count.saturating_sub(1));
    if count < 2 {
        (0, 0)
    } else {
        (a, if b >= a { b + 1 } else { b })
    }
}

fn partition(links: Vec<(usize, usize)>, for_ns: u64) -> FaultAction {
    FaultAction::Partition { links, for_ns }
}

fn both_ways(mut links: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
    let reverse: Vec<(usize, usize)> = links.iter().map(|(a, b)| (*b, *a)).collect();
    links.extend(reverse);
    links.sort_unstable();
    links.dedup();
    links
}

fn draw_downtimes(nodes: std::ops::Range<usize>, rng: &mut SmallRng) -> Vec<(usize, u64)> {
    nodes
        .map(|node| (node, rng.between(20, 3_000) * MS))
        .collect()
}

/// Returns a random downtime. It is often a quick restart, and sometimes long enough for the other
/// nodes to continue without the node.
fn draw_down_ns(rng: &mut SmallRng) -> u64 {
    if rng.chance(0.5) {
        rng.between(20, 500) * MS
    } else {
        rng.between(500, 7_000) * MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{RunOptions, Scenario};
    use meridian_core::catalog::Mode;

    fn nemesis(seed: u64, topology: Topology) -> Nemesis {
        nemesis_in_mode(seed, topology, Mode::Async)
    }

    fn nemesis_in_mode(seed: u64, topology: Topology, mode: Mode) -> Nemesis {
        let options = RunOptions {
            topology: Some(topology),
            ..RunOptions::plain(seed, 60, mode)
        };
        Nemesis::new(
            topology,
            Scenario::draw(&options).faults,
            RngStreams::new(seed),
        )
    }

    #[test]
    fn same_seed_generates_the_same_faults() {
        let mut first = nemesis(3, Topology::THREE_BY_THREE);
        let mut second = nemesis(3, Topology::THREE_BY_THREE);
        for _ in 0..50 {
            assert_eq!(first.next_fault(), second.next_fault());
        }
    }

    #[test]
    fn every_nemesis_fault_kind_is_generated_by_some_seed() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let mut nemesis = nemesis_in_mode(seed, Topology::THREE_BY_THREE, Mode::Sync);
            seen.extend(
                (0..100)
                    .filter_map(|_| nemesis.next_fault().0)
                    .map(|(kind, _)| kind),
            );
        }
        let expected = FaultKind::ALL.into_iter().filter(|kind| {
            let opt_in = [
                FaultKind::WipeZone,
                FaultKind::FillDisk,
                FaultKind::SkipHours,
                FaultKind::StaleDisk,
                FaultKind::WrongClocks,
                FaultKind::PartialPartition,
            ];
            kind.is_always_eligible() || opt_in.contains(kind)
        });
        assert_eq!(seen.len(), expected.count());
    }

    #[test]
    fn zone_is_never_wiped_if_it_may_hold_the_only_copy() {
        for seed in 0..40 {
            let mut nemesis = nemesis(seed, Topology::THREE_BY_THREE);
            let kinds = (0..100).filter_map(|_| nemesis.next_fault().0);
            assert!(
                kinds
                    .into_iter()
                    .all(|(kind, _)| kind != FaultKind::WipeZone)
            );
        }
    }

    #[test]
    fn isolated_zone_keeps_its_internal_links() {
        let nemesis = nemesis(1, Topology::THREE_BY_THREE);
        let links = both_ways(nemesis.out_of_zone(1));
        assert!(links.contains(&(3, 0)) && links.contains(&(8, 5)));
        assert!(!links.contains(&(3, 4)) && !links.contains(&(0, 8)));
    }

    #[test]
    fn single_zone_cluster_gets_no_partition_between_zones() {
        let mut nemesis = nemesis(2, Topology::ONE_BY_THREE);
        for (kind, _) in (0..200).filter_map(|_| nemesis.next_fault().0) {
            assert!(kind.applies_to(Topology::ONE_BY_THREE), "{kind:?}");
        }
    }
}
