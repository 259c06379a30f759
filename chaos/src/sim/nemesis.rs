//! The nemesis (fault injector), which chooses the faults to inject, their times and their
//! durations.
//!
//! The nemesis only chooses the faults, and `world` applies them. Each fault is drawn from its own
//! random stream, so that the fault schedule of a seed stays the same when the workload changes.
//! Every fault is undone when its duration ends, or at the latest when the run stops injecting
//! faults and heals the cluster.

use meridian_core::api::node_condition::NodeCondition;
use rand::rngs::SmallRng;

use crate::sim::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::sim::scenario::{FaultProfile, Topology};

/// The maximum offset that the `WrongClocks` fault applies to one node's wall clock while the other
/// clocks are correct: two days.
const CLOCK_ERROR_MS_MAX: u64 = 2 * 24 * 3_600_000;

/// A kind of fault or operator action that a simulation can inject and counts in its reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Blocks all links between two zones, in both directions.
    PartitionZones,
    /// Blocks all links between two zones, in one direction.
    PartitionZonesOneWay,
    /// Blocks all links between one zone and the other zones.
    IsolateZone,
    /// Isolates a zone for so long that the outboxes (the writes that are queued for other zones)
    /// exceed their size limit.
    LongIsolation,
    /// Blocks all links of one node.
    IsolateNode,
    /// Blocks the link between two nodes of a zone, in both directions.
    PartitionNodes,
    /// Blocks the link between two nodes of a zone, in one direction.
    PartitionNodesOneWay,
    /// Drops and duplicates many messages between two zones, or within one zone.
    LossyLinks,
    /// One node loses power.
    Crash,
    /// All nodes of a zone lose power.
    CrashZone,
    /// All nodes lose power.
    CrashAll,
    /// A node's wall clock jumps forward or backward.
    ClockJump,
    /// All clocks skip several hours of idle time.
    SkipHours,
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
    /// [`operator_plan`](crate::sim::operator_plan) module chooses the time.
    Alter,
    /// An operator cancels a change of the replication policy or the promotion of a mirror.
    CancelAlter,
    /// An operator promotes a read-only mirror to be the home zone. The
    /// [`operator_plan`](crate::sim::operator_plan) module chooses the time.
    Promote,
    /// A disk is temporarily full. At most one disk per zone is full at a time.
    FillDisk,
    /// An operator adds, drains, moves or removes a node. The
    /// [`membership_plan`](crate::sim::membership_plan) module chooses the change.
    ChangeMembers,
    /// One node loses its disk, and later runs on the original disk again for a while. This takes
    /// the place of [`FaultKind::Wipe`].
    StaleDisk,
    /// Several wall clocks are set to a wrong time and corrected again, one after the other.
    WrongClocks,
    /// Blocks the links between one node and the other zones, in one or both directions, for so
    /// long that other nodes start to relay its messages.
    PartialPartition,
}

impl FaultKind {
    /// All kinds, in the order in which reports list them.
    pub const ALL: [Self; 26] = [
        Self::PartitionZones,
        Self::PartitionZonesOneWay,
        Self::IsolateZone,
        Self::LongIsolation,
        Self::IsolateNode,
        Self::PartitionNodes,
        Self::PartitionNodesOneWay,
        Self::LossyLinks,
        Self::Crash,
        Self::CrashZone,
        Self::CrashAll,
        Self::ClockJump,
        Self::SkipHours,
        Self::SlowDisk,
        Self::StallDisk,
        Self::DiskError,
        Self::Wipe,
        Self::WipeZone,
        Self::Alter,
        Self::CancelAlter,
        Self::Promote,
        Self::FillDisk,
        Self::ChangeMembers,
        Self::StaleDisk,
        Self::WrongClocks,
        Self::PartialPartition,
    ];

    /// Returns the name of the kind in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::PartitionZones => "cut-zones",
            Self::PartitionZonesOneWay => "cut-zones-one-way",
            Self::IsolateZone => "isolate-zone",
            Self::LongIsolation => "long-block",
            Self::IsolateNode => "isolate-node",
            Self::PartitionNodes => "cut-nodes",
            Self::PartitionNodesOneWay => "cut-nodes-one-way",
            Self::LossyLinks => "disturb",
            Self::Crash => "crash",
            Self::CrashZone => "crash-zone",
            Self::CrashAll => "crash-all",
            Self::ClockJump => "clock-jump",
            Self::SkipHours => "hours-pass",
            Self::SlowDisk => "slow-disk",
            Self::StallDisk => "stall-disk",
            Self::DiskError => "disk-error",
            Self::Wipe => "wipe",
            Self::WipeZone => "wipe-zone",
            Self::Alter => "alter",
            Self::CancelAlter => "cancel-alter",
            Self::Promote => "promote",
            Self::FillDisk => "fill-disk",
            Self::ChangeMembers => "members",
            Self::StaleDisk => "old-disk",
            Self::WrongClocks => "wrong-clocks",
            Self::PartialPartition => "cut-off-node",
        }
    }

    /// Returns whether any scenario may select this kind of fault at random. The other kinds occur
    /// only in scenarios that enable them explicitly.
    pub fn is_always_eligible(self) -> bool {
        !matches!(
            self,
            Self::SkipHours
                | Self::WipeZone
                | Self::Alter
                | Self::CancelAlter
                | Self::Promote
                | Self::FillDisk
                | Self::ChangeMembers
                | Self::StaleDisk
                | Self::WrongClocks
                | Self::PartialPartition
        )
    }

    /// Returns whether this kind is meaningful in a cluster with the given topology.
    pub const fn applies_to(self, topology: Topology) -> bool {
        match self {
            Self::PartitionZones
            | Self::PartitionZonesOneWay
            | Self::IsolateZone
            | Self::LongIsolation
            | Self::WipeZone
            | Self::Promote => topology.zones > 1,
            Self::PartialPartition => topology.zones > 1 && topology.nodes_per_zone > 1,
            Self::IsolateNode
            | Self::PartitionNodes
            | Self::PartitionNodesOneWay
            | Self::Wipe
            | Self::StaleDisk => topology.nodes_per_zone > 1,
            Self::LossyLinks
            | Self::Crash
            | Self::CrashZone
            | Self::CrashAll
            | Self::ClockJump
            | Self::SkipHours
            | Self::SlowDisk
            | Self::StallDisk
            | Self::DiskError
            | Self::Alter
            | Self::CancelAlter
            | Self::ChangeMembers
            | Self::WrongClocks
            | Self::FillDisk => true,
        }
    }
}

/// A concrete fault, with its target nodes or links and its duration, for the simulation to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultAction {
    /// Temporarily blocks directed links.
    Partition {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Temporarily makes directed links drop and duplicate messages.
    LossyLinks {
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
    ClockJump {
        /// The index of the node.
        node: usize,
        /// The maximum size of the jump, in milliseconds.
        max_ms: u64,
    },
    /// Moves the wall clock of a node by an exact amount.
    ShiftClock {
        /// The index of the node.
        node: usize,
        /// The offset to add to the wall clock, in milliseconds.
        by_ms: i64,
    },
    /// Moves several wall clocks in sequence. Each clock is moved back before the next one is
    /// moved.
    WrongClocks {
        /// For each step, the node, the offset in milliseconds, and the duration.
        steps: Vec<(usize, i64, u64)>,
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
    SkipHours {
        /// The number of hours.
        hours: u32,
    },
    /// Temporarily slows down the disk of a node.
    SlowDisk {
        /// The index of the node.
        node: usize,
        /// The factor by which writes take longer.
        factor: u64,
        /// The duration of the fault.
        for_ns: u64,
    },
    /// Stalls the next synced write of a node.
    StallDisk {
        /// The index of the node.
        node: usize,
        /// The duration of the stall.
        for_ns: u64,
    },
    /// Temporarily leaves little or no free space on the disk of a node.
    FillDisk {
        /// The index of the node.
        node: usize,
        /// The condition of the node during the fault: low on space, or full.
        condition: NodeCondition,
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
    StaleDisk {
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
        let fault = self
            .draw_kind(&mut rng)
            .map(|kind| (kind, self.draw_action(kind, &mut rng)));
        (fault, pause)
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
    fn draw_action(&self, kind: FaultKind, rng: &mut SmallRng) -> FaultAction {
        let nodes = self.topology.nodes();
        let node = rng.index(nodes);
        let (a, b) = draw_distinct_pair(rng, usize::from(self.topology.zones));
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
    use crate::sim::scenario::{RunOptions, Scenario};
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
