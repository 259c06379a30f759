//! Simulates watchers that move between zones, through splits, alters, partitions and the loss of a zone.
//!
//! `writers` records the acknowledged writes, `watchers` reads the changes as the server's watch task does, and
//! `verdict` compares the two. At the end, every key is read, for the watchers' copies and for `retries`.

pub(crate) mod contents;
mod typed_writes;
mod verdict;
pub(crate) mod watcher;
mod watchers;
mod writers;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, KeyspaceChange, KeyspaceCreate, Query, Read, ReadLevel, ReadResult,
    Request, Response,
};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::{Catalog, Keyspace, Mode, Policy, PolicyChange};
use meridian_core::config::ConfigurableLimits;
use rand::rngs::SmallRng;

use crate::cluster::lost_zones::LostZones;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::run_result::RunResult;
use crate::scenario::{Scenario, Topology};
use crate::simulation::{REQUEST_TIMEOUT_NS, Simulation};
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use crate::workloads::retries::Retries;
use crate::workloads::workload::{Workload, WorkloadList};
use contents::{Contents, KEYSPACE};
use watchers::Watchers;
use writers::Writers;

/// The time within which each stage of a run must finish.
const STAGE_NS_MAX: u64 = 120 * SEC;

/// The number of keys that the final check reads together.
const READS_AT_ONCE: usize = 500;

/// The most shards that splits create.
const SHARDS_MAX: u16 = 12;

struct FeedWorkloads {
    writers: Writers,
    watchers: Watchers,
    retries: Retries,
}

impl WorkloadList for FeedWorkloads {
    fn workload(&mut self, index: usize) -> Option<&mut dyn Workload> {
        let all: [&mut dyn Workload; 3] =
            [&mut self.writers, &mut self.retries, &mut self.watchers];
        all.into_iter().nth(index)
    }
}

struct FeedRun {
    topology: Topology,
    rng: SmallRng,
    sim: Simulation<FeedWorkloads>,
    /// The zone that may be destroyed in the last stage, and the nodes of the others.
    doomed_zone: usize,
    survivors: Vec<usize>,
    /// Whether the conflict policy changes during the run.
    changes_policy: bool,
}

/// Runs a scenario that was drawn for [`ScenarioKind::Feed`](crate::scenario::ScenarioKind). The keyspace starts in `mode`.
pub fn run(mut scenario: Scenario, mode: Mode, trace: TraceWriter) -> RunResult {
    // Half of the runs keep the history by time alone.
    let streams = RngStreams::new(scenario.seed);
    let history_ms = streams
        .stream("feed.history", 0)
        .chance(0.5)
        .then_some(3_600_000);
    let defaults = ConfigurableLimits::default();
    scenario.bounds.watch_bytes = history_ms.map_or(defaults.watch_bytes, |_| 0);
    scenario.bounds.outbox_bytes_max = defaults.outbox_bytes_max;
    scenario.bounds.catch_up_bytes = 1 << 30;
    // As in other runs with TTLs: nothing expires unless most clocks agree.
    scenario.faults.skew_ms_max = scenario.faults.skew_ms_max.min(300);

    let mut run = FeedRun::new(&scenario, streams, trace);
    let violation = run
        .create_keyspace(mode, history_ms)
        .and_then(|()| run.run())
        .err();
    let Simulation {
        cluster, workloads, ..
    } = run.sim;
    let mut result = cluster.into_result(violation);
    result.stats.ok = workloads.writers.acknowledged.len() as u64;
    result.stats.watch_events = workloads
        .watchers
        .all
        .iter()
        .map(|one| one.events.len() as u64)
        .sum();
    result
}

impl FeedRun {
    fn new(scenario: &Scenario, streams: RngStreams, trace: TraceWriter) -> Self {
        let (topology, mut rng) = (scenario.topology, streams.stream("feed", 0));
        let doomed_zone = rng.index(usize::from(topology.zones));
        let survivors: Vec<usize> = (0..topology.nodes())
            .filter(|node| topology.zone_of(*node) != doomed_zone)
            .collect();

        let (bugs, changes_policy) = (scenario.injected_bugs.feed, rng.chance(0.4));
        let workloads = FeedWorkloads {
            writers: Writers::new(streams.stream("feed.writers", 0), topology),
            watchers: Watchers::new(
                streams.stream("feed.watchers", 0),
                topology,
                bugs,
                changes_policy,
            ),
            retries: Retries::of_keyspace(scenario, KEYSPACE),
        };
        Self {
            topology,
            rng,
            sim: Simulation::losing_zones(
                scenario,
                trace,
                LostZones::new(&survivors, &[]),
                workloads,
            ),
            doomed_zone,
            survivors,
            changes_policy,
        }
    }

    fn create_keyspace(&mut self, mode: Mode, history_ms: Option<u64>) -> CheckerResult {
        self.sim.start()?;
        self.request_until("the bootstrap", None, |catalog| {
            catalog.level == FeatureLevel::NEWEST
        })?;

        let create = KeyspaceChange::create(KeyspaceCreate {
            name: KEYSPACE.to_owned(),
            shards: Some(if self.rng.chance(0.5) { 1 } else { 3 }),
            policy: Policy {
                mode,
                ..Policy::default()
            },
            local_zone: zone_id(0),
        });
        let settings = KeyspaceSettings {
            history_ms,
            ..KeyspaceSettings::default()
        };
        let create = create.with_settings(settings).into();
        self.request_until("creating the keyspace", Some(&create), |catalog| {
            catalog.keyspace_named(KEYSPACE).is_some()
        })?;
        self.wait_until("starting the watchers", |run| {
            run.sim.workloads.watchers.have_started()
        })
    }

    fn run(&mut self) -> CheckerResult {
        self.set_writing(true);
        for _ in 0..self.rng.between(2, 5) {
            self.disturb()?;
            if self.changes_policy && self.rng.chance(0.6) {
                self.toggle_conflict_policy()?;
            }
            match self.rng.index(3) {
                0 => self.split()?,
                1 => {
                    let mode = self
                        .rng
                        .pick(&[Mode::Async, Mode::Sync, Mode::Snapshot])
                        .copied();
                    let home = self.rng.index(usize::from(self.topology.zones));
                    self.alter(mode.unwrap_or(Mode::Async), home)?;
                }
                _ => {}
            }
        }
        let is_destroyed = self.rng.chance(0.5);
        if is_destroyed {
            self.destroy_zone()?;
        }

        self.set_writing(false);
        self.sim.workloads.watchers.is_draining = true;
        self.sim
            .run_for(REQUEST_TIMEOUT_NS + writers::TTL_MS_MAX * MS)?;
        let lost_zone = is_destroyed.then_some(self.doomed_zone);
        let drained = self.wait_until("the watchers", |run| run.check(lost_zone).is_ok());
        self.sim.run_for(2 * SEC)?;
        self.check(lost_zone).and(drained)?;

        let stored = self.read_contents()?;
        if let Some(message) = self
            .sim
            .workloads
            .retries
            .find_violation(&stored, lost_zone)
        {
            return Err(Violation::new("retry", self.sim.now(), message));
        }
        let drained = self.wait_until("the copies", |run| {
            run.check_copies(lost_zone, &stored).is_ok()
        });
        self.sim.run_for(2 * SEC)?;
        self.check_copies(lost_zone, &stored).and(drained)
    }

    const fn set_writing(&mut self, is_running: bool) {
        let workloads = &mut self.sim.workloads;
        (workloads.writers.is_running, workloads.retries.is_running) = (is_running, is_running);
    }

    fn facts(&self, lost_zone: Option<usize>) -> verdict::Facts<'_> {
        verdict::Facts {
            now_ns: self.sim.now(),
            acknowledged: &self.sim.workloads.writers.acknowledged,
            surviving: self.sim.cluster.lost_zones.checker.surviving_writes(),
            lost_zone,
            zones: self.topology.zones.into(),
        }
    }

    fn check(&self, lost_zone: Option<usize>) -> CheckerResult {
        let mut watchers = self.sim.workloads.watchers.all.iter().enumerate();
        watchers.try_for_each(|(index, watcher)| self.facts(lost_zone).check(index, watcher))
    }

    fn check_copies(&self, lost_zone: Option<usize>, stored: &Contents) -> CheckerResult {
        let mut watchers = self.sim.workloads.watchers.all.iter().enumerate();
        watchers.try_for_each(|(index, watcher)| {
            self.facts(lost_zone).check_copy(index, watcher, stored)
        })
    }

    /// Reads every key that was written, through the surviving nodes.
    fn read_contents(&mut self) -> Result<Contents, Box<Violation>> {
        let keys = self
            .sim
            .workloads
            .writers
            .keys
            .iter()
            .chain(self.sim.workloads.retries.keys());
        let mut unread: BTreeSet<Bytes> = keys.cloned().collect();
        let (mut stored, deadline_ns) = (Contents::new(), self.sim.now() + STAGE_NS_MAX);
        let catalog = self.catalog();
        while let Some(keyspace) = catalog
            .keyspace_named(KEYSPACE)
            .filter(|_| !unread.is_empty())
        {
            if self.sim.now() > deadline_ns {
                let message = format!("{} keys cannot be read", unread.len());
                return Err(Violation::new("liveness", self.sim.now(), message));
            }
            let node = self.rng.pick(&self.survivors).copied().unwrap_or(0);
            let mut sent = Vec::new();
            for key in unread.iter().take(READS_AT_ONCE) {
                let read = Request::from(Read {
                    keyspace: keyspace.id,
                    level: ReadLevel::Linearizable,
                    query: Query::Get { key: key.clone() },
                    session: None,
                });
                sent.push((
                    self.sim.submit(node, read.with_forwarding(true))?,
                    key.clone(),
                ));
            }

            self.sim.run_for(SEC)?;
            for (id, key) in sent {
                if let Some(Ok(Response::Read(ReadResult::Key(set)))) =
                    self.sim.responses.remove(&id)
                {
                    unread.remove(&key);
                    contents::store(
                        &mut stored,
                        key,
                        &catalog.conflict_policy(keyspace).read(&set),
                    );
                }
            }
        }
        Ok(stored)
    }

    fn toggle_conflict_policy(&mut self) -> CheckerResult {
        let policy =
            |catalog: &Catalog| Some(catalog.conflict_policy(catalog.keyspace_named(KEYSPACE)?));
        let conflicts = Some(
            if policy(&self.catalog()).is_some_and(ConflictPolicy::is_lww) {
                ConflictPolicy::Siblings
            } else {
                let keep_ms = self.rng.pick(&[1_000, 3_600_000]).copied().unwrap_or(0);
                ConflictPolicy::Newest { keep_ms }
            },
        );
        let settings = KeyspaceSettings {
            conflicts,
            ..KeyspaceSettings::default()
        };
        let change = KeyspaceChange::of_settings(KEYSPACE, settings);
        self.request_until(
            "a change of the conflict policy",
            Some(&change.into()),
            |catalog| policy(catalog) == conflicts,
        )
    }

    /// Crashes a node, stops a zone or partitions one for a few seconds.
    fn disturb(&mut self) -> CheckerResult {
        let zone = self.rng.index(usize::from(self.topology.zones));
        let down_ns = self.rng.between(300, 4_000) * MS;
        match self.rng.index(4) {
            0 => self
                .sim
                .crash_after(0, self.rng.index(self.topology.nodes()), down_ns),
            1 => self
                .topology
                .nodes_of(zone)
                .for_each(|node| self.sim.crash_after(0, node, down_ns)),
            2 => self.partition(zone),
            _ => {}
        }

        self.sim.run_for(down_ns)?;
        self.sim.cluster.network.heal_all();
        let pause_ns = self.rng.between(0, 3_000) * MS;
        self.sim.run_for(pause_ns)
    }

    fn partition(&mut self, zone: usize) {
        self.sim
            .cluster
            .note(format_args!("zone {zone} is partitioned"));
        for inside in self.topology.nodes_of(zone) {
            for outside in
                (0..self.topology.nodes()).filter(|node| self.topology.zone_of(*node) != zone)
            {
                self.sim.cluster.network.block(inside, outside);
                self.sim.cluster.network.block(outside, inside);
            }
        }
    }

    fn split(&mut self) -> CheckerResult {
        let shards = self
            .catalog()
            .keyspace_named(KEYSPACE)
            .map_or(1, |keyspace| keyspace.shards);
        let shards = shards * if self.rng.chance(0.5) { 2 } else { 3 };
        if shards > SHARDS_MAX {
            return Ok(());
        }
        self.replace_keyspace(AlterAction::Split { shards }, |keyspace| {
            keyspace.shards == shards
        })
    }

    /// Changes the mode, or moves the home of a `snapshot` keyspace.
    fn alter(&mut self, mode: Mode, home: usize) -> CheckerResult {
        let home = (mode == Mode::Snapshot).then(|| zone_id(home));
        let change = PolicyChange {
            mode: Some(mode),
            home,
            ..PolicyChange::default()
        };
        self.replace_keyspace(AlterAction::Change(change), |keyspace| {
            keyspace.policy.mode == mode && (home.is_none() || keyspace.policy.home == home)
        })
    }

    /// Requests an alter, often with a fault in the middle, until the keyspace `is_done`.
    fn replace_keyspace(
        &mut self,
        request: AlterAction,
        is_done: impl Fn(&Keyspace) -> bool,
    ) -> CheckerResult {
        self.sim.cluster.note(format_args!("alter: {request:?}"));
        let alter = KeyspaceAlter {
            name: KEYSPACE.to_owned(),
            request,
            local_zone: zone_id(0),
        }
        .into();
        let has_settled = |keyspace: &Keyspace| {
            is_done(keyspace) && keyspace.predecessor.is_none() && keyspace.alter.is_none()
        };

        self.request_until("starting an alter", Some(&alter), |catalog| {
            catalog
                .keyspace_named(KEYSPACE)
                .is_some_and(|keyspace| keyspace.alter.is_some() || is_done(keyspace))
        })?;
        if self.rng.chance(0.5) {
            let pause_ns = self.rng.between(0, 2_000) * MS;
            self.sim.run_for(pause_ns)?;
            self.disturb()?;
        }
        self.request_until("an alter", None, |catalog| {
            catalog.keyspace_named(KEYSPACE).is_some_and(has_settled)
        })
    }

    /// Destroys a zone. If the keyspace is `async`, the zone may then be retired or rebuilt.
    fn destroy_zone(&mut self) -> CheckerResult {
        let (doomed, zone) = (self.doomed_zone, zone_id(self.doomed_zone));
        let policy = self
            .catalog()
            .keyspace_named(KEYSPACE)
            .map(|keyspace| keyspace.policy.clone())
            .unwrap_or_default();
        if policy.mode == Mode::Snapshot && policy.home == Some(zone) {
            self.alter(
                Mode::Snapshot,
                (doomed + 1) % usize::from(self.topology.zones),
            )?;
        }
        if self.rng.chance(0.5) {
            self.partition(doomed);
            self.sim.run_for(SEC)?;
        }

        self.sim
            .cluster
            .note(format_args!("zone {doomed} is destroyed"));
        let before = self.catalog();
        self.topology
            .nodes_of(doomed)
            .for_each(|node| self.sim.cluster.power_off(node));
        self.sim.cluster.network.heal_all();
        let pause_ns = self.rng.between(0, 3_000) * MS;
        self.sim.run_for(pause_ns)?;

        match self.rng.index(3) {
            0 if policy.mode == Mode::Async => {
                let name = before.zones.get(&zone).cloned().unwrap_or_default();
                let retire = NodeRequest::ZoneRetire { name, force: true }.into();
                self.request_until("the retirement", Some(&retire), |catalog| {
                    !catalog.zones.contains_key(&zone)
                })?;
            }
            1 if policy.mode == Mode::Async => {
                for node in self.topology.nodes_of(doomed) {
                    self.sim.rebuild(node, &before);
                }
                self.sim.run_for(15 * SEC)?;
            }
            _ => {}
        }
        self.sim.run_for(2 * SEC)
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.sim.cluster.lost_zones.newest_catalog()
    }

    /// Sends `request` to a survivor twice a second, until the catalog shows that it `is_done`.
    fn request_until(
        &mut self,
        what: &str,
        request: Option<&Request>,
        is_done: impl Fn(&Catalog) -> bool,
    ) -> CheckerResult {
        let deadline_ns = self.sim.now() + STAGE_NS_MAX;
        let mut last = None;
        while !is_done(&self.catalog()) {
            if self.sim.now() > deadline_ns {
                let message = format!("{what} does not finish; the last response is {last:?}");
                return Err(Violation::new("liveness", self.sim.now(), message));
            }
            let node = self.rng.pick(&self.survivors).copied().unwrap_or(0);
            let id = request
                .map(|request| self.sim.submit(node, request.clone()))
                .transpose()?;
            self.sim.run_for(SEC / 2)?;
            last = id.and_then(|id| self.sim.responses.remove(&id)).or(last);
        }
        Ok(())
    }

    fn wait_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> CheckerResult {
        let deadline_ns = self.sim.now() + STAGE_NS_MAX;
        while !is_done(self) {
            if self.sim.now() > deadline_ns {
                return Err(Violation::new(
                    "liveness",
                    self.sim.now(),
                    format!("{what} does not finish"),
                ));
            }
            self.sim.run_for(2 * SEC)?;
        }
        Ok(())
    }
}
