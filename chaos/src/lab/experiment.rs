//! The definition of an experiment: its topology, its load, its schedule of faults, and the
//! guarantees to check.
//!
//! The same definition runs on the simulator (`simulated`) and on real processes (`real`).

use meridian_core::catalog::Policy;

use super::promise::Promise;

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
    pub place: Place,
    /// The duration of the load and the fault schedule.
    pub length_ms: u64,
    /// The client workload.
    pub load: Load,
    /// The keyspaces to test. Each gets a separate run with the same faults.
    pub keyspaces: Vec<Keyspace>,
    /// The faults to inject, in file order.
    pub faults: Vec<Fault>,
}

impl Experiment {
    /// Returns the start of the first fault and the end of the last, in milliseconds. Without
    /// faults, returns the bounds of the entire run.
    pub fn faulty_ms(&self) -> (u64, u64) {
        let first = self.faults.iter().map(|fault| fault.at_ms).min();
        let ends = self.faults.iter().map(|fault| fault.end_ms(self.length_ms));
        (first.unwrap_or(0), ends.max().unwrap_or(self.length_ms))
    }
}

/// The zones and nodes of an experiment, and the network delays between the zones.
#[derive(Clone, Debug)]
pub struct Place {
    /// The names of the zones.
    pub zones: Vec<String>,
    /// The number of nodes in each zone. Nodes are named after their zone: `a1`, `a2`.
    pub nodes: u16,
    /// The one-way delay from each zone to each other zone, in milliseconds.
    pub delays_ms: Vec<Vec<u64>>,
}

impl Place {
    /// Returns the name of a node. Nodes are indexed from 0 across all zones.
    pub fn node_name(&self, node: usize) -> String {
        let per_zone = usize::from(self.nodes.max(1));
        let zone = self.zones.get(node / per_zone).map_or("", String::as_str);
        format!("{zone}{}", node % per_zone + 1)
    }

    /// Returns the number of zones.
    pub fn zone_count(&self) -> u16 {
        u16::try_from(self.zones.len()).unwrap_or(u16::MAX)
    }

    /// Returns the total number of nodes.
    pub fn node_count(&self) -> usize {
        self.zones.len() * usize::from(self.nodes)
    }

    /// Returns the indexes of the nodes in `zone`. Zones and nodes are indexed from 0.
    pub fn nodes_of(&self, zone: usize) -> std::ops::Range<usize> {
        let per_zone = usize::from(self.nodes);
        zone * per_zone..(zone + 1) * per_zone
    }
}

/// The client workload of an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The number of clients in each zone that run single-key operations.
    pub clients: u16,
    /// The number of clients in each zone that run transactions.
    pub transactors: u16,
    /// The number of operations that each client starts per second, if responses arrive quickly
    /// enough.
    pub rate: u64,
    /// The number of keys that all clients contend for.
    pub keys: u16,
    /// The percentage of single-key operations that are writes.
    pub writes_percent: u16,
    /// Whether all transactions belong to the bank workload.
    pub is_bank: bool,
    /// The read level of ordinary reads.
    pub reads: Reads,
}

impl Load {
    /// Returns whether every run with this load sends operations that exercise `guarantee`. Whether
    /// the other guarantees are exercised depends on the seed.
    pub const fn tries(self, promise: Promise) -> bool {
        match promise {
            Promise::Durable
            | Promise::Siblings
            | Promise::Linearizable
            | Promise::Mirrors
            | Promise::Receipts => self.clients > 0,
            Promise::Serializable => self.transactors > 0,
            Promise::Moves | Promise::Equal | Promise::Recovers => true,
            Promise::Sessions | Promise::Staleness | Promise::Once | Promise::Deleted => false,
        }
    }
}

/// The read level that the load uses for ordinary reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Reads return the latest value.
    Linearizable,
    /// Reads return the value in the nearest replica, however old it is.
    Eventual,
}

/// A keyspace that an experiment tests.
#[derive(Clone, Debug)]
pub struct Keyspace {
    /// The name of the keyspace in the report.
    pub label: String,
    /// The keyspace's settings. Zones are numbered from 1, in file order.
    pub policy: Policy,
    /// The guarantees to check.
    pub promises: Vec<Promise>,
    /// Whether the file lists the guarantees explicitly, in `hold`. Otherwise they are all the
    /// guarantees of the keyspace's mode.
    pub is_named: bool,
}

impl Keyspace {
    /// Returns whether the exit code depends on `guarantee` being exercised.
    ///
    /// If the file lists guarantees, each of them is required. Otherwise only those that `load`
    /// always exercises are required.
    pub const fn asks(&self, promise: Promise, load: Load) -> bool {
        self.is_named || load.tries(promise)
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
    pub deed: Deed,
}

/// The type of a fault, with its targets. A link is a directed pair of zones, `(from, to)`.
#[derive(Clone, Debug, PartialEq)]
pub enum Deed {
    /// A network partition: the links drop all messages. If an interval in milliseconds is given,
    /// the links flap: they alternate between down and up for that long each.
    Cut(Vec<(usize, usize)>, Option<u64>),
    /// The links drop a quarter of all messages.
    Loss(Vec<(usize, usize)>),
    /// The links delay messages by this many additional milliseconds.
    Slow(Vec<(usize, usize)>, u64),
    /// The nodes lose power, and restart when the fault ends.
    Kill(Whom),
    /// The nodes are frozen, and resume with their state intact when the fault ends.
    Pause(Whom),
    /// The nodes are restarted one at a time.
    Restart(Vec<usize>),
    /// The nodes are killed, and restart with empty disks.
    LoseDisk(Whom),
    /// The nodes' disks run out of free space.
    FillDisk(Whom),
    /// The nodes' wall clocks jump by this many milliseconds.
    SetClock(Vec<usize>, i64),
    /// The keyspace is changed to this replication mode.
    Alter(meridian_core::catalog::Mode),
    /// The mirror in this zone is promoted, so that the zone becomes the home zone.
    Promote(usize),
}

/// The nodes that a fault affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whom {
    /// The nodes with these indexes, starting at 0.
    Nodes(Vec<usize>),
    /// The node that leads the first shard when the fault starts.
    Leader,
}

impl Fault {
    /// Returns the time at which the fault ends. A clock jump, a mode change and a promotion last
    /// until the end of the load, at `length_ms`.
    pub const fn end_ms(&self, length_ms: u64) -> u64 {
        match self.deed {
            Deed::SetClock(..) | Deed::Alter(_) | Deed::Promote(_) => length_ms,
            Deed::Cut(..)
            | Deed::Loss(_)
            | Deed::Slow(..)
            | Deed::Kill(_)
            | Deed::Pause(_)
            | Deed::Restart(_)
            | Deed::LoseDisk(_)
            | Deed::FillDisk(_) => self.at_ms + self.for_ms,
        }
    }

    /// Returns a human-readable description of the fault.
    pub fn told(&self, place: &Place) -> String {
        match &self.deed {
            Deed::Cut(links, None) => format!("network partition: {}", told_links(links, place)),
            Deed::Cut(links, Some(each_ms)) => {
                let links = told_links(links, place);
                format!("network partition that toggles every {each_ms} ms: {links}")
            }
            Deed::Loss(links) => format!("25% message loss: {}", told_links(links, place)),
            Deed::Slow(links, by_ms) => {
                format!("{by_ms} ms of added delay: {}", told_links(links, place))
            }
            Deed::Kill(whom) => format!("killed: {}", whom.told(place)),
            Deed::Pause(whom) => format!("paused: {}", whom.told(place)),
            Deed::Restart(nodes) => {
                let names = nodes.iter().map(|node| place.node_name(*node));
                let names = names.collect::<Vec<_>>().join(", ");
                format!("rolling restart: {names}")
            }
            Deed::LoseDisk(whom) => format!("disk lost: {}", whom.told(place)),
            Deed::FillDisk(whom) => format!("disk full: {}", whom.told(place)),
            Deed::SetClock(nodes, by_ms) => {
                let hours = by_ms / 3_600_000;
                let by = if hours == 0 {
                    format!("{by_ms:+} ms")
                } else {
                    format!("{hours:+} h")
                };
                let nodes = Whom::Nodes(nodes.clone());
                format!("clock shifted by {by}: {}", nodes.told(place))
            }
            Deed::Alter(mode) => format!("mode changed to {}", mode.name()),
            Deed::Promote(zone) => format!(
                "failover to the read-only mirror in zone {}",
                place.zones.get(*zone).map_or("", String::as_str)
            ),
        }
    }

    /// Returns the zones whose clients the fault affects first.
    pub fn zones(&self, place: &Place) -> Vec<usize> {
        let mut zones: Vec<usize> = match &self.deed {
            Deed::Cut(links, _) | Deed::Loss(links) | Deed::Slow(links, _) => {
                links.iter().flat_map(|(a, b)| [*a, *b]).collect()
            }
            Deed::Kill(whom) | Deed::Pause(whom) | Deed::LoseDisk(whom) | Deed::FillDisk(whom) => {
                match whom {
                    Whom::Nodes(nodes) => zones_of(nodes, place),
                    Whom::Leader => (0..place.zones.len()).collect(),
                }
            }
            Deed::Restart(nodes) | Deed::SetClock(nodes, _) => zones_of(nodes, place),
            Deed::Alter(_) | Deed::Promote(_) => (0..place.zones.len()).collect(),
        };
        zones.sort_unstable();
        zones.dedup();
        zones
    }
}

fn zones_of(nodes: &[usize], place: &Place) -> Vec<usize> {
    let per_zone = usize::from(place.nodes.max(1));
    nodes.iter().map(|node| node / per_zone).collect()
}

impl Whom {
    fn told(&self, place: &Place) -> String {
        match self {
            Self::Leader => "the leader".to_owned(),
            Self::Nodes(nodes) if nodes.len() == place.node_count() => "all nodes".to_owned(),
            Self::Nodes(nodes) => {
                let names = nodes.iter().map(|node| place.node_name(*node));
                names.collect::<Vec<_>>().join(", ")
            }
        }
    }
}

/// Formats links as text: `a – b` if both directions are included, and `a → b` if only one is.
fn told_links(links: &[(usize, usize)], place: &Place) -> String {
    let name = |zone: &usize| place.zones.get(*zone).map_or("", String::as_str);
    let told = links.iter().filter_map(|(from, to)| {
        let both = links.contains(&(*to, *from));
        (!both || from < to).then(|| {
            let between = if both { "–" } else { "→" };
            format!("{} {between} {}", name(from), name(to))
        })
    });
    told.collect::<Vec<_>>().join(", ")
}
