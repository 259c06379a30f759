//! Decides when a node is dead, when it is alive again, and when its maintenance hold is over.
//!
//! Every node keeps these timers, and the control group's leader proposes the verdicts. A change of
//! leader therefore does not delay a repair. A node's downtime accumulates only while
//!
//! * neither this node nor any node that it reaches can reach the node;
//! * this node is in contact with half of the node's zone, and with a majority of the control
//!   group's voters, so that a partition is not taken for a failure;
//! * the node has no maintenance hold.
//!
//! The downtime is reset only after the node has stayed up for a while, so a crash loop counts.
//!
//! Memory bound: one record for each node of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use crate::catalog::Catalog;
use crate::catalog::node_failures::MaintenanceHold;
use crate::config::BugSwitch;
use crate::control::FailureVerdict;
use crate::ids::NodeId;
use crate::limits::DEAD_AFTER_MS_DEFAULT;
use crate::time::{MS, Now};

/// Maximum time that one observation accounts for. Observations are a second apart, and a longer gap
/// means that this node was paused and observed nothing.
const OBSERVATION_MS_MAX: u64 = 2_000;

/// A node's downtime is reset once it has been up for this fraction of `probation_ms`.
const RECOVERY_DIVISOR: u64 = 10;

/// The availability of the cluster's nodes at one moment.
#[derive(Debug, Default)]
pub(super) struct NodeAvailability {
    /// The nodes that neither this node nor any of its reachable peers can reach.
    pub(super) silent: BTreeSet<NodeId>,
    /// The nodes that have announced a restart or a shutdown.
    pub(super) stopping: BTreeSet<NodeId>,
}

/// The recent uptime and downtime of one node.
#[derive(Clone, Copy, Debug, Default)]
struct NodeTimers {
    is_silent: bool,
    down_ms: u64,
    /// The time for which the node has been up without interruption, and under the same hold.
    up_ms: u64,
    hold: Option<MaintenanceHold>,
}

/// The uptime and downtime of every node. Only core 0 fills it.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    timers: BTreeMap<NodeId, NodeTimers>,
    observed_at: Option<Now>,
}

/// Returns how long a dead node must stay up before it gets replicas again.
fn probation_ms(catalog: &Catalog) -> u64 {
    match catalog.failures.dead_after_ms {
        0 => DEAD_AFTER_MS_DEFAULT,
        ms => ms.min(DEAD_AFTER_MS_DEFAULT),
    }
}

fn recovery_ms(catalog: &Catalog) -> u64 {
    probation_ms(catalog) / RECOVERY_DIVISOR
}

/// Returns the zones in which this node can distinguish a failed node from a partition.
fn observable_zones(catalog: &Catalog, silent: &BTreeSet<NodeId>) -> BTreeSet<ZoneId> {
    let voters = &catalog.control_voters;
    let responsive = voters.iter().filter(|id| !silent.contains(&id.node()));
    let has_quorum = responsive.count() > voters.len() / 2;
    let is_half_up = |zone: &ZoneId| {
        let nodes = || catalog.joined_nodes(*zone);
        nodes().filter(|node| silent.contains(node)).count() <= nodes().count() / 2
    };
    let zones = catalog.zones.keys().copied();
    zones
        .filter(|zone| has_quorum && is_half_up(zone))
        .collect()
}

impl FailureDetector {
    /// Advances the timers. Called after each reachability check.
    pub(super) fn observe(
        &mut self,
        now: Now,
        catalog: &Catalog,
        nodes: &NodeAvailability,
        ignore_partitions: BugSwitch,
    ) {
        let since = self.observed_at.replace(now).unwrap_or(now);
        let elapsed_ms = (now.mono_ns.saturating_sub(since.mono_ns) / MS).min(OBSERVATION_MS_MAX);
        let observable = observable_zones(catalog, &nodes.silent);
        self.timers
            .retain(|node, _| catalog.nodes.contains_key(node));
        for (node, record) in &catalog.nodes {
            let timers = self.timers.entry(*node).or_default();
            let hold = catalog.failures.holds.get(node).copied();
            timers.is_silent = nodes.silent.contains(node);
            let is_up = !timers.is_silent && !nodes.stopping.contains(node);
            timers.up_ms = if is_up && timers.hold == hold {
                timers.up_ms.saturating_add(elapsed_ms)
            } else {
                0
            };
            timers.hold = hold;
            let is_excused = hold.is_some()
                || record.is_pending_join()
                || !(observable.contains(&record.zone) || ignore_partitions.is_on());
            if is_excused || timers.up_ms >= recovery_ms(catalog) {
                timers.down_ms = 0;
            } else if timers.is_silent {
                timers.down_ms = timers.down_ms.saturating_add(elapsed_ms);
            }
        }
    }

    /// Returns whether the last observation found no sign of life from `node`.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.timers
            .get(&node)
            .is_some_and(|timers| timers.is_silent)
    }

    /// Returns the verdicts that the catalog does not reflect yet.
    pub(super) fn verdicts(&self, now: Now, catalog: &Catalog) -> Vec<FailureVerdict> {
        let verdict = |(node, timers): (&NodeId, &NodeTimers)| {
            let (node, failures) = (*node, &catalog.failures);
            let is_over = |hold: &MaintenanceHold| {
                let has_restarted =
                    timers.hold == Some(*hold) && timers.up_ms >= recovery_ms(catalog);
                now.wall_ms >= hold.until_ms || hold.ends_after_restart && has_restarted
            };
            if let Some(hold) = failures.holds.get(&node).copied().filter(is_over) {
                return Some(FailureVerdict::HoldEnded { node, hold });
            }
            if catalog.is_dead(node) && timers.up_ms >= probation_ms(catalog) {
                return Some(FailureVerdict::Alive { node });
            }
            let generation = catalog.nodes.get(&node)?.generation;
            let is_overdue = timers.is_silent && timers.down_ms >= failures.dead_after_ms;
            (is_overdue && catalog.can_mark_dead(node))
                .then_some(FailureVerdict::Dead { node, generation })
        };
        self.timers.iter().filter_map(verdict).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Policy;
    use crate::catalog::feature_level::FeatureLevel;
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::initial_catalog;

    const NODE: NodeId = NodeId(9);
    const DEAD: FailureVerdict = FailureVerdict::Dead {
        node: NODE,
        generation: 0,
    };

    /// A detector in a cluster of three zones with the nodes 1 to 3, 4 to 6 and 7 to 9.
    struct Observer {
        detector: FailureDetector,
        catalog: Catalog,
        now: Now,
        stopping: BTreeSet<NodeId>,
    }

    impl Observer {
        fn new() -> Self {
            let zone = |id| ZoneSeed {
                is_witness: false,
                id: ZoneId(id),
                name: format!("z{id}"),
            };
            let node = |id: u16| NodeSeed {
                id: NodeId(u64::from(id)),
                name: format!("n{id}"),
                zone: ZoneId(id.div_ceil(3)),
                addr: String::new(),
                peer_addr: String::new(),
            };
            let seed = ClusterSeed {
                cluster: "test".to_owned(),
                zones: (1..=3).map(zone).collect(),
                nodes: (1..=9).map(node).collect(),
            };
            let mut catalog = initial_catalog(&seed, 1, Policy::default(), 7, [0; 32], 9).unwrap();
            catalog.level = FeatureLevel::NEWEST;
            let mut observer = Self {
                detector: FailureDetector::default(),
                catalog,
                now: Now::default(),
                stopping: BTreeSet::new(),
            };
            observer.run(1, &[]);
            observer
        }

        /// Observes once a second while the given nodes are silent, and returns the final verdicts.
        fn run(&mut self, seconds: u64, silent: &[u64]) -> Vec<FailureVerdict> {
            let nodes = NodeAvailability {
                silent: silent.iter().copied().map(NodeId).collect(),
                stopping: self.stopping.clone(),
            };
            for _ in 0..seconds {
                self.now.mono_ns += 1_000 * MS;
                self.now.wall_ms += 1_000;
                self.detector
                    .observe(self.now, &self.catalog, &nodes, BugSwitch::default());
            }
            self.detector.verdicts(self.now, &self.catalog)
        }

        fn hold(&mut self, seconds: u64, ends_after_restart: bool) -> FailureVerdict {
            let hold = MaintenanceHold {
                until_ms: self.now.wall_ms + seconds * 1_000,
                ends_after_restart,
            };
            self.catalog.failures.holds.insert(NODE, hold);
            FailureVerdict::HoldEnded { node: NODE, hold }
        }
    }

    #[test]
    fn node_is_dead_after_ten_minutes_and_alive_after_ten_more() {
        let mut observer = Observer::new();
        assert_eq!(observer.run(599, &[9]), []);
        assert_eq!(observer.run(1, &[9]), [DEAD]);
        observer.catalog.failures.dead.insert(NODE);
        assert_eq!(observer.run(599, &[]), []);
        assert_eq!(observer.run(1, &[]), [FailureVerdict::Alive { node: NODE }]);
    }

    #[test]
    fn downtime_accumulates_until_the_node_stays_up_for_a_minute() {
        for (up_seconds, expected) in [(59, vec![DEAD]), (60, vec![])] {
            let mut observer = Observer::new();
            observer.run(400, &[9]);
            observer.run(up_seconds, &[]);
            assert_eq!(observer.run(400, &[9]), expected);
        }
    }

    #[test]
    fn partition_from_most_of_a_zone_or_from_the_control_quorum_is_no_downtime() {
        for silent in [&[7, 8, 9][..], &[8, 9], &[1, 4, 5, 9]] {
            let mut observer = Observer::new();
            assert_eq!(observer.run(3_600, silent), []);
            assert_eq!(observer.run(599, &[9]), []);
        }
    }

    #[test]
    fn pause_of_the_observer_is_no_downtime() {
        let mut observer = Observer::new();
        observer.now.mono_ns += 3_600_000 * MS;
        assert_eq!(observer.run(10, &[9]), []);
    }

    #[test]
    fn downtime_starts_when_the_hold_ends() {
        let mut observer = Observer::new();
        let ended = observer.hold(7_200, false);
        assert_eq!(observer.run(100, &[]), []);
        assert_eq!(observer.run(7_099, &[9]), []);
        assert_eq!(observer.run(1, &[9]), [ended]);
        observer.catalog.failures.holds.clear();
        assert_eq!(observer.run(599, &[9]), []);
        assert_eq!(observer.run(1, &[9]), [DEAD]);
    }

    #[test]
    fn hold_for_a_restart_ends_a_minute_after_the_restart() {
        let mut observer = Observer::new();
        observer.run(100, &[]);
        let ended = observer.hold(3_600, true);
        assert_eq!(observer.run(0, &[]), []);
        observer.stopping.insert(NODE);
        assert_eq!(observer.run(300, &[]), []);
        assert_eq!(observer.run(900, &[9]), []);
        observer.stopping.clear();
        assert_eq!(observer.run(59, &[]), []);
        assert_eq!(observer.run(1, &[]), [ended]);
    }
}
