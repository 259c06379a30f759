//! The definition of an experiment: its topology, its load, its schedule of faults, and the
//! guarantees to check.
//!
//! The same definition runs on the simulator (`simulated`) and on real processes (`real`).

use az::SaturatingAs;
use meridian_core::catalog::Policy;

use super::guarantee::Guarantee;

/// A parsed experiment file, with defaults filled in for every omitted setting.
#[derive(Clone, Debug)]
pub struct Experiment {
    /// The name of the experiment, taken from the name of its file.
    pub name: String,
    /// A one-line description of the behavior that the experiment demonstrates.
    pub about: String,
    /// The contents of the experiment file.
    pub text: String,
    /// The zones and nodes of the cluster.
    pub topology: ClusterTopology,
    /// The duration of the load and the fault schedule.
    pub length_ms: u64,
    /// Whether a killed process loses the data that it has not fsynced.
    pub has_power_loss: bool,
    /// The client workload.
    pub load: ExperimentLoad,
    /// The keyspaces to test. Each gets a separate run with the same faults.
    pub keyspaces: Vec<ExperimentKeyspace>,
    /// The faults to inject, in file order.
    pub faults: Vec<Fault>,
}

impl Experiment {
    /// Returns the start of the first fault and the end of the last, in milliseconds. Without
    /// faults, returns the bounds of the entire run.
    pub fn fault_period_ms(&self) -> (u64, u64) {
        let first = self.faults.iter().map(|fault| fault.at_ms).min();
        let ends = self.faults.iter().map(|fault| fault.end_ms(self.length_ms));
        (first.unwrap_or(0), ends.max().unwrap_or(self.length_ms))
    }
}

/// The zones and nodes of an experiment, and the network delays between the zones.
#[derive(Clone, Debug)]
pub struct ClusterTopology {
    /// The names of the zones.
    pub zones: Vec<String>,
    /// The number of nodes in each zone. Nodes are named after their zone: `a1`, `a2`.
    pub nodes_per_zone: u16,
    /// The one-way delay from each zone to each other zone, in milliseconds.
    pub delays_ms: Vec<Vec<u64>>,
}

impl ClusterTopology {
    /// Returns the name of a node. Nodes are indexed from 0 across all zones.
    pub fn node_name(&self, node: usize) -> String {
        let per_zone = usize::from(self.nodes_per_zone.max(1));
        let zone = self.zones.get(node / per_zone).map_or("", String::as_str);
        format!("{zone}{}", node % per_zone + 1)
    }

    /// Returns the number of zones.
    pub fn zone_count(&self) -> u16 {
        self.zones.len().saturating_as::<u16>()
    }

    /// Returns the total number of nodes.
    pub fn node_count(&self) -> usize {
        self.zones.len() * usize::from(self.nodes_per_zone)
    }

    /// Returns the indexes of the nodes in `zone`. Zones and nodes are indexed from 0.
    pub fn zone_nodes(&self, zone: usize) -> std::ops::Range<usize> {
        let per_zone = usize::from(self.nodes_per_zone);
        zone * per_zone..(zone + 1) * per_zone
    }
}

/// The client workload of an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExperimentLoad {
    /// The number of clients in each zone that run single-key operations.
    pub clients: u16,
    /// The number of clients in each zone that run transactions.
    pub txn_clients: u16,
    /// The number of operations that each client starts per second, if responses arrive quickly
    /// enough.
    pub rate: u64,
    /// The number of keys that all clients contend for.
    pub keys: u16,
    /// The percentage of single-key operations that are writes.
    pub writes_percent: u16,
    /// Whether all transactions belong to the bank workload, which transfers money between accounts
    /// and checks that the total stays constant.
    pub is_bank: bool,
    /// The consistency level of the clients' ordinary single-key reads.
    pub reads: ReadConsistency,
}

impl ExperimentLoad {
    /// Returns whether every run with this load sends operations that exercise `guarantee`. Whether
    /// the other guarantees are exercised depends on the seed.
    pub const fn always_exercises(self, guarantee: Guarantee) -> bool {
        match guarantee {
            Guarantee::Durable
            | Guarantee::Siblings
            | Guarantee::Linearizable
            | Guarantee::Mirrors
            | Guarantee::Receipts => self.clients > 0,
            Guarantee::Serializable => self.txn_clients > 0,
            Guarantee::SurvivesModeChange | Guarantee::Convergence | Guarantee::Recovers => true,
            Guarantee::Sessions
            | Guarantee::Staleness
            | Guarantee::AtMostOnce
            | Guarantee::NoResurrection => false,
        }
    }
}

/// The consistency level of the ordinary single-key reads in an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Reads return the latest value.
    Linearizable,
    /// Reads return the value in the nearest replica, however old it is.
    Eventual,
}

/// A keyspace that an experiment tests.
#[derive(Clone, Debug)]
pub struct ExperimentKeyspace {
    /// The name of the keyspace in the report.
    pub label: String,
    /// The keyspace's settings. Zones are numbered from 1, in file order.
    pub policy: Policy,
    /// The guarantees to check.
    pub guarantees: Vec<Guarantee>,
    /// Whether the experiment file lists the guarantees to check, in its `hold` setting. Otherwise
    /// all guarantees of the keyspace's mode are checked.
    pub has_hold_list: bool,
    /// The read leases of a `sync` keyspace.
    pub read_leases: meridian_core::catalog::wan_settings::ReadLeases,
}

impl ExperimentKeyspace {
    /// Returns whether the experiment must exercise `guarantee`, that is, whether it exits with an
    /// error if no operation tested the guarantee.
    ///
    /// If the experiment file lists guarantees, each of them is required. Otherwise only those that
    /// `load` always exercises are required.
    pub const fn requires(&self, guarantee: Guarantee, load: ExperimentLoad) -> bool {
        self.has_hold_list || load.always_exercises(guarantee)
    }
}

/// A fault that an experiment injects at a scheduled time.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The start time, relative to the start of the load.
    pub at_ms: u64,
    /// The duration, or 0 for an instantaneous fault.
    pub for_ms: u64,
    /// The type of the fault, with its targets.
    pub kind: FaultType,
}

/// The type of a fault, with its targets. A link is a directed pair of zones, `(from, to)`.
#[derive(Clone, Debug, PartialEq)]
pub enum FaultType {
    /// A network partition: the links drop all messages. If an interval in milliseconds is given,
    /// the links flap: they alternate between down and up for that long each.
    Partition(Vec<(usize, usize)>, Option<u64>),
    /// The links drop a quarter of all messages.
    MessageLoss(Vec<(usize, usize)>),
    /// The links delay messages by this many additional milliseconds.
    Delay(Vec<(usize, usize)>, u64),
    /// The nodes lose power, and restart when the fault ends.
    Kill(FaultTarget),
    /// The nodes are frozen, and resume with their state intact when the fault ends.
    Pause(FaultTarget),
    /// The nodes are restarted one at a time.
    Restart(Vec<usize>),
    /// The nodes are killed, and restart with empty disks.
    LoseDisk(FaultTarget),
    /// The nodes' disks run out of free space.
    FillDisk(FaultTarget),
    /// The nodes' fsyncs take about 250 ms.
    SlowDisk(FaultTarget),
    /// The nodes' wall clocks jump by this many milliseconds.
    SetClock(Vec<usize>, i64),
    /// The keyspace is changed to this replication mode.
    ChangeMode(meridian_core::catalog::Mode),
    /// The mirror in this zone is promoted, so that the zone becomes the home zone.
    Promote(usize),
}

/// The nodes that a fault affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultTarget {
    /// The nodes with these indexes, starting at 0.
    Nodes(Vec<usize>),
    /// The node that leads the first shard when the fault starts.
    Leader,
}

impl Fault {
    /// Returns the time at which the fault ends. A clock jump, a mode change and a promotion last
    /// until the end of the load, at `length_ms`.
    pub const fn end_ms(&self, length_ms: u64) -> u64 {
        match self.kind {
            FaultType::SetClock(..) | FaultType::ChangeMode(_) | FaultType::Promote(_) => length_ms,
            FaultType::Partition(..)
            | FaultType::MessageLoss(_)
            | FaultType::Delay(..)
            | FaultType::Kill(_)
            | FaultType::Pause(_)
            | FaultType::Restart(_)
            | FaultType::LoseDisk(_)
            | FaultType::SlowDisk(_)
            | FaultType::FillDisk(_) => self.at_ms + self.for_ms,
        }
    }

    /// Returns a human-readable description of the fault.
    pub fn describe(&self, topology: &ClusterTopology) -> String {
        match &self.kind {
            FaultType::Partition(links, None) => {
                format!("network partition: {}", describe_links(links, topology))
            }
            FaultType::Partition(links, Some(flap_ms)) => {
                let links = describe_links(links, topology);
                format!("network partition that toggles every {flap_ms} ms: {links}")
            }
            FaultType::MessageLoss(links) => {
                format!("25% message loss: {}", describe_links(links, topology))
            }
            FaultType::Delay(links, by_ms) => {
                format!(
                    "{by_ms} ms of added delay: {}",
                    describe_links(links, topology)
                )
            }
            FaultType::Kill(target) => format!("killed: {}", target.describe(topology)),
            FaultType::Pause(target) => format!("paused: {}", target.describe(topology)),
            FaultType::Restart(nodes) => {
                let names = nodes.iter().map(|node| topology.node_name(*node));
                let names = names.collect::<Vec<_>>().join(", ");
                format!("rolling restart: {names}")
            }
            FaultType::LoseDisk(target) => format!("disk lost: {}", target.describe(topology)),
            FaultType::FillDisk(target) => format!("disk full: {}", target.describe(topology)),
            FaultType::SlowDisk(target) => format!("disk slow: {}", target.describe(topology)),
            FaultType::SetClock(nodes, by_ms) => {
                let hours = by_ms / 3_600_000;
                let by = if hours == 0 {
                    format!("{by_ms:+} ms")
                } else {
                    format!("{hours:+} h")
                };
                let nodes = FaultTarget::Nodes(nodes.clone());
                format!("clock shifted by {by}: {}", nodes.describe(topology))
            }
            FaultType::ChangeMode(mode) => format!("mode changed to {}", mode.name()),
            FaultType::Promote(zone) => format!(
                "failover to the read-only mirror in zone {}",
                topology.zones.get(*zone).map_or("", String::as_str)
            ),
        }
    }

    /// Returns the zones that the fault affects directly. If it targets the leader, changes the
    /// mode or promotes a mirror, these are all zones.
    pub fn affected_zones(&self, topology: &ClusterTopology) -> Vec<usize> {
        let mut zones: Vec<usize> = match &self.kind {
            FaultType::Partition(links, _)
            | FaultType::MessageLoss(links)
            | FaultType::Delay(links, _) => links.iter().flat_map(|(a, b)| [*a, *b]).collect(),
            FaultType::Kill(target)
            | FaultType::Pause(target)
            | FaultType::LoseDisk(target)
            | FaultType::SlowDisk(target)
            | FaultType::FillDisk(target) => match target {
                FaultTarget::Nodes(nodes) => zones_of_nodes(nodes, topology),
                FaultTarget::Leader => (0..topology.zones.len()).collect(),
            },
            FaultType::Restart(nodes) | FaultType::SetClock(nodes, _) => {
                zones_of_nodes(nodes, topology)
            }
            FaultType::ChangeMode(_) | FaultType::Promote(_) => (0..topology.zones.len()).collect(),
        };
        zones.sort_unstable();
        zones.dedup();
        zones
    }
}

fn zones_of_nodes(nodes: &[usize], topology: &ClusterTopology) -> Vec<usize> {
    let per_zone = usize::from(topology.nodes_per_zone.max(1));
    nodes.iter().map(|node| node / per_zone).collect()
}

impl FaultTarget {
    fn describe(&self, topology: &ClusterTopology) -> String {
        match self {
            Self::Leader => "the leader".to_owned(),
            Self::Nodes(nodes) if nodes.len() == topology.node_count() => "all nodes".to_owned(),
            Self::Nodes(nodes) => {
                let names = nodes.iter().map(|node| topology.node_name(*node));
                names.collect::<Vec<_>>().join(", ")
            }
        }
    }
}

/// Formats links as text: `a – b` if both directions are included, and `a → b` if only one is.
fn describe_links(links: &[(usize, usize)], topology: &ClusterTopology) -> String {
    let name = |zone: &usize| topology.zones.get(*zone).map_or("", String::as_str);
    let descriptions = links.iter().filter_map(|(from, to)| {
        let is_two_way = links.contains(&(*to, *from));
        (!is_two_way || from < to).then(|| {
            let symbol = if is_two_way { "–" } else { "→" };
            format!("{} {symbol} {}", name(from), name(to))
        })
    });
    descriptions.collect::<Vec<_>>().join(", ")
}
