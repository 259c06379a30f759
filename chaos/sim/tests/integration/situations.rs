//! Searches for a seed in which a given situation occurs.
//!
//! Any change to the core changes the course of every seed, so a fixed seed soon misses the situation that it was
//! chosen for, and then passes without testing anything.

use meridian_core::marks::Mark;
use meridian_sim::run::run;
use meridian_sim::run_result::RunStats;
use meridian_sim::scenario::{RunOptions, Scenario};
use meridian_sim::trace::TraceWriter;

/// The number of seeds after which a search fails. It stops at the first match, so few of them run.
const SEEDS_MAX: usize = 80;

/// The number of scenarios among which a search chooses its seeds. Drawing one takes no simulation.
const SCENARIOS_MAX: u64 = 10_000;

/// Runs seeds, starting with that of `options`, until one has the situation. All of them must pass.
#[track_caller]
pub(crate) fn expect_survived(options: RunOptions, has_occurred: impl FnMut(&RunStats) -> bool) {
    expect_survived_among(options, |_| true, has_occurred);
}

/// Like [`expect_survived`], but runs only the seeds whose scenario makes the situation likely.
#[track_caller]
pub(crate) fn expect_survived_among(
    options: RunOptions,
    is_likely: impl Fn(&Scenario) -> bool,
    mut has_occurred: impl FnMut(&RunStats) -> bool,
) {
    let has_situation = |options| {
        let report = run(options, TraceWriter::default());
        assert_eq!(report.failure_line(), None);
        has_occurred(&report.stats)
    };
    let seeds =
        (options.seed..options.seed + SCENARIOS_MAX).map(|seed| RunOptions { seed, ..options });
    let likely = seeds.filter(|options| is_likely(&Scenario::draw(options)));
    let is_found = likely.take(SEEDS_MAX).any(has_situation);
    assert!(is_found, "none of {SEEDS_MAX} seeds has the situation");
}

/// Like [`expect_survived`], for the situation that `mark` names.
#[track_caller]
pub(crate) fn expect_mark_survived(options: RunOptions, mark: Mark) {
    expect_survived(options, |stats| stats.marks.has_reached(mark));
}

#[test]
#[should_panic(expected = "has the situation")]
fn search_fails_if_the_situation_never_occurs() {
    let options = RunOptions {
        topology: Some(meridian_sim::scenario::Topology::ONE_BY_THREE),
        ..RunOptions::plain(1, 1, meridian_core::catalog::Mode::Async)
    };
    expect_mark_survived(options, Mark::RecoveryDecided);
}
