//! The simulated cluster: machines, disks, clocks, links and the event queue. It routes the outputs of the cores, shows
//! them to the checkers, and applies faults. What runs on it is in `workloads`.
//!
//! This module contains no protocol rules. The protocol is implemented in `meridian_core`, and its guarantees are
//! checked in `checkers`.
//!
//! Start with `event_loop` and `core_outputs`.

mod aimed_faults;
pub(crate) mod client_events;
mod clock_sync;
mod conditions;
mod core_outputs;
pub(crate) mod event;
mod event_loop;
mod faults;
pub(crate) mod keyspace;
mod links;
mod losses;
pub(crate) mod lost_zones;
mod membership;
mod mirror_move_check;
mod node_disks;
pub(crate) mod nodes;
mod partial_partition;
mod reads;
pub(crate) mod request_translation;
mod stability;
mod stale_disks;
mod value_damage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::KeyspaceId;
use meridian_core::{Input, Outputs};

use crate::backup::CompletedBackup;
use crate::checkers::{RunObserver, ZoneCopyChecker};
use crate::client::WorkloadKeys;
use crate::event_queue::EventQueue;
use crate::forward_deliveries::ForwardDeliveries;
use crate::history::{ClientAction, OperationHistory, level_name};
use crate::nemesis::Nemesis;
use crate::network::Network;
use crate::replication_lag::EffectArrivals;
use crate::rng::RngStreams;
use crate::run_result::{RunResult, RunStats};
use crate::scenario::Scenario;
use crate::trace::TraceWriter;
use crate::transact::anomaly_checks::{TxnRecord, count_by_status};
use crate::violation::{CheckerResult, Violation};
use client_events::{CallId, Owner};
use event::Event;

/// The machines of a run, and what has been observed on them.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) scenario: Scenario,
    pub(crate) queue: EventQueue<Event>,
    pub(crate) nodes: nodes::Nodes,
    pub(crate) network: Network,
    forwards: ForwardDeliveries,
    pub(crate) wan: links::WanLinks,
    pub(crate) client_requests: links::ClientLinks,
    pub(crate) client_responses: links::ClientLinks,
    zone_copies: ZoneCopyChecker,
    pub(crate) records: Vec<TxnRecord>,
    pub(crate) aimed: aimed_faults::AimedFaults,
    stability: stability::StabilityChecker,
    delayed_reads: Vec<reads::DelayedRead>,
    pub(crate) keys: WorkloadKeys,
    /// A stand-in for the cluster metadata, used to map keys to shards. It contains only the
    /// keyspace `default`, as configured by the scenario.
    catalog: Catalog,
    pub(crate) nemesis: Nemesis,
    pub(crate) observer: RunObserver,
    pub(crate) history: OperationHistory,
    pub(crate) trace: TraceWriter,
    pub(crate) stats: RunStats,
    out: Outputs,
    pub(crate) rng: rand::rngs::SmallRng,
    pub(crate) is_healing: bool,

    /// Machines that have no power, and so do not restart. `pending_removal` lists the machines that will
    /// soon learn that they were removed from the cluster.
    pub(crate) powered_off: BTreeSet<usize>,
    pending_removal: BTreeSet<usize>,
    /// The total time by which all clocks were advanced to skip idle hours instead of simulating
    /// them, in milliseconds.
    pub(crate) skipped_ms: u64,
    pub(crate) highest_cluster_time_ms: u64,
    /// The newest catalog on any node, tracked in runs with membership changes. `synced_revision`
    /// is the catalog revision for which machines were last started and stopped.
    pub(crate) latest_catalog: Arc<Catalog>,
    synced_revision: u64,
    pub(crate) losses: losses::Losses,
    pub(crate) lost_zones: lost_zones::LostZones,
    stale_disks: stale_disks::StaleDiskChecker,
    /// The time at which the current `WrongClocks` fault ends. Until then, some wall clock may be
    /// wrong.
    clocks_wrong_until: u64,

    /// The time at which the faults were healed.
    pub(crate) healed_at_ns: u64,
    pub(crate) lasting_cut: partial_partition::LastingCut,
    /// The number of requests that each client has sent.
    calls: BTreeMap<(Owner, usize), u32>,
    /// The node and the start number of a tick that the workloads are being told about.
    ticking: Option<(usize, u64)>,
    pub(crate) latest_backup: Option<CompletedBackup>,
    /// The zones that must not see the data of `checkers::residency`.
    pub(crate) foreign_zones: Range<usize>,
    pub(crate) damage: value_damage::ValueDamage,
    /// The paused nodes, each with the time at which it resumes.
    paused: BTreeMap<usize, u64>,
    /// The time at which each replicated write reached each zone. Recorded only in runs with
    /// scripted faults.
    pub(crate) arrivals: Option<EffectArrivals>,
}

/// Returns stand-in cluster metadata whose only purpose is to provide the scenario's number of
/// shards.
fn sharding_catalog(scenario: &Scenario) -> Catalog {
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

impl Cluster {
    /// Creates the simulated machines and network for `scenario`, in their state before the
    /// first event.
    pub(crate) fn new(scenario: Scenario, trace: TraceWriter) -> Self {
        let streams = RngStreams::new(scenario.seed);
        let topology = scenario.topology;
        Self {
            queue: EventQueue::default(),
            nodes: nodes::Nodes::new(&scenario, streams),
            network: Network::new(&scenario, streams),
            forwards: ForwardDeliveries::default(),
            zone_copies: ZoneCopyChecker::default(),
            client_requests: links::ClientLinks::default(),
            client_responses: links::ClientLinks::default(),
            wan: links::WanLinks::new(&scenario, streams),
            records: Vec::new(),
            aimed: aimed_faults::AimedFaults::new(&scenario, streams),
            stability: stability::StabilityChecker::new(&scenario),
            delayed_reads: Vec::new(),
            keys: WorkloadKeys::new(&scenario),
            catalog: sharding_catalog(&scenario),
            nemesis: Nemesis::new(topology, scenario.faults, streams),
            observer: RunObserver::new(scenario.policy.clone()),
            history: OperationHistory::default(),
            trace,
            stats: RunStats::default(),
            out: Outputs::default(),
            rng: streams.stream("world", 0),
            is_healing: false,

            powered_off: BTreeSet::new(),
            pending_removal: BTreeSet::new(),
            skipped_ms: 0,
            highest_cluster_time_ms: 0,
            latest_catalog: Arc::default(),
            synced_revision: 0,
            losses: losses::Losses::default(),
            lost_zones: lost_zones::LostZones::default(),
            stale_disks: stale_disks::StaleDiskChecker::default(),
            clocks_wrong_until: 0,

            healed_at_ns: 0,
            lasting_cut: partial_partition::LastingCut::default(),
            calls: BTreeMap::new(),
            ticking: None,

            damage: value_damage::ValueDamage::new(streams),
            latest_backup: None,
            foreign_zones: 0..0,
            paused: BTreeMap::new(),
            arrivals: (!scenario.script.is_empty()).then(EffectArrivals::default),
            scenario,
        }
    }

    /// Ends the run.
    pub(crate) fn into_result(mut self, mut violation: Option<Box<Violation>>) -> RunResult {
        self.stats.simulated_ns = self.queue.now();
        for operation in &self.history.operations {
            if let ClientAction::Visit { level, .. } = &operation.action {
                let tally = self.stats.levels.entry(level_name(*level)).or_default();
                match operation.status() {
                    "ok" => tally.0 += 1,
                    _ => tally.1 += 1,
                }
            }
            match operation.status() {
                "ok" => self.stats.ok += 1,
                "fail" => self.stats.fail += 1,
                _ => self.stats.info += 1,
            }
        }
        self.stats.marks = self.aimed.aim.strikes();
        self.stats.read_leases = self.observer.read_leases_checked();
        self.stats.transactions = count_by_status(&self.records);
        self.stats.alters = self.observer.lineage().counts();

        (self.stats.mirror_reads, self.stats.generations) = self.observer.mirror_check_counts();
        if let Some(violation) = &mut violation {
            self.add_violation_details(violation);
        }
        RunResult {
            stats: self.stats,
            history: self.history,
            records: self.records,
            promoted: self.observer.lineage().first_promoted(),
            violation,
            trace: self.trace,
            arrivals: self.arrivals,
        }
    }

    pub(crate) const fn now(&self) -> u64 {
        self.queue.now()
    }

    pub(crate) fn next_call_id(&mut self, owner: Owner, client: usize) -> CallId {
        let sent = self.calls.entry((owner, client)).or_default();
        *sent += 1;
        CallId::new(owner, client, *sent)
    }

    /// Adds the scenario and the current state of each node to the details of `violation`.
    fn add_violation_details(&self, violation: &mut Violation) {
        let scenario = &self.scenario;
        violation.details.push(format!(
            "scenario: {} cores={} shards={} {:?} {:?}",
            scenario.topology, scenario.cores, scenario.shards, scenario.bounds, scenario.network
        ));
        for node in self.nodes.iter() {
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

    pub(crate) const fn keyspace(&self) -> keyspace::KeyspaceView<'_> {
        keyspace::KeyspaceView {
            scenario: &self.scenario,
            nodes: &self.nodes,
            lineage: self.observer.lineage(),
            latest_catalog: &self.latest_catalog,
        }
    }

    pub(crate) fn loss_budget(&self) -> losses::LossBudget<'_> {
        losses::LossBudget {
            losses: &self.losses,
            scenario: &self.scenario,
            nodes: &self.nodes,
            lineage: self.observer.lineage(),
            latest_catalog: &self.latest_catalog,
        }
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&mut self, line: std::fmt::Arguments<'_>) {
        self.trace.record(self.queue.now(), line);
    }

    fn push_input(&mut self, node: usize, core: usize, input: Input) -> CheckerResult {
        let is_idle = self
            .nodes
            .get_mut(node)
            .is_some_and(|node| node.push(core, input));
        if is_idle {
            self.drive_core(node, core)
        } else {
            Ok(())
        }
    }
}
