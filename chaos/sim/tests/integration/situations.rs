//! Searches for a seed in which a given situation occurs.
//!
//! Any change to the core changes the course of every seed, so a fixed seed soon misses the situation that it was
//! chosen for, and then passes without testing anything.

use meridian_core::marks::Mark;
use meridian_sim::run::run;
use meridian_sim::scenario::RunOptions;
use meridian_sim::trace::TraceWriter;
use meridian_sim::world::RunStats;

/// The number of seeds after which a search fails. It stops at the first match, so few of them run.
const SEEDS_MAX: u64 = 80;

/// Runs seeds, starting with that of `options`, until one has the situation. All of them must pass.
#[track_caller]
pub(crate) fn expect_survived(options: RunOptions, has_occurred: impl Fn(&RunStats) -> bool) {
    let has_situation = |seed| {
        let report = run(RunOptions { seed, ..options }, TraceWriter::default());
        assert_eq!(report.failure_line(), None);
        has_occurred(&report.stats)
    };
    let is_found = (options.seed..options.seed + SEEDS_MAX).any(has_situation);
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
