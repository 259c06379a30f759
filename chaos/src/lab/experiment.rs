//! A partition experiment: who is there, what is asked, what goes wrong when, and what is to hold.
//!
//! What it is not: a way to make it. The same experiment runs on the simulator and on real processes.

use meridian_core::catalog::Policy;

use super::promise::Promise;

/// An experiment as its file has it, with everything filled in that the file leaves out.
#[derive(Clone, Debug)]
pub struct Experiment {
    /// Its name: that of its file.
    pub name: String,
    /// What it teaches, in one line.
    pub about: String,
    /// The file.
    pub text: String,
    /// Who is there.
    pub place: Place,
    /// Load and faults last so long.
    pub length_ms: u64,
    /// What clients do.
    pub load: Load,
    /// Each is tried by itself, under the same faults.
    pub keyspaces: Vec<Keyspace>,
    /// What goes wrong, in the order of the file.
    pub faults: Vec<Fault>,
}

impl Experiment {
    /// From the beginning of the first fault to the end of the last, in milliseconds; all of the load where nothing goes wrong.
    pub fn faulty_ms(&self) -> (u64, u64) {
        let first = self.faults.iter().map(|fault| fault.at_ms).min();
        let ends = self.faults.iter().map(|fault| fault.end_ms(self.length_ms));
        (first.unwrap_or(0), ends.max().unwrap_or(self.length_ms))
    }
}

/// Zones, nodes, and how far apart they are.
#[derive(Clone, Debug)]
pub struct Place {
    /// Names of the zones.
    pub zones: Vec<String>,
    /// Nodes of each zone, named after it: `a1`, `a2`.
    pub nodes: u16,
    /// One way from one zone to another, in milliseconds.
    pub delays_ms: Vec<Vec<u64>>,
}

impl Place {
    /// The name of a node, from 0 over all zones.
    pub fn node_name(&self, node: usize) -> String {
        let per_zone = usize::from(self.nodes.max(1));
        let zone = self.zones.get(node / per_zone).map_or("", String::as_str);
        format!("{zone}{}", node % per_zone + 1)
    }

    /// How many zones there are.
    pub fn zone_count(&self) -> u16 {
        u16::try_from(self.zones.len()).unwrap_or(u16::MAX)
    }

    /// How many nodes there are.
    pub fn node_count(&self) -> usize {
        self.zones.len() * usize::from(self.nodes)
    }

    /// The nodes of a zone, from 0.
    pub fn nodes_of(&self, zone: usize) -> std::ops::Range<usize> {
        let per_zone = usize::from(self.nodes);
        zone * per_zone..(zone + 1) * per_zone
    }
}

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// Clients in each zone.
    pub clients: u16,
    /// Of these, who run transactions.
    pub transactors: u16,
    /// Operations a second that a client begins, if the answers are quick.
    pub rate: u64,
    /// Keys that all clients fight for.
    pub keys: u16,
    /// Of a hundred operations on keys, so many write.
    pub writes_percent: u16,
    /// Transactions move money, and do nothing else.
    pub is_bank: bool,
    /// How fresh plain reads are asked to be.
    pub reads: Reads,
}

impl Load {
    /// Whether every run with such a load asks for what shows a promise; the others are a matter of chance.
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

/// How fresh plain reads are asked to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// The newest.
    Linearizable,
    /// Whatever the nearest replica has.
    Eventual,
}

/// A keyspace that is tried.
#[derive(Clone, Debug)]
pub struct Keyspace {
    /// What it is called in the report.
    pub label: String,
    /// Its settings; zones are numbered from 1 in the order of the file.
    pub policy: Policy,
    /// What is looked at.
    pub promises: Vec<Promise>,
    /// The file names these promises itself; else they are all that the mode makes.
    pub is_named: bool,
}

impl Keyspace {
    /// Whether the exit code goes by a promise: by each that the file names, else by those that such a load always tries.
    pub const fn asks(&self, promise: Promise, load: Load) -> bool {
        self.is_named || load.tries(promise)
    }
}

/// Something that goes wrong.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// When it begins.
    pub at_ms: u64,
    /// How long it lasts; 0 for what happens in a moment.
    pub for_ms: u64,
    /// What it is.
    pub deed: Deed,
}

/// What goes wrong. Links are pairs of zones, from the first to the second.
#[derive(Clone, Debug, PartialEq)]
pub enum Deed {
    /// Nothing comes through; with a time, links go and come again and again, each time for so long.
    Cut(Vec<(usize, usize)>, Option<u64>),
    /// A quarter of all messages is lost.
    Loss(Vec<(usize, usize)>),
    /// Messages take longer by so many milliseconds.
    Slow(Vec<(usize, usize)>, u64),
    /// The power goes, and comes back at the end.
    Kill(Whom),
    /// Nodes stand still, and go on at the end as if nothing had been.
    Pause(Whom),
    /// Nodes are started anew, one after the other.
    Restart(Vec<usize>),
    /// A node is killed, and comes back with an empty disk.
    LoseDisk(Whom),
    /// A disk has no room.
    FillDisk(Whom),
    /// A wall clock is set, by so many milliseconds.
    SetClock(Vec<usize>, i64),
    /// The keyspace gets another mode.
    Alter(meridian_core::catalog::Mode),
    /// The mirror of a zone is made the home.
    Promote(usize),
}

/// Whom it strikes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whom {
    /// These nodes, from 0.
    Nodes(Vec<usize>),
    /// The one that leads the first shard then.
    Leader,
}

impl Fault {
    /// When it is over. A clock stays wrong and a keyspace altered for as long as the load lasts.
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

    /// In words, for people.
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

    /// The zones whose clients feel it first.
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

/// Links in words: `a – b` where both ways are meant, `a → b` where one is.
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
