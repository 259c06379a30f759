//! The simulated world: one event queue, N machines, a network, clients, a nemesis, and the checkers that watch.
//!
//! A run has two phases. *Safety*: load and faults, for the seconds asked for. *Liveness*: everything healed and
//! started, no new load; the world must settle within a bound, every zone must serve, and then the final state is held
//! against the history.
//!
//! What it is not: it holds no rule of the protocol; those are in `meridian_core` (what is done) and in `checkers`
//! (what was promised). Invariant: nothing in here depends on anything but the scenario.
//!
//! Read `events` for the loop, `clients`, `backups` and `faults` for who disturbs it, `settle`, `holdings` and `restoring` for the end.

mod applied;
mod askers;
mod backups;
mod caching;
mod clients;
mod clocks;
mod corruption;
mod counting;
mod cut_off;
mod disks;
mod events;
mod faults;
mod holdings;
mod locking;
mod members;
mod mirrors;
mod names;
mod old_disks;
mod only_disks;
mod operators;
mod outputs;
mod people;
mod queued;
mod releases;
mod restoring;
mod retiring;
mod room;
mod scripts;
mod settle;
mod stages;
mod transactors;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_core::api::output::Stage;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::KeyspaceId;
use meridian_core::{Input, Outputs};

use crate::checkers::Observer;
use crate::sim::arrivals::Arrivals;
use crate::sim::backup::BackupCounts;
use crate::sim::client::{Client, Keys};
use crate::sim::history::{Action, History, level_name};
use crate::sim::lineage::AlterCounts;
use crate::sim::nemesis::{FaultKind, Nemesis};
use crate::sim::network::Network;
use crate::sim::node::SimNode;
use crate::sim::queue::Queue;
use crate::sim::rng::Streams;
use crate::sim::scenario::Scenario;
use crate::sim::trace::Trace;
use crate::sim::transact::Transactor;
use crate::sim::transact::judge::{Record, counts};
use crate::sim::violation::{Checked, Violation};
use queued::Event;

/// What a run did, for reports.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Events handled.
    pub events: u64,
    /// Messages delivered.
    pub messages: u64,
    /// Operations answered: took effect or was read.
    pub ok: u64,
    /// Operations surely without effect.
    pub fail: u64,
    /// Operations of unknown outcome.
    pub info: u64,
    /// Faults by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Transactions by outcome.
    pub transactions: BTreeMap<&'static str, u64>,
    /// Reads at levels, by level: how many were answered, and how many were not.
    pub levels: BTreeMap<&'static str, (u64, u64)>,
    /// Stages of transactions over several shards, and of views: how often come to, and how often a node died there.
    pub stages: BTreeMap<Stage, (u64, u64)>,
    /// Batches lost in crashes.
    pub batches_lost: u64,
    /// Rounds of anti-entropy begun.
    pub comparisons: u64,
    /// Raft snapshots installed.
    pub snapshots: u64,
    /// Answers of mirrors that were judged.
    pub mirrored: u64,
    /// Generations of mirrors, each counted in each zone, of which answers were judged.
    pub generations: u64,
    /// What became of alters of the keyspace.
    pub alters: AlterCounts,
    /// What became of backups.
    pub backups: BackupCounts,
    /// Locks that clients have got.
    pub locks: u64,
    /// Keys that caches have found changed, and had to be told of by name.
    pub keys_touched: u64,
    /// Requests answered `DISK_FULL`.
    pub refused_for_room: u64,
    /// Stored values in which a byte was flipped.
    pub values_damaged: u64,
    /// Reads and entries that failed on such a value.
    pub damage_found: u64,
    /// Leaders that a group got.
    pub leaders: u64,
    /// Simulated nanoseconds, settling included.
    pub simulated_ns: u64,
    /// How long the world took to settle.
    pub settled_ns: u64,
}

/// A run under way.
#[derive(Debug)]
pub struct World {
    scenario: Scenario,
    queue: Queue<Event>,
    nodes: Vec<SimNode>,
    network: Network,
    clients: Vec<Client>,
    transactors: Vec<Transactor>,
    records: Vec<Record>,
    stage_rng: rand::rngs::SmallRng,
    keys: Keys,
    /// What shards are computed from: the keyspace `default` as the scenario has it.
    catalog: Catalog,
    nemesis: Nemesis,
    observer: Observer,
    history: History,
    trace: Trace,
    stats: Stats,
    out: Outputs,
    rng: rand::rngs::SmallRng,
    healing: bool,
    /// Machines that are not part of the cluster.
    absent: BTreeSet<usize>,
    /// Machines that get no power any more, and those that are about to hear that they were removed.
    without_power: BTreeSet<usize>,
    told_later: BTreeSet<usize>,
    /// Hours that were passed over, in milliseconds.
    passed_ms: u64,
    /// The newest catalog that any node has, where nodes come and go, and the revision by which machines were started and ended.
    newest: Arc<Catalog>,
    followed: u64,
    /// The nodes that lost their disks.
    wiped: Vec<usize>,
    old_disks: old_disks::OldDisks,
    /// Until then some wall clock may be wrong.
    clocks_wrong_until: u64,
    /// What was found wrong with an answer, until the loop sees it.
    found_wrong: Checked,
    settle: settle::Settle,
    operator: operators::Operating,
    /// The client that makes backups, in runs that have one.
    backups: Option<backups::Backups>,
    people: people::People,
    counting: counting::Counting,
    locking: locking::Locking,
    caching: caching::Caching,
    corruption: corruption::Corruption,
    restoring: Option<restoring::Restoring>,
    /// Nodes that stand still, each until some time.
    paused: BTreeMap<usize, u64>,
    /// When effects came where, if somebody wants to know.
    arrivals: Option<Arrivals>,
}

/// A catalog that says how many shards there are, and nothing else.
fn shards_of(scenario: &Scenario) -> Catalog {
    let keyspace = Keyspace::new(
        KeyspaceId::DEFAULT,
        "default",
        scenario.shards,
        scenario.policy.clone(),
    );
    Catalog {
        keyspaces: BTreeMap::from([(KeyspaceId::DEFAULT, keyspace)]),
        ..Catalog::default()
    }
}

/// The end of a run.
#[derive(Debug)]
pub struct Finished {
    /// What it did.
    pub stats: Stats,
    /// What clients asked and were answered.
    pub history: History,
    /// The transactions of a run, in the order in which they ended.
    pub records: Vec<Record>,
    /// The first keyspace that was made of a mirror, if one was.
    pub promoted: Option<KeyspaceId>,
    /// What was broken, if anything.
    pub violation: Option<Box<Violation>>,
    /// The trace, to be flushed.
    pub trace: Trace,
    /// When effects came where, if somebody wanted to know.
    pub arrivals: Option<Arrivals>,
}

impl World {
    /// The world of a scenario, before its first event.
    pub fn new(scenario: Scenario, trace: Trace) -> Self {
        let streams = Streams::new(scenario.seed);
        let topology = scenario.topology;
        let per_zone = scenario.workload.clients_per_zone;
        let client = |index: usize| {
            let rng = streams.stream("client", u64::try_from(index).unwrap_or(0));
            Client::new(
                index,
                index.checked_div(per_zone).unwrap_or(0),
                scenario.workload,
                rng,
            )
        };
        let transactors = scenario.workload.transactors_per_zone;
        let transactor = |index: usize| {
            let rng = streams.stream("transactor", u64::try_from(index).unwrap_or(0));
            let zone = index.checked_div(transactors).unwrap_or(0);
            let domain = if scenario.is_one_store() { 0 } else { zone };
            Transactor::new(index, zone, domain, scenario.workload, rng)
        };
        Self {
            queue: Queue::default(),
            nodes: (0..topology.nodes())
                .map(|node| SimNode::new(node, &scenario, streams))
                .collect(),
            network: Network::new(&scenario, streams),
            clients: (0..per_zone * usize::from(topology.zones))
                .map(client)
                .collect(),
            transactors: (0..transactors * usize::from(topology.zones))
                .map(transactor)
                .collect(),
            records: Vec::new(),
            stage_rng: streams.stream("stages", 0),
            keys: Keys::new(&scenario),
            catalog: shards_of(&scenario),
            nemesis: Nemesis::new(topology, scenario.faults, streams),
            observer: Observer::new(scenario.policy.clone()),
            history: History::default(),
            trace,
            stats: Stats::default(),
            out: Outputs::default(),
            rng: streams.stream("world", 0),
            healing: false,
            absent: scenario.absent.clone(),
            without_power: BTreeSet::new(),
            told_later: BTreeSet::new(),
            passed_ms: 0,
            newest: Arc::default(),
            followed: 0,
            wiped: Vec::new(),
            old_disks: old_disks::OldDisks::default(),
            clocks_wrong_until: 0,
            found_wrong: Ok(()),
            settle: settle::Settle::default(),
            operator: operators::Operating::new(streams),
            people: people::People::new(streams),
            counting: counting::Counting::new(usize::from(topology.zones), streams),
            locking: locking::Locking::new(usize::from(topology.zones), streams),
            corruption: corruption::Corruption::new(streams),
            caching: caching::Caching::new(&scenario, streams),
            backups: scenario
                .backup_pause_ns
                .map(|pause_ns| backups::Backups::new(scenario.shards, pause_ns, streams)),
            restoring: None,
            paused: BTreeMap::new(),
            arrivals: (!scenario.script.is_empty()).then(Arrivals::default),
            scenario,
        }
    }

    /// Runs to the end, or to the first broken promise.
    pub fn run(mut self) -> Finished {
        let mut violation = self.run_to_end().err();
        self.stats.simulated_ns = self.queue.now();
        for operation in &self.history.operations {
            if let Action::Visit { level, .. } = &operation.action {
                let counted = self.stats.levels.entry(level_name(*level)).or_default();
                match operation.status() {
                    "ok" => counted.0 += 1,
                    _ => counted.1 += 1,
                }
            }
            match operation.status() {
                "ok" => self.stats.ok += 1,
                "fail" => self.stats.fail += 1,
                _ => self.stats.info += 1,
            }
        }
        self.stats.transactions = counts(&self.records);
        self.stats.alters = self.observer.lineage().counts();
        let backups = self.backups.as_ref();
        self.stats.backups = backups.map_or_else(Default::default, |one| one.client.counts);
        (self.stats.mirrored, self.stats.generations) = self.observer.mirrors_judged();
        if let Some(violation) = &mut violation {
            self.explain(violation);
        }
        Finished {
            stats: self.stats,
            history: self.history,
            records: self.records,
            promoted: self.observer.lineage().promoted(),
            violation,
            trace: self.trace,
            arrivals: self.arrivals,
        }
    }

    fn run_to_end(&mut self) -> Checked {
        self.begin()?;
        while !self.settle.done {
            let Some(event) = self.queue.pop() else {
                return Err(Violation::new(
                    "liveness",
                    self.queue.now(),
                    "the simulator ran out of events before the run finished".to_string(),
                ));
            };
            self.stats.events += 1;
            self.handle(event)?;
            self.follow_members();
            std::mem::replace(&mut self.found_wrong, Ok(()))?;
        }
        Ok(())
    }

    /// What the world looked like when a promise was found broken.
    fn explain(&self, violation: &mut Violation) {
        let scenario = &self.scenario;
        violation.details.push(format!(
            "scenario: {} cores={} shards={} {:?} {:?}",
            scenario.topology, scenario.cores, scenario.shards, scenario.bounds, scenario.network
        ));
        for node in &self.nodes {
            violation.details.push(format!(
                "node {} zone {} up={} boot-number={} unsynced-write-batches={}",
                node.id,
                node.zone,
                node.is_up(),
                node.boot,
                node.disk.unsynced()
            ));
        }
    }

    fn input(&mut self, node: usize, core: usize, input: Input) -> Checked {
        let free = self
            .nodes
            .get_mut(node)
            .is_some_and(|node| node.push(core, input));
        if free { self.drive(node, core) } else { Ok(()) }
    }
}
