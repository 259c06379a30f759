//! Runs the seeds of regression tests in the scenario in which they found their bugs.

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_sim::run::{RunReport, run_scenario};
use meridian_sim::scenario::{RunOptions, Scenario};
use meridian_sim::trace::TraceWriter;

/// Runs a seed whose upgrade, if it has one, starts at level 0. The level that a seed draws changes
/// with every release, and would change the rest of its schedule.
pub(crate) fn run(options: RunOptions, trace: TraceWriter) -> RunReport {
    let scenario = Scenario {
        previous_level: FeatureLevel::FIRST,
        ..Scenario::draw(&options)
    };
    run_scenario(options, scenario, trace)
}
