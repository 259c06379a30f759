//! Caches amid faults: in a few seeds they are told of every change, and a zone that changes keys in silence is found.
//!
//! Few, because this runs in a build that is hardly optimised; `kv-chaos swarm --caches always` runs them by the hundred.

use meridian_chaos::sim::plant::Plant;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::PlantedBugs;

/// Seeds tried for a planted bug: one in ten or twenty finds it, the first of these among them.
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
