//! Simulates the destruction of one zone while its transactions replicate.
//!
//! Clients in all zones commit transactions of three kinds (`workload`), while nodes crash and links fail. At
//! a random moment, one zone loses its disks. It is then retired, or rebuilt from the others, and the load
//! continues meanwhile. `verdict` compares the surviving keys with the acknowledgments and with the report
//! of torn transactions.

mod counts;
mod verdict;
mod workload;

use std::sync::Arc;

use meridian_core::Error;
use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::{
    AlterAction, ControlRequest, KeyspaceAlter, KeyspaceChange, KeyspaceCreate, Request, Response,
};
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::leader_layout::{LeaderChange, LeaderLayout};
use meridian_core::catalog::{Catalog, Policy};
use rand::rngs::SmallRng;

pub use counts::ZoneLossCounts;

use crate::cluster::lost_zones::LostZones;
use crate::network::Network;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::run_result::RunResult;
use crate::scenario::Scenario;
use crate::simulation::{REQUEST_TIMEOUT_NS, ScriptSimulation};
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use workload::{PLAIN, TAGGED, Workload};

/// The interval at which the clients act.
const STEP_NS: u64 = 10 * MS;

/// The time within which each stage of a run must finish.
const STAGE_NS_MAX: u64 = 90 * SEC;

/// The time within which leaders follow a new layout.
const REBALANCE_NS: u64 = 25 * SEC;

/// The shard count of both keyspaces before a split.
const SHARDS: u16 = 3;

/// The state of a run.
struct ZoneLoss<'a> {
    scenario: &'a Scenario,
    rng: SmallRng,
    sim: ScriptSimulation,
    workload: Workload,
    lost_zone: usize,
    survivors: Vec<usize>,
    counts: ZoneLossCounts,
}

/// Runs a scenario that was drawn for [`ScenarioKind::ZoneLoss`](crate::scenario::ScenarioKind).
pub fn run(scenario: &Scenario, trace: TraceWriter) -> RunResult {
    let mut loss = ZoneLoss::new(scenario, trace);
    let violation = loss.run().err();
    let (transactions, mut result) = (
        loss.workload.transactions.iter(),
        loss.sim.cluster.into_result(violation),
    );
    result.stats.ok = transactions
        .map(|one| u64::from(one.latency_ns.is_some()))
        .sum();
    result.stats.zone_losses = loss.counts;
    result
}

impl<'a> ZoneLoss<'a> {
    fn new(scenario: &'a Scenario, trace: TraceWriter) -> Self {
        let (streams, topology) = (RngStreams::new(scenario.seed), scenario.topology);
        let mut rng = streams.stream("zone-loss", 0);
        let lost_zone = rng.index(usize::from(topology.zones));
        let survivors: Vec<usize> = (0..topology.nodes())
            .filter(|node| topology.zone_of(*node) != lost_zone)
            .collect();

        Self {
            scenario,
            rng,
            sim: ScriptSimulation::losing_zones(
                scenario,
                trace,
                LostZones::new(&survivors, &[]),
                (),
            ),
            workload: Workload::new(streams.stream("zone-loss.clients", 0), topology, lost_zone),
            lost_zone,
            survivors,
            counts: ZoneLossCounts::default(),
        }
    }

    fn run(&mut self) -> CheckerResult {
        self.sim.start()?;
        self.create_keyspaces()?;
        self.workload.is_running = true;
        if self.rng.chance(0.25) {
            self.split_tagged_keyspace()?;
        }
        self.run_with_faults()?;

        self.sim
            .cluster
            .note(format_args!("zone {} is destroyed", self.lost_zone));
        self.workload.is_zone_lost = true;
        self.lost_nodes()
            .for_each(|node| self.sim.cluster.power_off(node));
        self.sim.cluster.network.heal_all();
        let pause_ns = self.rng.between(0, 2_000) * MS;
        self.wait(pause_ns)?;

        self.sim.cluster.aimed.crashes_left = Some(3);
        if self.rng.chance(0.5) {
            self.retire()?;
        } else {
            self.rebuild()?;
        }
        self.sim.cluster.aimed.crashes_left = Some(0);
        self.wait(SEC)?;
        self.workload.is_running = false;
        self.wait(REQUEST_TIMEOUT_NS)?;
        [PLAIN, TAGGED]
            .into_iter()
            .try_for_each(|name| self.check_keyspace(name))
    }

    fn lost_nodes(&self) -> impl Iterator<Item = usize> + use<> {
        self.scenario
            .topology
            .nodes_of(self.lost_zone)
            .collect::<Vec<_>>()
            .into_iter()
    }

    fn create_keyspaces(&mut self) -> CheckerResult {
        self.request_until("the bootstrap", None, |catalog| {
            catalog.level == FeatureLevel::NEWEST
        })?;
        for name in [PLAIN, TAGGED] {
            let create = KeyspaceChange::create(KeyspaceCreate {
                name: name.to_owned(),
                shards: Some(SHARDS),
                policy: Policy::default(),
                local_zone: zone_id(0),
            });
            let create = create.with_hash_tags(name == TAGGED).into();
            self.request_until("creating a keyspace", Some(&create), |catalog| {
                catalog.keyspace_named(name).is_some()
            })?;
        }

        // On one node, all parts of a transaction leave the zone at almost the same time.
        if self.rng.chance(0.75) {
            self.spread_leaders()?;
        }
        self.wait(2 * SEC)
    }

    fn spread_leaders(&mut self) -> CheckerResult {
        let layout = Some(LeaderLayout::Spread);
        let name = PLAIN.to_owned();
        let pin = ControlRequest::Leaders(LeaderChange::Pin { name, layout }).into();
        self.request_until("spreading the leaders", Some(&pin), |catalog| {
            let keyspace = catalog.keyspace_named(PLAIN);
            keyspace.is_some_and(|one| catalog.pinned_leaders(one) == layout)
        })?;
        self.wait(REBALANCE_NS)
    }

    fn split_tagged_keyspace(&mut self) -> CheckerResult {
        self.wait(SEC)?;
        let split = KeyspaceAlter {
            name: TAGGED.to_owned(),
            request: AlterAction::Split { shards: 2 * SHARDS },
            local_zone: zone_id(0),
        };
        self.counts.splits += 1;
        self.request_until("the split", Some(&split.into()), |catalog| {
            catalog
                .keyspace_named(TAGGED)
                .is_some_and(|keyspace| keyspace.shards > SHARDS && keyspace.predecessor.is_none())
        })
    }

    /// Runs the load while nodes crash, and while links out of the zone that will be lost drop messages. The
    /// last fault lasts until the loss.
    fn run_with_faults(&mut self) -> CheckerResult {
        for _ in 0..self.rng.between(1, 5) {
            self.sim.cluster.network.heal_all();
            let senders: Vec<usize> = self.lost_nodes().collect();
            let sender = self.rng.pick(&senders).copied().unwrap_or(0);
            match self.rng.index(4) {
                0 => {
                    let (node, down_ns) = (
                        self.rng.index(self.sim.cluster.nodes.len()),
                        self.rng.between(10, 1_500) * MS,
                    );
                    self.sim.crash_after(0, node, down_ns);
                }
                1 => self.disturb_links(&[sender], Network::block),
                2 => self.disturb_links(&senders, Network::start_burst),
                _ => {}
            }
            let for_ns = self.rng.between(300, 2_000) * MS;
            self.wait(for_ns)?;
        }
        Ok(())
    }

    fn disturb_links(&mut self, senders: &[usize], disturb: fn(&mut Network, usize, usize)) {
        for sender in senders {
            for survivor in &self.survivors {
                disturb(&mut self.sim.cluster.network, *sender, *survivor);
            }
        }
    }

    fn retire(&mut self) -> CheckerResult {
        let zone = zone_id(self.lost_zone);
        let name = self
            .newest_catalog()
            .zones
            .get(&zone)
            .cloned()
            .unwrap_or_default();
        self.counts.retired += 1;

        let retire = NodeRequest::ZoneRetire { name, force: true }.into();
        self.request_until("the retirement", Some(&retire), |catalog| {
            !catalog.zones.contains_key(&zone)
        })
    }

    fn rebuild(&mut self) -> CheckerResult {
        let (before, zone) = (self.newest_catalog(), zone_id(self.lost_zone));
        for node in self.lost_nodes() {
            self.sim.rebuild(node, &before);
        }
        self.counts.rebuilt += 1;

        self.request_until("the rebuild", None, |catalog| {
            let groups = catalog
                .open_keyspaces()
                .flat_map(|keyspace| &keyspace.groups);
            groups.filter(|group| group.id.zone == zone).all(|group| {
                let old = before.group_of(group.id.keyspace, group.id.shard, zone);
                !group.disk_lost && old.is_none_or(|old| old.incarnation != group.incarnation)
            })
        })
    }

    fn newest_catalog(&self) -> Arc<Catalog> {
        self.sim.cluster.lost_zones.newest_catalog()
    }

    /// Sends `request` to survivors until the catalog shows that it `is_done`.
    fn request_until(
        &mut self,
        what: &str,
        request: Option<&Request>,
        is_done: impl Fn(&Catalog) -> bool,
    ) -> CheckerResult {
        self.retry(what, |run, node| {
            if is_done(&run.newest_catalog()) {
                return Ok(Ok(()));
            }
            let results = run.call_all(node, request.into_iter().cloned().collect())?;
            Ok(Err(format!("the last request returned {results:?}")))
        })
    }

    /// Repeats `attempt` on random survivors until it returns a value instead of an obstacle.
    fn retry<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self, usize) -> Result<Result<T, String>, Box<Violation>>,
    ) -> Result<T, Box<Violation>> {
        let deadline = self.sim.now() + STAGE_NS_MAX;
        loop {
            let node = self.rng.pick(&self.survivors).copied().unwrap_or(0);
            match attempt(self, node)? {
                Ok(value) => return Ok(value),
                Err(obstacle) if self.sim.now() > deadline => {
                    return Err(Violation::new(
                        "liveness",
                        self.sim.now(),
                        format!("{what} does not finish: {obstacle}"),
                    ));
                }
                Err(_) => self.wait(300 * MS)?,
            }
        }
    }

    /// Submits requests to `node` and waits for their results. `NO_QUORUM` stands for no response.
    fn call_all(
        &mut self,
        node: usize,
        requests: Vec<Request>,
    ) -> Result<Vec<Result<Response, Error>>, Box<Violation>> {
        let ids = requests
            .into_iter()
            .map(|request| self.sim.submit(node, request));
        let ids = ids.collect::<Result<Vec<_>, _>>()?;

        let deadline = self.sim.now() + REQUEST_TIMEOUT_NS;
        while self.sim.now() < deadline && !ids.iter().all(|id| self.sim.responses.contains_key(id))
        {
            self.wait(STEP_NS)?;
        }
        let results = ids.iter().map(|id| self.sim.responses.remove(id));
        Ok(results
            .map(|result| result.unwrap_or(Err(Error::NoQuorum)))
            .collect())
    }

    fn wait(&mut self, ns: u64) -> CheckerResult {
        for _ in 0..ns / STEP_NS {
            self.workload.step(&mut self.sim)?;
            self.sim.run_for(STEP_NS)?;
        }
        Ok(())
    }
}
