//! Simulator tests for the results that retried writes return.

use meridian_core::catalog::Mode;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioKind, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

use ScenarioToggle::{Always, Never};

/// Runs a `sync` keyspace whose clients write counters, maps and other collections.
fn run_seed(
    seed: u64,
    alters: ScenarioToggle,
    splits: ScenarioToggle,
    bug: Option<InjectedBug>,
) -> RunReport {
    let options = RunOptions {
        seed,
        seconds: 30,
        topology: Some(Topology::THREE_BY_ONE),
        mode: Mode::Sync,
        alters,
        members: Never,
        backups: Never,
        retires: Never,
        caches: Never,
        corruption: Never,
        deaths: Never,
        splits,
        wan: Never,
        steady: ScenarioToggle::Never,
        early_end: ScenarioToggle::Never,
        get_rounds: ScenarioToggle::Never,
        features: ScenarioToggle::Never,
        kind: ScenarioKind::Collections,
        injected_bugs: bug.map(InjectedBug::switches).unwrap_or_default(),
    };
    run(options, TraceWriter::default())
}

/// Asserts that the checker of results detects `bug` in an early seed, which passes without the bug.
fn expect_detected(bug: InjectedBug, alters: ScenarioToggle, splits: ScenarioToggle) {
    let is_detected = |seed: &u64| {
        let violation = run_seed(*seed, alters, splits, Some(bug)).violation;
        violation.is_some_and(|violation| violation.check == "results")
    };
    let seed = (1..=60).find(is_detected).unwrap();
    assert_eq!(run_seed(seed, alters, splits, None).failure_line(), None);
}

#[test]
fn retried_increment_that_returns_the_current_value_is_detected() {
    expect_detected(InjectedBug::RetryReadsCounter, Never, Never);
}

#[test]
fn result_that_an_alter_loses_is_detected() {
    expect_detected(InjectedBug::HandoverDropsResults, Always, Never);
}

#[test]
fn result_that_a_split_loses_is_detected() {
    expect_detected(InjectedBug::HandoverDropsResults, Never, Always);
}
