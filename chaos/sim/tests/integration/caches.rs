//! Simulator tests for client caches and watches under faults.
//!
//! They check that caches receive an invalidation for every change, and that the checkers detect a
//! zone that changes keys without sending invalidations.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --caches always` runs hundreds.

use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

/// The seeds to try until the injected bug is detected. One seed in 10 to 20 detects it.
const SEEDS: std::ops::Range<u64> = 19..80;

fn run_seed(seed: u64, mode: Mode, injected_bugs: InjectedBugs) -> RunReport {
    run_seed_on(seed, mode, None, injected_bugs)
}

fn run_seed_on(
    seed: u64,
    mode: Mode,
    topology: Option<Topology>,
    injected_bugs: InjectedBugs,
) -> RunReport {
    let options = RunOptions {
        topology,
        caches: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 20, mode)
    };
    run(options, TraceWriter::default())
}

#[test]
fn caches_are_invalidated_for_every_change_in_each_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut invalidated = 0;
        for seed in 1..=3 {
            let report = run_seed(seed, mode, InjectedBugs::default());
            assert!(report.violation.is_none(), "{:?}", report.failure_line());
            invalidated += report.stats.keys_invalidated;
        }
        assert!(
            invalidated > 20,
            "{mode:?}: {invalidated} keys have changed"
        );
    }
}

#[test]
fn change_without_an_invalidation_is_detected() {
    // The bug also leaves a gap in the changes, which a watcher may find first.
    let is_detected = |seed: &u64| {
        let report = run_seed(*seed, Mode::Async, InjectedBug::CompareInSilence.switches());
        report
            .violation
            .is_some_and(|violation| violation.check == "caches")
    };
    let seed = SEEDS.into_iter().find(is_detected).unwrap();
    assert_eq!(
        run_seed(seed, Mode::Async, InjectedBugs::default()).failure_line(),
        None
    );
}

#[test]
fn watchers_and_mirrors_work_in_zones_of_five_nodes() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        // Seed 1 mixes releases, so the feature level rejects its watchers' requests.
        let reports = [1, 2].map(|seed| {
            run_seed_on(
                seed,
                mode,
                Some(Topology::THREE_BY_FIVE),
                InjectedBugs::default(),
            )
        });
        let mut events = 0;
        for report in reports {
            assert!(report.violation.is_none(), "{:?}", report.failure_line());
            assert_eq!(report.stats.mirror_reads > 0, mode == Mode::Snapshot);
            events += report.stats.watch_events;
        }
        assert!(events > 20, "{mode:?}: {events} events");
    }
}
