//! Simulator tests for client caches under faults.
//!
//! They check that caches receive an invalidation for every change, and that the checkers detect a
//! zone that changes keys without sending invalidations.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --caches always` runs hundreds.

use meridian_chaos::sim::plant::Plant;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::PlantedBugs;

/// The seeds to try until the injected bug is detected. One seed in 10 to 20 detects it, including
/// the first seed of this range.
const SEEDS: std::ops::Range<u64> = 19..80;

fn report(seed: u64, mode: Mode, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 20,
        topology: None,
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Always,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

#[test]
fn caches_are_told_of_every_change_in_each_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut touched = 0;
        for seed in 1..=3 {
            let report = report(seed, mode, PlantedBugs::default());
            assert!(report.violation.is_none(), "{:?}", report.line());
            touched += report.stats.keys_touched;
        }
        assert!(touched > 20, "{mode:?}: {touched} keys have changed");
    }
}

#[test]
fn keys_that_change_in_silence_are_found() {
    let mut reports = SEEDS.map(|seed| report(seed, Mode::Async, Plant::CompareInSilence.bugs()));
    let found = reports.find_map(|report| report.violation).unwrap();
    assert_eq!(found.check, "caches", "{}", found.message);
}
