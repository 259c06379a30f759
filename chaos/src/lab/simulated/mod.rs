//! Runs an experiment on the simulator: the production core with virtual clocks, networks and
//! disks. The seed fully determines the run.
//!
//! All of the simulator's checkers are applied, in addition to any checks that the experiment
//! requires.

mod samples;
mod strokes;
mod verdicts;

use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::Mode;
use meridian_core::config::{Bounds, PlantedBugs};

use super::experiment::{Experiment, Keyspace, Load, Place, Reads};
use super::outcome::Run;
use super::{one_zone, series};
use crate::sim::nemesis::FaultKind;
use crate::sim::node::zone_id;
use crate::sim::rng::{MS, SEC};
use crate::sim::run::play;
use crate::sim::scenario::{
    Alters, DiskProfile, FaultProfile, NetworkProfile, Options, Scenario, Topology, Wanted,
    WorkloadProfile,
};
use crate::sim::script::{Stroke, alters};
use crate::sim::trace::Trace;
use samples::{keys_in_conflict, samples};
use strokes::strokes;
use verdicts::verdicts;

/// The time reserved for bootstrap, which needs all nodes of the cluster. Faults and reported
/// measurements start after this time.
const FOUNDED_NS: u64 = 3 * SEC;

/// The time after which a client gives up on an operation.
const OPERATION_NS: u64 = 3 * SEC;

/// One simulated run of an experiment, for one keyspace and one seed.
pub(super) struct Trial<'a> {
    pub(super) experiment: &'a Experiment,
    pub(super) keyspace: &'a Keyspace,
    pub(super) seed: u64,
    pub(super) planted: PlantedBugs,
}

impl Trial<'_> {
    /// Runs the simulation and returns its results.
    pub(super) fn run(&self, trace: Trace) -> Run {
        let Experiment {
            place, length_ms, ..
        } = self.experiment;
        let options = Options {
            seed: self.seed,
            seconds: length_ms.div_ceil(1_000) + FOUNDED_NS / SEC,
            topology: Some(topology(place)),
            mode: self.keyspace.policy.mode,
            alters: Alters::Never,
            members: Alters::Never,
            backups: Alters::Never,
            retires: Alters::Never,
            caches: Alters::Never,
            corruption: Alters::Never,
            planted: self.planted,
        };
        let report = play(options, self.scenario(&options), trace);
        let samples = samples(&report, self.keyspace.policy.mode);
        let mut zones = series::zones(&place.zones, &samples, FOUNDED_NS, *length_ms);
        if let Some(arrivals) = &report.arrivals {
            let step_ns = series::step_ms(*length_ms) * MS;
            for (zone, series) in zones.iter_mut().enumerate() {
                let steps = (1..).take(series.lag_ms.len());
                let times: Vec<u64> = steps.map(|step: u64| FOUNDED_NS + step * step_ns).collect();
                let is_mirror = self.keyspace.policy.mode == Mode::Snapshot
                    && self.keyspace.policy.home != Some(zone_id(zone));
                if !is_mirror {
                    let lags = arrivals.lag_ns(zone, &times).into_iter();
                    series.lag_ms = lags.map(|ns| Some(ns / MS)).collect();
                }
            }
        }
        Run {
            zones,
            verdicts: verdicts(self, &report, &samples),
            one_zone_only_ms: Some(one_zone::longest_ms(
                self.experiment,
                self.keyspace,
                &samples,
                FOUNDED_NS,
            )),
            keys_in_conflict: keys_in_conflict(&report),
            ..super::run_of(self.experiment, self.keyspace)
        }
    }

    fn scenario(&self, options: &Options) -> Scenario {
        let place = &self.experiment.place;
        let drawn = Scenario::draw(options);
        let faults = self.experiment.faults.iter();
        let mut script: Vec<(u64, Stroke)> =
            faults.flat_map(|fault| strokes(fault, place)).collect();
        script.sort_by_key(|(at, _)| *at);
        let (alters, promotions) = alters(&script);
        let delays = place.delays_ms.iter();
        Scenario {
            cores: 1,
            duration_ns: FOUNDED_NS + self.experiment.length_ms * MS,
            network: NetworkProfile {
                jitter_permille: 50,
                ..NetworkProfile::CALM
            },
            disk: DiskProfile {
                sync_ns_min: 100_000,
                sync_ns_max: 700_000,
                stall: 0.0,
                stall_ns_max: 0,
            },
            faults: FaultProfile {
                weights: [0; FaultKind::ALL.len()],
                skew_ms_max: 10,
                stage_crash: 0.0,
                ..drawn.faults
            },
            bounds: Bounds {
                watch_bytes: 0,
                ..Bounds::default()
            },
            workload: workload(drawn.workload, self.experiment.load),
            policy: self.keyspace.policy.clone(),
            alters,
            promotions,
            mixed_releases: false,
            disk_looks_ns: None,
            ends_cut_off: false,
            loses_only_disk: None,
            hours_pass: false,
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
fn workload(drawn: WorkloadProfile, load: Load) -> WorkloadProfile {
    let think_ns = SEC / load.rate.max(1);
    WorkloadProfile {
        clients_per_zone: usize::from(load.clients),
        transactors_per_zone: usize::from(load.transactors),
        think_ns,
        transact_think_ns: think_ns,
        attempt_ns: SEC,
        operation_ns: OPERATION_NS,
        hot_keys: usize::from(load.keys),
        wide_keys: 50,
        ttl_keys: 0,
        value_bytes: 0,
        wanted: Some(Wanted {
            writes_percent: u64::from(load.writes_percent),
            reads: level(load.reads),
            is_bank: load.is_bank,
        }),
        ..drawn
    }
}

const fn level(reads: Reads) -> ReadLevel {
    match reads {
        Reads::Linearizable => ReadLevel::Linearizable,
        Reads::Eventual => ReadLevel::Eventual,
    }
}

fn topology(place: &Place) -> Topology {
    Topology {
        zones: place.zone_count(),
        nodes_per_zone: place.nodes,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::lab::file::read;
    use crate::lab::outcome::Held;

    fn run(text: &str, seed: u64) -> Run {
        let experiment = read("test", text).unwrap();
        let trial = Trial {
            experiment: &experiment,
            keyspace: &experiment.keyspaces[0],
            seed,
            planted: PlantedBugs::default(),
        };
        trial.run(Trace::default())
    }

    const CUT: &str = r#"
        [[fault]]
        at = "4s"
        cut = ["a"]
        for = "5s"
    "#;

    #[test]
    fn a_seed_is_the_same_run_twice_and_a_cut_zone_of_a_sync_keyspace_cannot_write() {
        let text = format!("about = \"x\"\n[[keyspace]]\nmode = \"sync\"\n{CUT}");
        let first = run(&text, 3);
        assert_eq!(first, run(&text, 3));
        assert_eq!(first.verdict(), Held::Held, "{:?}", first.verdicts);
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
    fn zones_of_an_async_keyspace_have_no_outage_in_a_cut_and_writes_of_their_own() {
        let text = format!("about = \"x\"\n[[keyspace]]\nmode = \"async\"\n{CUT}");
        for seed in 1..=3 {
            let run = run(&text, seed);
            let outages = run.zones.iter().flat_map(|zone| &zone.outages);
            let times: Vec<_> = outages.flat_map(|one| &one.times).collect();
            assert!(times.is_empty(), "seed {seed}: {times:?}");
            assert!(run.one_zone_only_ms > Some(4_000));
            assert!(run.keys_in_conflict > Some(0));
        }
    }

    /// Runs the experiment whose load, keyspace and faults are defined in `definition`. Returns the
    /// verdicts by guarantee name, and the overall verdict.
    fn verdicts_of(rest: &str) -> (BTreeMap<String, Held>, Held) {
        let run = run(&format!("about = \"x\"\n{rest}"), 1);
        let verdicts = run.verdicts.iter();
        let by_name = verdicts.map(|one| (one.promise.clone(), one.verdict));
        (by_name.collect(), run.verdict())
    }

    #[test]
    fn where_nothing_succeeds_nothing_is_said_to_hold() {
        for mode in ["async", "sync", "snapshot"] {
            let dark = "[[fault]]\nat = \"0s\"\nkill = \"all\"\nfor = \"20s\"";
            let (verdicts, whole) = verdicts_of(&format!(
                "length = \"20s\"\n[[keyspace]]\nmode = \"{mode}\"\n{dark}"
            ));
            assert!(
                verdicts.values().all(|one| *one == Held::NotTried),
                "{verdicts:?}"
            );
            assert_eq!(whole, Held::NotTried);
        }
    }

    #[test]
    fn a_bank_tries_transactions_and_nothing_of_single_keys() {
        let (verdicts, whole) = verdicts_of(&format!("[load]\nof = \"bank\"\n{CUT}"));
        assert_eq!(verdicts["serializable"], Held::Held);
        assert_eq!(
            (verdicts["sessions"], verdicts["durable"]),
            (Held::NotTried, Held::NotTried)
        );
        assert_eq!(whole, Held::Held, "the file asks for nothing else");
        let named =
            "[[keyspace]]\nmode = \"async\"\nhold = [\"serializable\", \"durable\", \"moves\"]";
        let (verdicts, whole) = verdicts_of(&format!("[load]\nof = \"bank\"\n{named}\n{CUT}"));
        assert_eq!((verdicts["moves"], whole), (Held::NotTried, Held::NotTried));
    }

    #[test]
    fn clients_that_only_write_do_not_show_what_is_read() {
        let (verdicts, whole) = verdicts_of(&format!("[load]\nwrites = 100\n{CUT}"));
        assert_eq!(
            (verdicts["durable"], verdicts["linearizable"]),
            (Held::Held, Held::NotTried)
        );
        assert_eq!(whole, Held::NotTried);
    }

    #[test]
    fn without_any_fault_all_of_the_load_counts() {
        let (verdicts, whole) = verdicts_of("length = \"10s\"");
        assert_eq!((verdicts["linearizable"], whole), (Held::Held, Held::Held));
    }

    #[test]
    fn eventual_reads_do_not_show_that_reads_are_linearizable() {
        // With a single node, even eventual reads return the latest value.
        let one = "zones = [\"a\"]\nlength = \"10s\"\n[load]\nreads = \"eventual\"";
        let hold = "[[keyspace]]\nmode = \"async\"\nhold = [\"linearizable\"]";
        let (verdicts, whole) = verdicts_of(&format!("{one}\n{hold}"));
        assert_eq!(
            (verdicts["linearizable"], whole),
            (Held::NotTried, Held::NotTried)
        );
    }

    #[test]
    fn who_asks_too_much_is_shown_the_operations_that_prove_it() {
        let text = format!(
            "about = \"x\"\n[load]\nreads = \"eventual\"\n[[keyspace]]\nmode = \"sync\"\nhold = [\"linearizable\"]\n{CUT}"
        );
        let run = run(&text, 1);
        let [verdict] = run.verdicts.as_slice() else {
            panic!("one promise is asked for");
        };
        assert_eq!(verdict.verdict, Held::Broken, "{verdict:?}");
        assert!(verdict.proof[0].contains("get of"), "{:?}", verdict.proof);
    }
}
