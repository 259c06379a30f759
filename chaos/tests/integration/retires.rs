//! Simulator tests for retiring a zone that is permanently lost.
//!
//! They check that all guarantees hold, and that the checkers detect injected bugs in zone
//! retirement.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --retires always` runs hundreds.

use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: usize = 60;

fn report(seed: u64, topology: Topology, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 20,
        topology: Some(topology),
        mode: Mode::Async,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Always,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

/// Asserts that one of the `SEEDS_MAX` seeds starting at `first_seed` detects `injected_bugs`.
fn expect_found(planted: PlantedBugs, from: u64) {
    let mut seeds = (from..).take(SEEDS_MAX);
    let is_found = |seed| {
        let report = report(seed, Topology::THREE_BY_ONE, planted);
        report.violation.is_some()
    };
    assert!(seeds.any(is_found), "{SEEDS_MAX} seeds did not find it");
}

#[test]
fn the_others_go_on_and_end_up_with_the_same() {
    for (seed, topology) in [
        (1, Topology::THREE_BY_ONE),
        (2, Topology::THREE_BY_ONE),
        (3, Topology::THREE_BY_THREE),
    ] {
        assert_eq!(report(seed, topology, PlantedBugs::default()).line(), None);
    }
}

#[test]
fn late_writes_that_are_taken_are_found() {
    let planted = PlantedBugs {
        heed_retired: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    expect_found(planted, 4);
}

#[test]
fn zones_that_do_not_compare_are_found() {
    let planted = PlantedBugs {
        retire_without_comparing: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    expect_found(planted, 4);
}
