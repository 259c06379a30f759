//! Simulates the permanent loss of most zones, and the recovery from it (`kv cluster recover`).
//!
//! Clients write to keyspaces of all modes through every node, while survivors crash and lag. At a
//! random moment, the other zones are destroyed, or cut off so that they continue on their own. An
//! operator then recovers the cluster (`operator`), while survivors crash in each step and the lost
//! zones may return. `verdict` compares the final state with the clients' results.

mod counts;
mod operator;
mod verdict;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_causal::Incarnation;
use meridian_core::Error;
use meridian_core::api::request::{
    AlterAction, DriverRequest, KeyspaceAlter, KeyspaceCreate, Request, Response,
};
use meridian_core::catalog::{AckRequirement, Catalog, Mode, Policy};
use meridian_core::store::keys::MirrorPointerKey;
use meridian_storage::Read as _;
use rand::rngs::SmallRng;

pub use counts::RecoveryCounts;

use crate::cluster::client_events::CallId;
use crate::cluster::lost_zones::{LostZones, OmittedCheck};
use crate::network::Network;
use crate::node::zone_id;
use crate::operator_plan::draw_policy_change;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::run_result::RunResult;
use crate::scenario::Scenario;
use crate::simulation::{REQUEST_TIMEOUT_NS, ScriptSimulation};
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use workload::{ACK_ALL, ALTERED, ASYNC, MIRRORED, Workload};

/// The interval between two requests of the clients.
const STEP_NS: u64 = 15 * MS;

/// The time within which each stage of a run must finish.
const STAGE_NS_MAX: u64 = 90 * SEC;

const OMITTED_CHECKS: &[OmittedCheck] = &[
    // The run destroys most zones, which have copies of their own.
    "copies",
    // An acknowledgment may name an entry that only a lost node has applied. `verdict` checks which writes survive.
    "zones",
];

/// The state of a run.
struct Disaster<'a> {
    scenario: &'a Scenario,
    rng: SmallRng,
    sim: ScriptSimulation,
    workload: Workload,
    lost_zones: BTreeSet<usize>,
    /// A node of a surviving zone that is destroyed too, and later restarts with an empty disk.
    lost_node: Option<usize>,
    survivors: Vec<usize>,
    /// Whether the clients are running.
    has_load: bool,
    /// Whether the links between the lost zones and the others are blocked.
    is_cut: bool,
    /// The time from which no message of the lost zones may take effect on a survivor.
    isolated_since: u64,
    /// The time at which the lost zones restart and reconnect, if that is still to come.
    return_at: Option<u64>,
    /// The number of survivors' crashes that are still to come.
    crashes_left: u64,
    /// The number of times that the operator has tried to promote a mirror of the altered keyspace.
    promotions: u32,
    /// For each incarnation, the last write that every surviving replica had applied when it was fenced.
    applied: BTreeMap<Incarnation, u64>,
    counts: RecoveryCounts,
}

/// Runs a scenario that was drawn for [`ScenarioKind::Disaster`](crate::scenario::ScenarioKind).
pub fn run(scenario: &Scenario, trace: TraceWriter) -> RunResult {
    let mut disaster = Disaster::new(scenario, trace);
    let violation = disaster.run().err();
    let writes = disaster.workload.writes.values();
    let (ok, info) = writes.fold((0, 0), |(ok, info), write| {
        (
            ok + u64::from(write.is_acknowledged),
            info + u64::from(!write.is_acknowledged),
        )
    });
    let mut result = disaster.sim.cluster.into_result(violation);
    (result.stats.ok, result.stats.info, result.stats.recoveries) = (ok, info, disaster.counts);
    result
}

impl<'a> Disaster<'a> {
    fn new(scenario: &'a Scenario, trace: TraceWriter) -> Self {
        let (streams, topology) = (RngStreams::new(scenario.seed), scenario.topology);
        let mut rng = streams.stream("disaster", 0);
        let mut lost_zones: BTreeSet<usize> = (0..usize::from(topology.zones)).collect();
        while lost_zones.len() > usize::from(topology.zones / 2 + 1) {
            lost_zones.remove(&rng.index(usize::from(scenario.data_topology().zones)));
        }
        let mut survivors: Vec<usize> = (0..topology.nodes())
            .filter(|node| !lost_zones.contains(&topology.zone_of(*node)))
            .collect();
        let lost_node = (topology.nodes_per_zone >= 3 && rng.chance(0.3))
            .then(|| survivors.remove(rng.index(survivors.len())));

        Self {
            scenario,
            sim: ScriptSimulation::losing_zones(
                scenario,
                trace,
                LostZones::new(&survivors, OMITTED_CHECKS).with_second_history(),
                (),
            ),
            workload: Workload::new(streams.stream("disaster.clients", 0)),
            crashes_left: rng.between(0, 7),
            rng,
            lost_zones,
            lost_node,
            survivors,
            has_load: false,
            is_cut: false,
            isolated_since: u64::MAX,
            return_at: None,
            promotions: 0,
            applied: BTreeMap::new(),
            counts: RecoveryCounts::default(),
        }
    }

    fn run(&mut self) -> CheckerResult {
        self.sim.start()?;
        self.create_keyspaces()?;
        self.has_load = true;
        self.run_with_faults()?;
        self.lose_zones()?;
        self.sim.cluster.aimed.crashes_left = Some(4);
        let plan = self.recover()?;
        self.repair_keyspaces()?;
        self.sim.cluster.aimed.crashes_left = Some(0);
        self.wait(3 * SEC)?;
        self.has_load = false;
        self.wait(REQUEST_TIMEOUT_NS)?;
        self.check_result(&plan)?;
        self.check_repeated_report(&plan)
    }

    fn create_keyspaces(&mut self) -> CheckerResult {
        let home = zone_id(
            self.rng
                .index(usize::from(self.scenario.data_topology().zones)),
        );
        let policies = [
            (
                ACK_ALL,
                Policy {
                    mode: Mode::Sync,
                    ack: AckRequirement::All,
                    ..Policy::default()
                },
            ),
            (ASYNC, Policy::default()),
            (
                MIRRORED,
                Policy {
                    mode: Mode::Snapshot,
                    home: Some(home),
                    interval_ms: 500,
                    ..Policy::default()
                },
            ),
            (
                ALTERED,
                if self.rng.chance(0.5) {
                    self.scenario.policy.clone()
                } else {
                    Policy::default()
                },
            ),
        ];
        for (name, policy) in policies {
            self.create_keyspace(name, &policy)?;
        }
        self.wait(4 * SEC)?;
        // A zone that has never received a snapshot has nothing to promote. A lost request delays the
        // first one by several seconds.
        if !self.has_mirrors_everywhere() {
            self.retry("the first snapshot", |run, _| {
                Ok(run
                    .has_mirrors_everywhere()
                    .then_some(())
                    .ok_or_else(|| "a mirror zone has none".to_owned()))
            })?;
        }
        Ok(())
    }

    /// Returns whether every mirror zone of the `snapshot` keyspace has stored a complete snapshot.
    fn has_mirrors_everywhere(&self) -> bool {
        self.newest_catalog()
            .keyspace_named(MIRRORED)
            .is_some_and(|keyspace| {
                let pointer = MirrorPointerKey::encode(keyspace.id);
                let has_snapshot = |zone: &meridian_causal::ZoneId| {
                    let mut nodes = self
                        .sim
                        .cluster
                        .nodes
                        .iter()
                        .filter(|node| node.zone == *zone);
                    nodes.any(|node| {
                        node.disk
                            .engine()
                            .get(&pointer)
                            .is_ok_and(|record| record.is_some())
                    })
                };
                keyspace
                    .policy
                    .zones
                    .iter()
                    .all(|zone| keyspace.policy.home == Some(*zone) || has_snapshot(zone))
            })
    }

    fn create_request(name: &str, policy: &Policy) -> Request {
        Request::from(KeyspaceCreate {
            name: name.to_owned(),
            shards: Some(2),
            policy: policy.clone(),
            local_zone: zone_id(0),
        })
    }

    fn create_keyspace(&mut self, name: &str, policy: &Policy) -> CheckerResult {
        self.retry(&format!("creating {name}"), |run, node| {
            match run.call(node, Self::create_request(name, policy))? {
                Ok(_) | Err(Error::KeyspaceExists) => Ok(Ok(())),
                Err(error) => Ok(Err(error.to_string())),
            }
        })
    }

    /// Runs the load while nodes crash and survivors fall behind, and may start an alter at the end.
    fn run_with_faults(&mut self) -> CheckerResult {
        for _ in 0..self.rng.between(1, 5) {
            let (node, for_ns) = (
                self.rng.index(self.sim.cluster.nodes.len()),
                self.rng.between(100, 2_500) * MS,
            );
            let is_partition = self.rng.chance(0.3);
            if is_partition {
                self.change_links(Network::block);
            } else if self.rng.chance(0.6) {
                let down_ns = self.rng.between(10, 3_000) * MS;
                self.sim.crash_after(0, node, down_ns);
            }
            self.wait(for_ns)?;
            if is_partition {
                self.change_links(Network::unblock);
            }
        }
        if self.rng.chance(0.5) {
            let (topology, has_witness) = (
                self.scenario.data_topology(),
                self.scenario.witness_zone.is_some(),
            );
            let change =
                draw_policy_change(topology, has_witness, &Policy::default(), &mut self.rng);
            let node = self.rng.index(topology.nodes());
            self.sim.submit(
                node,
                self.alter_request(node, ALTERED, AlterAction::Change(change)),
            )?;
        }
        let pause_ns = self.rng.between(0, 3_000) * MS;
        self.wait(pause_ns)
    }

    /// Cuts off the lost zones. They are destroyed, or keep serving and change their catalog.
    fn lose_zones(&mut self) -> CheckerResult {
        self.sim.cluster.note(format_args!(
            "disaster: zones {:?} and node {:?}",
            self.lost_zones, self.lost_node
        ));
        self.change_links(Network::block);
        (self.is_cut, self.isolated_since) = (true, self.sim.now());
        self.lost_node
            .into_iter()
            .for_each(|node| self.sim.cluster.power_off(node));
        if self.rng.chance(0.4) {
            self.power_off_lost_zones();
            return Ok(());
        }
        self.wait(3 * SEC)?;
        for node in self.nodes_of_lost_zones().into_iter().take(1) {
            self.sim
                .submit(node, Self::create_request("late", &Policy::default()))?;
            let change = draw_policy_change(
                self.scenario.data_topology(),
                false,
                &Policy::default(),
                &mut self.rng,
            );
            self.sim.submit(
                node,
                self.alter_request(node, ALTERED, AlterAction::Change(change)),
            )?;
        }
        Ok(())
    }

    fn power_off_lost_zones(&mut self) {
        self.nodes_of_lost_zones()
            .into_iter()
            .for_each(|node| self.sim.cluster.power_off(node));
    }

    fn nodes_of_lost_zones(&self) -> Vec<usize> {
        self.lost_zones
            .iter()
            .flat_map(|zone| self.scenario.topology.nodes_of(*zone))
            .collect()
    }

    /// Applies `change` to the links between the lost zones and the others.
    fn change_links(&mut self, change: fn(&mut Network, usize, usize)) {
        for lost in self.nodes_of_lost_zones() {
            for other in self.survivors.iter().chain(&self.lost_node) {
                change(&mut self.sim.cluster.network, lost, *other);
                change(&mut self.sim.cluster.network, *other, lost);
            }
        }
    }

    fn alter_request(&self, node: usize, name: &str, request: AlterAction) -> Request {
        let local_zone = zone_id(self.scenario.topology.zone_of(node));
        Request::from(KeyspaceAlter {
            name: name.to_owned(),
            request,
            local_zone,
        })
    }

    /// Returns the newest catalog of a survivor.
    fn newest_catalog(&self) -> Arc<Catalog> {
        self.sim.cluster.lost_zones.newest_catalog()
    }

    fn pick_survivor(&mut self) -> usize {
        self.rng.pick(&self.survivors).copied().unwrap_or(0)
    }

    /// Advances the time by one step. The responses to the `awaited` requests are kept.
    fn step(&mut self, awaited: &[CallId]) -> CheckerResult {
        if self.return_at.take_if(|at| *at <= self.sim.now()).is_some() {
            self.sim.cluster.note(format_args!("the lost zones return"));
            self.change_links(Network::unblock);
            self.nodes_of_lost_zones()
                .into_iter()
                .for_each(|node| self.sim.power_on(node));
            self.is_cut = false;
            self.counts.returns += 1;
        }
        if self.has_load {
            self.workload.submit(&mut self.sim)?;
        }
        self.sim.run_for(STEP_NS)?;
        self.workload
            .collect(&mut self.sim, |id| awaited.contains(&id));
        Ok(())
    }

    fn wait(&mut self, ns: u64) -> CheckerResult {
        (0..ns / STEP_NS).try_for_each(|_| self.step(&[]))
    }

    /// Submits requests to `node` and waits for their results. `NO_QUORUM` stands for no response.
    fn call_all(
        &mut self,
        node: usize,
        requests: Vec<impl Into<DriverRequest>>,
    ) -> Result<Vec<Result<Response, Error>>, Box<Violation>> {
        let ids: Vec<CallId> = requests
            .into_iter()
            .map(|request| self.sim.submit(node, request))
            .collect::<Result<_, _>>()?;
        let (boot, deadline) = (
            self.sim.cluster.nodes.boot_of(node),
            self.sim.now() + REQUEST_TIMEOUT_NS,
        );
        let is_pending =
            |responses: &BTreeMap<CallId, _>| ids.iter().any(|id| !responses.contains_key(id));
        while is_pending(&self.sim.responses)
            && self.sim.now() < deadline
            && boot.is_some()
            && self.sim.cluster.nodes.boot_of(node) == boot
        {
            self.step(&ids)?;
        }
        Ok(ids
            .iter()
            .map(|id| {
                self.sim
                    .responses
                    .remove(id)
                    .unwrap_or(Err(Error::NoQuorum))
            })
            .collect())
    }

    fn call(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
    ) -> Result<Result<Response, Error>, Box<Violation>> {
        Ok(self
            .call_all(node, vec![request])?
            .pop()
            .unwrap_or(Err(Error::NoQuorum)))
    }

    /// Repeats `attempt` on random survivors until it returns a value instead of an obstacle.
    fn retry<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self, usize) -> Result<Result<T, String>, Box<Violation>>,
    ) -> Result<T, Box<Violation>> {
        let deadline = self.sim.now() + STAGE_NS_MAX;
        loop {
            let node = self.pick_survivor();
            let obstacle = match attempt(self, node)? {
                Ok(value) => return Ok(value),
                Err(obstacle) => obstacle,
            };
            self.sim
                .cluster
                .note(format_args!("unfinished: {what}: {obstacle}"));
            if self.sim.now() > deadline {
                let violation = Violation::new(
                    "liveness",
                    self.sim.now(),
                    format!("{what} does not finish: {obstacle}"),
                );
                return Err(violation.with_details(vec![format!("{:?}", self.newest_catalog())]));
            }
            self.wait(300 * MS)?;
        }
    }
}
