//! Simulator tests for corrupted value files in combination with other faults.
//!
//! They check that all guarantees hold, and that the checkers detect a replica that stores the
//! stand-in (the placeholder for a damaged value) as if it were the value.

use meridian_chaos::sim::plant::Plant;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::PlantedBugs;

fn report(seed: u64, mode: Mode, corruption: Alters, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 15,
        topology: Some(Topology::THREE_BY_THREE),
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption,
        planted,
    };
    run(options, Trace::default())
}

#[test]
fn guarantees_hold_with_damaged_values_in_each_mode() {
    let mut found = 0;
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut damaged = 0;
        for seed in 1..=2 {
            let report = report(seed, mode, Alters::Always, PlantedBugs::default());
            assert!(report.violation.is_none(), "{:?}", report.line());
            damaged += report.stats.values_damaged;
            found += report.stats.damage_found;
        }
        assert!(damaged > 0, "{mode:?}: no value was damaged");
    }
    assert!(found > 0, "no node read a damaged value");
}

#[test]
fn a_stand_in_that_is_stored_as_a_value_is_found() {
    let planted = Plant::StoreStandIns.bugs();
    let mut reports = (1..40).map(|seed| report(seed, Mode::Async, Alters::Always, planted));
    let found = reports.find_map(|report| report.violation).unwrap();
    assert_eq!(found.check, "apply", "{}", found.message);
}

#[test]
fn nothing_is_damaged_when_corruption_is_off() {
    let report = report(1, Mode::Async, Alters::Never, Plant::StoreStandIns.bugs());
    assert!(report.violation.is_none(), "{:?}", report.line());
    assert_eq!(report.stats.values_damaged, 0);
}
