//! Tests of gets that are served by the round.

use meridian_core::catalog::Mode;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

fn failed_check(seed: u64, bug: Option<InjectedBug>) -> Option<&'static str> {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_THREE),
        get_rounds: ScenarioToggle::Always,
        splits: ScenarioToggle::BySeed,
        injected_bugs: bug.map(InjectedBug::switches).unwrap_or_default(),
        ..RunOptions::plain(seed, 20, Mode::Async)
    };
    let violation = run(options, TraceWriter::default()).violation;
    violation.map(|violation| violation.check)
}

#[test]
fn carrier_that_precedes_its_gets_is_detected() {
    let is_detected = |seed: &u64| failed_check(*seed, Some(InjectedBug::EarlyCarrier)).is_some();
    let seed = (1..=10).find(is_detected).unwrap();
    assert_eq!(failed_check(seed, None), None);
}
