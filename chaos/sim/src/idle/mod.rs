//! Checks that resting shards fail over, expire keys and replicate as promptly as awake ones.
//!
//! Each round waits until the cluster rests, and then strikes one node. No request is sent until the groups
//! have recovered by themselves, because a request could wake them.

mod checks;
mod faults;

use std::collections::BTreeMap;

use meridian_core::Input;
use meridian_core::catalog::Mode;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::config::{InjectedBugs, TimingConfig};
use meridian_core::ids::KeyspaceId;
use meridian_core::scripted::node_id;
use rand::rngs::SmallRng;

use crate::history::OperationHistory;
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::run_result::{RunResult, RunStats};
use crate::scenario::{Scenario, Topology};
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use crate::wan::requests::{KeyspaceSpec, benchmark_delay_ms};
use crate::wan_cluster::{NodeSettings, WanCluster};

const ROUNDS: usize = 3;

/// The shortest rests of a run: the default, that of a large cluster, and one that outlasts the run.
const RESTS_MS: [u64; 3] = [1_000, 9_000, 3_600_000];

/// Runs the rounds that `seed` determines, with the topology, the mode and the injected bugs of `scenario`.
pub fn run(scenario: &Scenario, seed: u64, mut trace: TraceWriter) -> RunResult {
    let rng = RngStreams::new(seed).stream("idle", 0);
    let (stats, violation) = match IdleRun::start(scenario, rng, &mut trace) {
        Ok(mut run) => {
            let violation = run.run(&mut trace).err();
            let stats = RunStats {
                ok: run.writes,
                leaders: run.cluster.script.elections,
                simulated_ns: run.cluster.now_ms * MS,
                ..RunStats::default()
            };
            (stats, run.cluster.script.violation.take().or(violation))
        }
        Err(message) => (
            RunStats::default(),
            Some(Violation::new("rest", 0, message)),
        ),
    };

    RunResult {
        stats,
        history: OperationHistory::default(),
        records: Vec::new(),
        promoted: None,
        violation,
        trace,
        arrivals: None,
    }
}

struct IdleRun {
    cluster: WanCluster,
    topology: Topology,
    mode: Mode,
    bugs: InjectedBugs,
    keyspace: KeyspaceId,
    rng: SmallRng,
    /// The number of acknowledged writes.
    writes: u64,
}

impl IdleRun {
    fn start(
        scenario: &Scenario,
        mut rng: SmallRng,
        trace: &mut TraceWriter,
    ) -> Result<Self, String> {
        let (topology, mode) = (scenario.topology, scenario.policy.mode);
        let is_mixed = rng.chance(0.25);
        let old_nodes = (0..topology.nodes()).filter(|_| is_mixed);
        let settings = NodeSettings {
            bounds: WanCluster::default_bounds(),
            timing: TimingConfig {
                rest_ms_min: rng.pick(&RESTS_MS).copied().unwrap_or_default(),
                upgrade_wait_ms: 2_000,
                ..TimingConfig::default()
            },
            old_nodes: old_nodes
                .map(|node| (node, FeatureLevel::FLOOR))
                .collect::<BTreeMap<_, _>>(),
        };
        let spec = KeyspaceSpec {
            mode,
            home: (mode == Mode::Snapshot || (mode == Mode::Sync && rng.chance(0.3))).then_some(0),
            shards: if !is_mixed && rng.chance(0.2) {
                100
            } else {
                12
            },
            ..KeyspaceSpec::SYNC
        };
        trace.record(0, format_args!("{spec:?} {settings:?}"));

        let bugs = scenario.injected_bugs;
        let mut cluster = WanCluster::with_settings(topology, benchmark_delay_ms, bugs, settings);
        let keyspace = spec.create(&mut cluster, "data")?;
        Ok(Self {
            cluster,
            topology,
            mode,
            bugs,
            keyspace,
            rng,
            writes: 0,
        })
    }

    fn run(&mut self, trace: &mut TraceWriter) -> CheckerResult {
        for round in 0..ROUNDS {
            // If the cluster begins with the earlier release, the first round has two releases side by side.
            self.upgrade(|node| round > 0 || node % 2 == 0);
            self.check_rest()?;
            if self.rng.chance(0.4) {
                self.check_expiry()?;
            }
            self.cluster.run(self.rng.between(0, 12_000));

            let (fault, victim) = self.draw_fault();
            trace.record(
                self.cluster.now_ms * MS,
                format_args!("{fault:?} of n{}", victim + 1),
            );
            self.strike(fault, victim)?;
        }
        self.check_rest()?;
        self.check_replication(0)
    }

    /// Restarts the selected nodes with this release, if they run the earlier one.
    fn upgrade(&mut self, is_selected: impl Fn(usize) -> bool) {
        let old_nodes = self.cluster.script.settings.old_nodes.clone();
        for node in old_nodes.into_keys().filter(|node| is_selected(*node)) {
            self.cluster.script.settings.old_nodes.remove(&node);
            self.cluster.start(node);

            let announcement = Some(self.cluster.script.settings.announcement(node));
            for peer in (0..self.topology.nodes()).filter(|peer| *peer != node) {
                let node = node_id(node);
                self.cluster
                    .input(peer, Input::VersionAnnounced { node, announcement });
            }
            self.cluster.run(2_000);
        }
    }
}
