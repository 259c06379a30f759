//! Simulator tests for retiring a zone that is permanently lost.
//!
//! They check that all guarantees hold, and that the checkers detect injected bugs in zone
//! retirement.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --retires always` runs hundreds.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: usize = 60;

fn run_seed(seed: u64, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        retires: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 20, Mode::Async)
    };
    run(options, TraceWriter::default())
}

/// Asserts that one of the `SEEDS_MAX` seeds starting at `first_seed` detects `injected_bugs`.
fn assert_bug_detected(injected_bugs: InjectedBugs, first_seed: u64) {
    let mut seeds = (first_seed..).take(SEEDS_MAX);
    let detects_bug = |seed| {
        let report = run_seed(seed, Topology::THREE_BY_ONE, injected_bugs);
        report.violation.is_some()
    };
    assert!(seeds.any(detects_bug), "{SEEDS_MAX} seeds did not find it");
}

#[test]
fn remaining_zones_keep_serving_and_converge() {
    for (seed, topology) in [
        (1, Topology::THREE_BY_ONE),
        (2, Topology::THREE_BY_ONE),
        (3, Topology::THREE_BY_THREE),
    ] {
        assert_eq!(
            run_seed(seed, topology, InjectedBugs::default()).failure_line(),
            None
        );
    }
}

#[test]
fn accepting_late_writes_from_a_retired_zone_is_detected() {
    let injected_bugs = InjectedBugs {
        accept_retired_zone: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_bug_detected(injected_bugs, 4);
}

#[test]
fn retirement_without_anti_entropy_is_detected() {
    let injected_bugs = InjectedBugs {
        retire_skips_anti_entropy: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_bug_detected(injected_bugs, 4);
}
