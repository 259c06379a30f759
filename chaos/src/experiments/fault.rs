//! The faults of an experiment: their types, their targets, and their descriptions in the report.

use super::topology::ClusterTopology;

/// A fault that an experiment injects at a scheduled time.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The start time, relative to the start of the load. With `after`, the earliest start time.
    pub at_ms: u64,
    /// The pause after the previous fault, if this one has no fixed start time.
    pub after: Option<Wait>,
    /// The duration, or 0 for an instantaneous fault.
    pub for_ms: u64,
    /// The type of the fault, with its targets.
    pub kind: FaultType,
}

/// The pause between the end of one fault and the start of the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// This many milliseconds.
    Time(u64),
    /// Until this many further writes are acknowledged.
    Writes(u64),
    /// Until the first mirror has served a new snapshot and is receiving another one.
    Transfer,
}

/// The type of a fault, with its targets. A link is a directed pair of zones, `(from, to)`.
#[derive(Clone, Debug, PartialEq)]
pub enum FaultType {
    /// A network partition: the links drop all messages. If an interval in milliseconds is given,
    /// the links flap: they alternate between down and up for that long each.
    Partition(Vec<(usize, usize)>, Option<u64>),
    /// The zone of the target is partitioned from all others.
    Isolate(FaultTarget),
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
    /// The keyspace is split into this number of shards.
    Split(u32),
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
    /// The node that leads a random shard.
    AnyLeader,
    /// A random node.
    AnyNode,
}

impl Fault {
    /// Returns a setting of this fault that only local processes support, if it has one.
    pub const fn local_setting(&self) -> Option<&'static str> {
        if self.after.is_some() {
            return Some("after");
        }
        match &self.kind {
            FaultType::Isolate(_) => Some("a cut of a node's zone"),
            FaultType::Split(_) => Some("split"),
            FaultType::Kill(target)
            | FaultType::Pause(target)
            | FaultType::LoseDisk(target)
            | FaultType::FillDisk(target)
            | FaultType::SlowDisk(target) => match target {
                FaultTarget::AnyLeader => Some("any-leader"),
                FaultTarget::AnyNode => Some("any-node"),
                FaultTarget::Nodes(_) | FaultTarget::Leader => None,
            },
            FaultType::Partition(..)
            | FaultType::MessageLoss(_)
            | FaultType::Delay(..)
            | FaultType::Restart(_)
            | FaultType::SetClock(..)
            | FaultType::ChangeMode(_)
            | FaultType::Promote(_) => None,
        }
    }

    /// Returns the time at which the fault ends. A clock jump and a change of the keyspace last
    /// until the end of the load, at `length_ms`.
    pub const fn end_ms(&self, length_ms: u64) -> u64 {
        match self.kind {
            FaultType::SetClock(..)
            | FaultType::ChangeMode(_)
            | FaultType::Split(_)
            | FaultType::Promote(_) => length_ms,
            FaultType::Partition(..)
            | FaultType::Isolate(_)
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
            FaultType::Isolate(target) => {
                format!(
                    "network partition: the zone of {}",
                    target.describe(topology)
                )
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
            FaultType::Split(shards) => format!("split into {shards} shards"),
            FaultType::Promote(zone) => format!(
                "failover to the read-only mirror in zone {}",
                topology.zones.get(*zone).map_or("", String::as_str)
            ),
        }
    }

    /// Returns the zones that the fault affects directly. If its target is chosen during the run, or
    /// it changes the keyspace, these are all zones.
    pub fn affected_zones(&self, topology: &ClusterTopology) -> Vec<usize> {
        let mut zones: Vec<usize> = match &self.kind {
            FaultType::Partition(links, _)
            | FaultType::MessageLoss(links)
            | FaultType::Delay(links, _) => links.iter().flat_map(|(a, b)| [*a, *b]).collect(),
            FaultType::Isolate(target)
            | FaultType::Kill(target)
            | FaultType::Pause(target)
            | FaultType::LoseDisk(target)
            | FaultType::SlowDisk(target)
            | FaultType::FillDisk(target) => match target {
                FaultTarget::Nodes(nodes) => zones_of_nodes(nodes, topology),
                FaultTarget::Leader | FaultTarget::AnyLeader | FaultTarget::AnyNode => {
                    (0..topology.zones.len()).collect()
                }
            },
            FaultType::Restart(nodes) | FaultType::SetClock(nodes, _) => {
                zones_of_nodes(nodes, topology)
            }
            FaultType::ChangeMode(_) | FaultType::Split(_) | FaultType::Promote(_) => {
                (0..topology.zones.len()).collect()
            }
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
            Self::AnyLeader => "a random leader".to_owned(),
            Self::AnyNode => "a random node".to_owned(),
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
