//! Simulator tests for promoting a mirror while the old home zone is partitioned or still running.
//!
//! They check that all guarantees hold, and that the checkers detect a promotion that does not fence
//! the old (deposed) home zone.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode snapshot --alters always` runs thousands.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle};
use meridian_sim::trace::TraceWriter;

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: u64 = 40;

fn run_seed(seed: u64, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        alters: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 60, Mode::Snapshot)
    };
    run(options, TraceWriter::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of promoted
/// mirrors.
fn run_and_count_promotions(seeds: &[u64]) -> u64 {
    let reports = seeds
        .iter()
        .map(|seed| run_seed(*seed, InjectedBugs::default()));
    let counts = reports.map(|report| {
        let details = report.violation.as_ref();
        let details = details.map(|violation| violation.details.join("\n"));
        let details = details.unwrap_or_default();
        assert!(
            report.violation.is_none(),
            "{:?}\n{details}",
            report.failure_line()
        );
        report.stats.alters.promoted
    });
    counts.sum()
}

#[test]
fn guarantees_hold_when_mirrors_are_promoted() {
    assert!(run_and_count_promotions(&[2, 3, 4, 6]) > 1);
}

#[test]
fn deposed_home_that_keeps_serving_is_detected() {
    let injected_bugs = InjectedBugs {
        deposed_home_serves: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let failure = (1..=SEEDS_MAX)
        .map(|seed| run_seed(seed, injected_bugs))
        .find(|report| report.violation.is_some());
    let line = failure
        .as_ref()
        .and_then(RunReport::failure_line)
        .unwrap_or_default();
    assert!(line.contains("--plant deposed-home-serves"), "{line:?}");
}
