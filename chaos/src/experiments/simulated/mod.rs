//! Runs an experiment on the simulator, which executes the production state machine
//! (`meridian_core`) with virtual clocks, networks and disks. The seed fully determines the run.
//!
//! All of the simulator's checkers are applied, in addition to any checks that the experiment
//! requires.

mod client_operations;
mod faults;
mod verdicts;

use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::Mode;
use meridian_core::config::{ConfigurableLimits, InjectedBugs};
use meridian_sim::fault_script::{ScriptedFault, count_alters};
use meridian_sim::nemesis::FaultKind;
use meridian_sim::node::zone_id;
use meridian_sim::rng::{MS, SEC};
use meridian_sim::run::run_scenario;
use meridian_sim::scenario::{
    DiskProfile, FaultProfile, NetworkProfile, OperationMix, RunOptions, Scenario, Topology,
    WorkloadProfile,
};
use meridian_sim::trace::TraceWriter;

use super::experiment::{Experiment, ExperimentKeyspace, ExperimentLoad, ReadConsistency};
use super::outcome::KeyspaceRun;
use super::time_series::OPERATION_TIMEOUT_NS;
use super::topology::ClusterTopology;
use super::{time_series, unreplicated_writes};
use client_operations::{collect_operations, count_keys_in_conflict};
use faults::script_fault;
use verdicts::build_verdicts;

/// The time reserved for bootstrap, which needs all nodes of the cluster. Faults and reported
/// measurements start after this time.
const BOOTSTRAP_NS: u64 = 3 * SEC;

/// One simulated run of an experiment, for one keyspace and one seed.
pub(super) struct SimulatedTrial<'a> {
    pub(super) experiment: &'a Experiment,
    pub(super) keyspace: &'a ExperimentKeyspace,
    pub(super) seed: u64,
    pub(super) injected_bugs: InjectedBugs,
}

impl SimulatedTrial<'_> {
    /// Runs the simulation and returns its results.
    pub(super) fn run(&self, trace: TraceWriter) -> KeyspaceRun {
        let Experiment {
            topology: cluster,
            length_ms,
            ..
        } = self.experiment;
        let options = RunOptions {
            topology: Some(to_sim_topology(cluster)),
            injected_bugs: self.injected_bugs,
            ..RunOptions::plain(
                self.seed,
                length_ms.div_ceil(1_000) + BOOTSTRAP_NS / SEC,
                self.keyspace.policy.mode,
            )
        };
        let report = run_scenario(options, self.build_scenario(&options), trace);
        let samples = collect_operations(&report, self.keyspace.policy.mode);
        let mut zones = time_series::by_zone(&cluster.zones, &samples, BOOTSTRAP_NS, *length_ms);
        if let Some(arrivals) = &report.arrivals {
            let step_ns = time_series::step_ms(*length_ms) * MS;
            for (zone, series) in zones.iter_mut().enumerate() {
                let steps = (1..).take(series.lag_ms.len());
                let times: Vec<u64> = steps
                    .map(|step: u64| BOOTSTRAP_NS + step * step_ns)
                    .collect();
                let is_mirror = self.keyspace.policy.mode == Mode::Snapshot
                    && self.keyspace.policy.home != Some(zone_id(zone));
                if is_mirror {
                    let age_ms = |time: &u64| Some(arrivals.mirror_age_ns(zone, *time)? / MS);
                    series.lag_ms = times.iter().map(age_ms).collect();
                } else {
                    let lags = arrivals.lag_ns(zone, &times).into_iter();
                    series.lag_ms = lags.map(|ns| Some(ns / MS)).collect();
                }
            }
        }
        KeyspaceRun {
            zones,
            verdicts: build_verdicts(self, &report, &samples),
            one_zone_only_ms: Some(unreplicated_writes::longest_period_ms(
                self.experiment,
                self.keyspace,
                &samples,
                BOOTSTRAP_NS,
            )),
            keys_in_conflict: count_keys_in_conflict(&report),
            ..super::new_run(self.experiment, self.keyspace)
        }
    }

    fn build_scenario(&self, options: &RunOptions) -> Scenario {
        let topology = &self.experiment.topology;
        let drawn = Scenario::draw(options);
        let faults = self.experiment.faults.iter();
        let mut script: Vec<(u64, ScriptedFault)> = faults
            .flat_map(|fault| script_fault(fault, topology))
            .collect();
        script.sort_by_key(|(at, _)| *at);
        let (alters, promotions) = count_alters(&script);
        let delays = topology.delays_ms.iter();
        Scenario {
            cores: 1,
            has_quota: false,
            duration_ns: BOOTSTRAP_NS + self.experiment.length_ms * MS,
            network: NetworkProfile {
                jitter_permille: 50,
                ..NetworkProfile::RELIABLE
            },
            disk: DiskProfile {
                sync_ns_min: 100_000,
                sync_ns_max: 700_000,
                stall_rate: 0.0,
                stall_ns_max: 0,
            },
            faults: FaultProfile {
                weights: [0; FaultKind::ALL.len()],
                skew_ms_max: 10,
                is_aimed: false,
                ..drawn.faults
            },
            bounds: ConfigurableLimits {
                watch_bytes: 0,
                ..ConfigurableLimits::default()
            },
            workload: build_workload(drawn.workload, self.experiment.load),
            policy: self.keyspace.policy.clone(),
            read_leases: self.keyspace.read_leases,
            alters,
            promotions,
            mixed_versions: false,

            disk_poll_ns: None,
            ends_partitioned: false,
            sole_disk_loss: None,
            skips_hours_at_end: false,
            delays_ns: delays
                .map(|row| row.iter().map(|ms| ms * MS).collect())
                .collect(),
            script,
            ..drawn
        }
    }
}

/// Builds the simulator's workload from `load`. Parameters that the experiment does not specify
/// keep the random values in `drawn`.
fn build_workload(drawn: WorkloadProfile, load: ExperimentLoad) -> WorkloadProfile {
    let think_ns = SEC / load.rate.max(1);
    WorkloadProfile {
        clients_per_zone: usize::from(load.clients),
        txn_clients_per_zone: usize::from(load.txn_clients),
        think_ns,
        txn_think_ns: think_ns,
        attempt_timeout_ns: SEC,
        retry_budget_ns: OPERATION_TIMEOUT_NS,
        hot_keys: usize::from(load.keys),
        cold_keys: 50,
        ttl_keys: 0,
        value_bytes: 0,
        mix: Some(OperationMix {
            writes_percent: u64::from(load.writes_percent),
            read_level: to_read_level(load.reads),
            is_bank: load.is_bank,
        }),
        ..drawn
    }
}

const fn to_read_level(reads: ReadConsistency) -> ReadLevel {
    match reads {
        ReadConsistency::Linearizable => ReadLevel::Linearizable,
        ReadConsistency::Eventual => ReadLevel::Eventual,
    }
}

fn to_sim_topology(topology: &ClusterTopology) -> Topology {
    Topology {
        zones: topology.zone_count(),
        nodes_per_zone: topology.nodes_per_zone,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::experiments::file::parse;
    use crate::experiments::outcome::GuaranteeStatus;

    fn run(text: &str, seed: u64) -> KeyspaceRun {
        let experiment = parse("test", text).unwrap();
        let trial = SimulatedTrial {
            experiment: &experiment,
            keyspace: &experiment.keyspaces[0],
            seed,
            injected_bugs: InjectedBugs::default(),
        };
        trial.run(TraceWriter::default())
    }

    const CUT: &str = r#"
        [[fault]]
        at = "4s"
        cut = ["a"]
        for = "5s"
    "#;

    #[test]
    fn run_is_deterministic_and_a_partitioned_sync_zone_cannot_write() {
        let text = format!("about = \"x\"\n[[keyspace]]\nmode = \"sync\"\n{CUT}");
        let first = run(&text, 3);
        assert_eq!(first, run(&text, 3));
        assert_eq!(
            first.verdict(),
            GuaranteeStatus::Held,
            "{:?}",
            first.verdicts
        );
        let gaps: Vec<_> = first
            .zones
            .iter()
            .map(|zone| zone.writes.longest_gap)
            .collect();
        let gap = gaps[0].unwrap();
        assert!(gap.to_ms - gap.from_ms >= 4_500, "{gap:?}");
        assert!(
            gaps[1].is_none_or(|gap| gap.to_ms - gap.from_ms < 3_000),
            "{gaps:?}"
        );
    }

    #[test]
    fn partitioned_async_zones_stay_available_and_have_unreplicated_writes() {
        let text = format!("about = \"x\"\n[[keyspace]]\nmode = \"async\"\n{CUT}");
        for seed in 1..=3 {
            let run = run(&text, seed);
            let outages = run.zones.iter().flat_map(|zone| &zone.outages);
            let times: Vec<_> = outages.flat_map(|item| &item.times).collect();
            assert!(times.is_empty(), "seed {seed}: {times:?}");
            assert!(run.one_zone_only_ms > Some(4_000));
            assert!(run.keys_in_conflict > Some(0));
        }
    }

    /// Runs the experiment whose load, keyspace and faults are defined in `definition`. Returns the
    /// verdicts by guarantee name, and the overall verdict.
    fn run_verdicts(definition: &str) -> (BTreeMap<String, GuaranteeStatus>, GuaranteeStatus) {
        let run = run(&format!("about = \"x\"\n{definition}"), 1);
        let verdicts = run.verdicts.iter();
        let by_name = verdicts.map(|item| (item.promise.clone(), item.verdict));
        (by_name.collect(), run.verdict())
    }

    #[test]
    fn no_guarantee_holds_if_no_operation_succeeds() {
        for mode in ["async", "sync", "snapshot"] {
            let kill_all = "[[fault]]\nat = \"0s\"\nkill = \"all\"\nfor = \"20s\"";
            let (verdicts, overall) = run_verdicts(&format!(
                "length = \"20s\"\n[[keyspace]]\nmode = \"{mode}\"\n{kill_all}"
            ));
            assert!(
                verdicts
                    .values()
                    .all(|item| *item == GuaranteeStatus::NotTried),
                "{verdicts:?}"
            );
            assert_eq!(overall, GuaranteeStatus::NotTried);
        }
    }

    #[test]
    fn bank_workload_exercises_transactions_but_no_single_key_guarantees() {
        let (verdicts, overall) = run_verdicts(&format!("[load]\nof = \"bank\"\n{CUT}"));
        assert_eq!(verdicts["serializable"], GuaranteeStatus::Held);
        assert_eq!(
            (verdicts["sessions"], verdicts["durable"]),
            (GuaranteeStatus::NotTried, GuaranteeStatus::NotTried)
        );
        assert_eq!(
            overall,
            GuaranteeStatus::Held,
            "the file asks for nothing else"
        );
        let hold_list =
            "[[keyspace]]\nmode = \"async\"\nhold = [\"serializable\", \"durable\", \"moves\"]";
        let (verdicts, overall) =
            run_verdicts(&format!("[load]\nof = \"bank\"\n{hold_list}\n{CUT}"));
        assert_eq!(
            (verdicts["moves"], overall),
            (GuaranteeStatus::NotTried, GuaranteeStatus::NotTried)
        );
    }

    #[test]
    fn write_only_load_does_not_exercise_read_guarantees() {
        let (verdicts, overall) = run_verdicts(&format!("[load]\nwrites = 100\n{CUT}"));
        assert_eq!(
            (verdicts["durable"], verdicts["linearizable"]),
            (GuaranteeStatus::Held, GuaranteeStatus::NotTried)
        );
        assert_eq!(overall, GuaranteeStatus::NotTried);
    }

    #[test]
    fn entire_run_counts_as_evidence_without_faults() {
        let (verdicts, overall) = run_verdicts("length = \"10s\"");
        assert_eq!(
            (verdicts["linearizable"], overall),
            (GuaranteeStatus::Held, GuaranteeStatus::Held)
        );
    }

    #[test]
    fn eventual_reads_are_no_evidence_of_linearizability() {
        // With a single node, even eventual reads return the latest value.
        let single_zone = "zones = [\"a\"]\nlength = \"10s\"\n[load]\nreads = \"eventual\"";
        let hold = "[[keyspace]]\nmode = \"async\"\nhold = [\"linearizable\"]";
        let (verdicts, overall) = run_verdicts(&format!("{single_zone}\n{hold}"));
        assert_eq!(
            (verdicts["linearizable"], overall),
            (GuaranteeStatus::NotTried, GuaranteeStatus::NotTried)
        );
    }

    #[test]
    fn requiring_linearizable_eventual_reads_yields_a_counterexample() {
        // A replica is stale only briefly after each write, so the load is mostly reads.
        let text = format!(
            "about = \"x\"\n[load]\nreads = \"eventual\"\nwrites = 10\n[[keyspace]]\nmode = \"sync\"\nhold = [\"linearizable\"]\n{CUT}"
        );
        let run = run(&text, 1);
        let [verdict] = run.verdicts.as_slice() else {
            panic!("one promise is asked for");
        };
        assert_eq!(verdict.verdict, GuaranteeStatus::Broken, "{verdict:?}");
        assert!(verdict.proof[0].contains("get of"), "{:?}", verdict.proof);
    }
}
