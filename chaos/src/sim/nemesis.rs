//! The nemesis, which chooses the faults to inject, their times and their durations.
//!
//! The nemesis only chooses the faults, and `world` applies them. Each fault is drawn from its own
//! random stream, so that the fault schedule of a seed stays the same when the workload changes.
//! Every fault is undone when its duration ends, or at the latest when the safety phase is over.

use meridian_core::api::fitness::Fitness;
use rand::rngs::SmallRng;

use crate::sim::rng::{Draw, MS, SEC, Streams};
use crate::sim::scenario::{FaultProfile, Topology};

/// The maximum error of a wrong clock while the other clocks are correct: two days.
const WRONG_MS_MAX: u64 = 2 * 24 * 3_600_000;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Blocks all links between two zones, in both directions.
    CutZones,
    /// Blocks all links between two zones, in one direction.
    CutZonesOneWay,
    /// Blocks all links between one zone and the other zones.
    IsolateZone,
    /// Isolates a zone for so long that outboxes exceed their size limit.
    LongBlock,
    /// Blocks all links of one node.
    IsolateNode,
    /// Blocks the link between two nodes of a zone, in both directions.
    CutNodes,
    /// Blocks the link between two nodes of a zone, in one direction.
    CutNodesOneWay,
    /// Drops and duplicates many messages between two zones, or within one zone.
    Disturb,
    /// One node loses power.
    Crash,
    /// All nodes of a zone lose power.
    CrashZone,
    /// All nodes lose power.
    CrashAll,
    /// A node's wall clock jumps forward or backward.
    ClockJump,
    /// All clocks skip several hours of idle time.
    HoursPass,
    /// A disk becomes 10 to 60 times slower.
    SlowDisk,
    /// The next write to a disk stalls for 0.5 to 4 seconds.
    StallDisk,
    /// A disk fails a write. The node stops and is restarted.
    DiskError,
    /// One node loses its disk and restarts with an empty one. This happens once in a run, and
    /// never in a single-node zone.
    Wipe,
    /// All nodes of a zone lose their disks. This takes the place of [`FaultKind::Wipe`], and
    /// happens only if every write is stored in two zones.
    WipeZone,
    /// An operator requests a new replication policy for the keyspace. The
    /// [`operator`](crate::sim::operator) module chooses the time.
    Alter,
    /// An operator cancels an alter or a promotion.
    CancelAlter,
    /// An operator promotes a mirror. The [`operator`](crate::sim::operator) module chooses the
    /// time.
    Promote,
    /// A disk is temporarily full. At most one disk per zone is full at a time.
    FillDisk,
    /// An operator adds, drains, moves or removes a node. The
    /// [`membership_plan`](crate::sim::membership_plan) module chooses the change.
    Members,
    /// One node loses its disk, and later runs on the original disk again for a while. This takes
    /// the place of [`FaultKind::Wipe`].
    OldDisk,
    /// Several wall clocks are set to a wrong time and corrected again, one after the other.
    WrongClocks,
    /// Blocks the links between one node and the other zones, in one or both directions, for so
    /// long that other nodes start to relay its messages.
    CutOffNode,
}

impl FaultKind {
    /// All kinds, in the order in which reports list them.
    pub const ALL: [Self; 26] = [
        Self::CutZones,
        Self::CutZonesOneWay,
        Self::IsolateZone,
        Self::LongBlock,
        Self::IsolateNode,
        Self::CutNodes,
        Self::CutNodesOneWay,
        Self::Disturb,
        Self::Crash,
        Self::CrashZone,
        Self::CrashAll,
        Self::ClockJump,
        Self::HoursPass,
        Self::SlowDisk,
        Self::StallDisk,
        Self::DiskError,
        Self::Wipe,
        Self::WipeZone,
        Self::Alter,
        Self::CancelAlter,
        Self::Promote,
        Self::FillDisk,
        Self::Members,
        Self::OldDisk,
        Self::WrongClocks,
        Self::CutOffNode,
    ];

    /// Returns the name of the kind in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::CutZones => "cut-zones",
            Self::CutZonesOneWay => "cut-zones-one-way",
            Self::IsolateZone => "isolate-zone",
            Self::LongBlock => "long-block",
            Self::IsolateNode => "isolate-node",
            Self::CutNodes => "cut-nodes",
            Self::CutNodesOneWay => "cut-nodes-one-way",
            Self::Disturb => "disturb",
            Self::Crash => "crash",
            Self::CrashZone => "crash-zone",
            Self::CrashAll => "crash-all",
            Self::ClockJump => "clock-jump",
            Self::HoursPass => "hours-pass",
            Self::SlowDisk => "slow-disk",
            Self::StallDisk => "stall-disk",
            Self::DiskError => "disk-error",
            Self::Wipe => "wipe",
            Self::WipeZone => "wipe-zone",
            Self::Alter => "alter",
            Self::CancelAlter => "cancel-alter",
            Self::Promote => "promote",
            Self::FillDisk => "fill-disk",
            Self::Members => "members",
            Self::OldDisk => "old-disk",
            Self::WrongClocks => "wrong-clocks",
            Self::CutOffNode => "cut-off-node",
        }
    }

    /// Returns whether the nemesis may inject this kind in any scenario. The other kinds occur only
    /// in scenarios that enable them explicitly.
    pub fn is_struck(self) -> bool {
        !matches!(
            self,
            Self::HoursPass
                | Self::WipeZone
                | Self::Alter
                | Self::CancelAlter
                | Self::Promote
                | Self::FillDisk
                | Self::Members
                | Self::OldDisk
                | Self::WrongClocks
                | Self::CutOffNode
        )
    }

    /// Returns whether this kind is meaningful in a cluster with the given topology.
    pub const fn suits(self, topology: Topology) -> bool {
        match self {
            Self::CutZones
            | Self::CutZonesOneWay
            | Self::IsolateZone
            | Self::LongBlock
            | Self::WipeZone
            | Self::Promote => topology.zones > 1,
            Self::CutOffNode => topology.zones > 1 && topology.nodes_per_zone > 1,
            Self::IsolateNode
            | Self::CutNodes
            | Self::CutNodesOneWay
            | Self::Wipe
            | Self::OldDisk => topology.nodes_per_zone > 1,
            Self::Disturb
            | Self::Crash
            | Self::CrashZone
            | Self::CrashAll
            | Self::ClockJump
            | Self::HoursPass
            | Self::SlowDisk
            | Self::StallDisk
            | Self::DiskError
            | Self::Alter
            | Self::CancelAlter
            | Self::Members
            | Self::WrongClocks
            | Self::FillDisk => true,
        }
    }
}

/// A concrete fault for `world` to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Act {
    /// Temporarily blocks directed links.
    Cut {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Temporarily makes directed links drop and duplicate messages.
    Disturb {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Temporarily cuts the power to nodes.
    Crash {
        /// The nodes, each with its downtime.
        nodes: Vec<(usize, u64)>,
    },
    /// Moves the wall clock of a node by a random amount.
    Jump {
        /// The index of the node.
        node: usize,
        /// The maximum amount, in milliseconds.
        most_ms: u64,
    },
    /// Moves the wall clock of a node by an exact amount.
    SetClock {
        /// The index of the node.
        node: usize,
        /// The amount, in milliseconds.
        by_ms: i64,
    },
    /// Moves several wall clocks in sequence. Each clock is moved back before the next one is
    /// moved.
    WrongClocks {
        /// For each step, the node, the offset in milliseconds, and the duration.
        turns: Vec<(usize, i64, u64)>,
    },
    /// Suspends nodes. They later resume as if nothing had happened.
    Pause {
        /// The indexes of the nodes.
        nodes: Vec<usize>,
        /// The duration of the pause.
        for_ns: u64,
    },
    /// Temporarily adds latency to directed links.
    Delay {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The added latency.
        by_ns: u64,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Skips several hours. Only a brief moment of each hour is simulated.
    Pass {
        /// The number of hours.
        hours: u32,
    },
    /// Temporarily slows down the disk of a node.
    Slow {
        /// The index of the node.
        node: usize,
        /// The factor by which writes take longer.
        factor: u64,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Stalls the next synced write of a node.
    Stall {
        /// The index of the node.
        node: usize,
        /// The duration of the stall.
        for_ns: u64,
    },
    /// Temporarily leaves little or no free space on the disk of a node.
    Fill {
        /// The index of the node.
        node: usize,
        /// The condition of the node during the fault: low on space, or full.
        fitness: Fitness,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Fails the next write of a node.
    FailWrite {
        /// The index of the node.
        node: usize,
    },
    /// Crashes the nodes of a zone and replaces their disks with empty ones.
    WipeZone {
        /// The nodes, each with its downtime.
        nodes: Vec<(usize, u64)>,
    },
    /// Crashes a node and replaces its disk with an empty one.
    Wipe {
        /// The index of the node.
        node: usize,
        /// The downtime of the node.
        down_ns: u64,
    },
    /// Replaces the disk of a node with an empty one, and later reinstalls the original, now stale,
    /// disk.
    PutBack {
        /// The index of the node.
        node: usize,
        /// How long the node runs on the replacement disk first.
        after_ns: u64,
        /// How long the node then runs on the stale disk.
        for_ns: u64,
    },
}

/// Generates the random faults of a run.
#[derive(Debug)]
pub struct Nemesis {
    topology: Topology,
    profile: FaultProfile,
    rng: SmallRng,
}

impl Nemesis {
    /// Creates the nemesis for a scenario.
    pub fn new(topology: Topology, profile: FaultProfile, streams: Streams) -> Self {
        Self {
            topology,
            profile,
            rng: streams.stream("nemesis", 0),
        }
    }

    /// Returns the time of the first fault.
    pub const fn first_at(&self) -> u64 {
        self.profile.start_ns
    }

    /// Returns the next fault and the delay until the following one. There is no fault if the seed
    /// enables no kind of fault at all.
    pub fn strike(&mut self) -> (Option<(FaultKind, Act)>, u64) {
        // Each fault has its own random stream, so that an additional draw within one fault does
        // not change the later faults.
        let pause = self.rng.exponential(self.profile.interval_ns) + 100 * MS;
        let mut rng = Streams::new(self.rng.between(0, u64::MAX)).stream("strike", 0);
        let act = self
            .draw_kind(&mut rng)
            .map(|kind| (kind, self.draw_act(kind, &mut rng)));
        (act, pause)
    }

    fn draw_kind(&self, rng: &mut SmallRng) -> Option<FaultKind> {
        let total: u64 = self.profile.weights.iter().copied().map(u64::from).sum();
        let mut drawn = rng.between(0, total);
        for (kind, weight) in FaultKind::ALL.into_iter().zip(self.profile.weights) {
            let weight = u64::from(weight);
            if drawn < weight && kind.suits(self.topology) {
                return Some(kind);
            }
            drawn = drawn.saturating_sub(weight);
        }
        None
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of fault")]
    fn draw_act(&self, kind: FaultKind, rng: &mut SmallRng) -> Act {
        let nodes = self.topology.nodes();
        let node = rng.index(nodes);
        let (a, b) = two_of(rng, usize::from(self.topology.zones));
        let short = rng.between(300, 12_000) * MS;
        match kind {
            FaultKind::CutZones => cut(both_ways(self.between_zones(a, b)), short),
            FaultKind::CutZonesOneWay => cut(self.between_zones(a, b), short),
            FaultKind::IsolateZone => cut(both_ways(self.out_of_zone(a)), short),
            FaultKind::LongBlock => cut(both_ways(self.out_of_zone(a)), rng.between(12, 30) * SEC),
            FaultKind::IsolateNode => cut(both_ways(self.out_of_node(node)), short),
            FaultKind::CutNodes => cut(both_ways(self.pair_in_zone(rng)), short),
            FaultKind::CutNodesOneWay => cut(self.pair_in_zone(rng), short),
            FaultKind::Disturb => Act::Disturb {
                links: both_ways(self.between_zones(a, b)),
                for_ns: short,
            },
            FaultKind::Crash => Act::Crash {
                nodes: vec![(node, down_ns(rng))],
            },
            FaultKind::CrashZone => Act::Crash {
                nodes: crash_of(self.topology.nodes_of(a), rng),
            },
            FaultKind::CrashAll => Act::Crash {
                nodes: crash_of(0..nodes, rng),
            },
            FaultKind::ClockJump => Act::Jump {
                node,
                most_ms: self.profile.jump_ms_max,
            },
            FaultKind::HoursPass => Act::Pass {
                hours: u32::try_from(rng.between(2, 6)).unwrap_or(2),
            },
            FaultKind::SlowDisk => Act::Slow {
                node,
                factor: rng.between(10, 60),
                for_ns: short,
            },
            FaultKind::StallDisk => Act::Stall {
                node,
                for_ns: rng.between(500, 4000) * MS,
            },
            FaultKind::DiskError => Act::FailWrite { node },
            FaultKind::FillDisk => Act::Fill {
                node,
                fitness: if rng.chance(0.5) {
                    Fitness::Low
                } else {
                    Fitness::Full
                },
                for_ns: short,
            },
            FaultKind::Wipe => Act::Wipe {
                node,
                down_ns: down_ns(rng),
            },
            FaultKind::OldDisk => Act::PutBack {
                node,
                after_ns: rng.between(4, 12) * SEC,
                for_ns: rng.between(2, 8) * SEC,
            },
            FaultKind::WipeZone => Act::WipeZone {
                nodes: crash_of(self.topology.nodes_of(a), rng),
            },
            FaultKind::CutOffNode => {
                let links = self.to_other_zones(node);
                let links = if rng.chance(0.5) {
                    both_ways(links)
                } else {
                    links
                };
                cut(links, rng.between(3, 25) * SEC)
            }
            FaultKind::WrongClocks => Act::WrongClocks {
                turns: wrong_clocks(nodes, rng),
            },
            // These are operator actions, which the `operator` module schedules separately.
            FaultKind::Alter | FaultKind::CancelAlter | FaultKind::Promote | FaultKind::Members => {
                nothing()
            }
        }
    }

    /// Returns a fault that blocks all links between `zone` and the other zones for `for_ns`.
    pub fn isolation(&self, zone: usize, for_ns: u64) -> Act {
        cut(both_ways(self.out_of_zone(zone)), for_ns)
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
        let (a, b) = two_of(rng, usize::from(self.topology.nodes_per_zone));
        let start = self.topology.nodes_of(zone).start;
        vec![(start + a, start + b)]
    }
}

/// Generates two to five wrong clock settings. Most have the same offset, so that any remembered
/// reading of one wrong clock agrees with the next wrong clock.
fn wrong_clocks(nodes: usize, rng: &mut SmallRng) -> Vec<(usize, i64, u64)> {
    let by_ms = rng.between(60_000, WRONG_MS_MAX).cast_signed();
    let by_ms = if rng.chance(0.3) { -by_ms } else { by_ms };
    let turns = 0..rng.between(2, 6);
    let turn = |_| {
        let by_ms = if rng.chance(0.2) { -by_ms } else { by_ms };
        (rng.index(nodes), by_ms, rng.between(200, 9_000) * MS)
    };
    turns.map(turn).collect()
}

/// Returns a fault that does nothing. It is the placeholder for operator actions, which are not
/// generated here.
const fn nothing() -> Act {
    Act::Crash { nodes: Vec::new() }
}

/// Returns two distinct random numbers below `count`, or `(0, 0)` if `count` is less than 2.
fn two_of(rng: &mut SmallRng, count: usize) -> (usize, usize) {
    let a = rng.index(count);
    let b = rng.index(count.saturating_sub(1));
    if count < 2 {
        (0, 0)
    } else {
        (a, if b >= a { b + 1 } else { b })
    }
}

fn cut(links: Vec<(usize, usize)>, for_ns: u64) -> Act {
    Act::Cut { links, for_ns }
}

fn both_ways(mut links: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
    let back: Vec<(usize, usize)> = links.iter().map(|(a, b)| (*b, *a)).collect();
    links.extend(back);
    links.sort_unstable();
    links.dedup();
    links
}

fn crash_of(nodes: std::ops::Range<usize>, rng: &mut SmallRng) -> Vec<(usize, u64)> {
    nodes
        .map(|node| (node, rng.between(20, 3_000) * MS))
        .collect()
}

/// Returns a random downtime. It is often a quick restart, and sometimes long enough for the other
/// nodes to continue without the node.
fn down_ns(rng: &mut SmallRng) -> u64 {
    if rng.chance(0.5) {
        rng.between(20, 500) * MS
    } else {
        rng.between(500, 7_000) * MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::scenario::{Options, Scenario};
    use meridian_core::catalog::Mode;
    use meridian_core::config::PlantedBugs;

    fn nemesis(seed: u64, topology: Topology) -> Nemesis {
        nemesis_of(seed, topology, Mode::Async)
    }

    fn nemesis_of(seed: u64, topology: Topology, mode: Mode) -> Nemesis {
        let options = Options {
            seed,
            seconds: 60,
            topology: Some(topology),
            mode,
            alters: crate::sim::scenario::Alters::Never,
            members: crate::sim::scenario::Alters::Never,
            backups: crate::sim::scenario::Alters::Never,
            retires: crate::sim::scenario::Alters::Never,
            caches: crate::sim::scenario::Alters::Never,
            corruption: crate::sim::scenario::Alters::Never,
            planted: PlantedBugs::default(),
        };
        Nemesis::new(
            topology,
            Scenario::draw(&options).faults,
            Streams::new(seed),
        )
    }

    #[test]
    fn a_seed_draws_the_same_strikes_twice() {
        let mut first = nemesis(3, Topology::THREE_BY_THREE);
        let mut again = nemesis(3, Topology::THREE_BY_THREE);
        for _ in 0..50 {
            assert_eq!(first.strike(), again.strike());
        }
    }

    #[test]
    fn every_kind_is_drawn_somewhere() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let mut nemesis = nemesis_of(seed, Topology::THREE_BY_THREE, Mode::Sync);
            seen.extend(
                (0..100)
                    .filter_map(|_| nemesis.strike().0)
                    .map(|(kind, _)| kind),
            );
        }
        let struck = FaultKind::ALL.into_iter().filter(|kind| {
            let drawn_apart = [
                FaultKind::WipeZone,
                FaultKind::FillDisk,
                FaultKind::HoursPass,
                FaultKind::OldDisk,
                FaultKind::WrongClocks,
                FaultKind::CutOffNode,
            ];
            kind.is_struck() || drawn_apart.contains(kind)
        });
        assert_eq!(seen.len(), struck.count());
    }

    #[test]
    fn no_zone_is_wiped_where_it_may_hold_the_only_copy() {
        for seed in 0..40 {
            let mut nemesis = nemesis(seed, Topology::THREE_BY_THREE);
            let kinds = (0..100).filter_map(|_| nemesis.strike().0);
            assert!(
                kinds
                    .into_iter()
                    .all(|(kind, _)| kind != FaultKind::WipeZone)
            );
        }
    }

    #[test]
    fn an_isolated_zone_keeps_its_links_inside() {
        let nemesis = nemesis(1, Topology::THREE_BY_THREE);
        let links = both_ways(nemesis.out_of_zone(1));
        assert!(links.contains(&(3, 0)) && links.contains(&(8, 5)));
        assert!(!links.contains(&(3, 4)) && !links.contains(&(0, 8)));
    }

    #[test]
    fn a_world_of_one_zone_knows_no_cut_between_zones() {
        let mut nemesis = nemesis(2, Topology::ONE_BY_THREE);
        for (kind, _) in (0..200).filter_map(|_| nemesis.strike().0) {
            assert!(kind.suits(Topology::ONE_BY_THREE), "{kind:?}");
        }
    }
}
