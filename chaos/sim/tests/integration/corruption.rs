//! Simulator tests for corrupted value files in combination with other faults.
//!
//! They check that all guarantees hold, and that the checkers detect a replica that stores the
//! stand-in (the placeholder for a damaged value) as if it were the value.

use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

fn run_seed(
    seed: u64,
    mode: Mode,
    corruption: ScenarioToggle,
    injected_bugs: InjectedBugs,
) -> RunReport {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_THREE),
        corruption,
        injected_bugs,
        ..RunOptions::plain(seed, 15, mode)
    };
    run(options, TraceWriter::default())
}

#[test]
fn guarantees_hold_with_damaged_values_in_each_mode() {
    let mut detected = 0;
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut damaged = 0;
        // Few runs read the value that they damage, so more follow until one has.
        for seed in 1..=8 {
            if seed > 2 && detected > 0 {
                break;
            }
            let report = run_seed(seed, mode, ScenarioToggle::Always, InjectedBugs::default());
            assert!(report.violation.is_none(), "{:?}", report.failure_line());
            damaged += report.stats.values_damaged;
            detected += report.stats.damage_found;
        }
        assert!(damaged > 0, "{mode:?}: no value was damaged");
    }
    assert!(detected > 0, "no node read a damaged value");
}

#[test]
fn stand_in_stored_as_a_value_is_detected() {
    let injected_bugs = InjectedBug::StoreStandIns.switches();
    let mut reports =
        (1..40).map(|seed| run_seed(seed, Mode::Async, ScenarioToggle::Always, injected_bugs));
    let violation = reports.find_map(|report| report.violation).unwrap();
    assert_eq!(violation.check, "apply", "{}", violation.message);
}

#[test]
fn nothing_is_damaged_when_corruption_is_off() {
    let report = run_seed(
        1,
        Mode::Async,
        ScenarioToggle::Never,
        InjectedBug::StoreStandIns.switches(),
    );
    assert!(report.violation.is_none(), "{:?}", report.failure_line());
    assert_eq!(report.stats.values_damaged, 0);
}
