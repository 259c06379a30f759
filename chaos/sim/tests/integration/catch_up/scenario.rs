//! Tests that the `catch-up` scenario passes, and that its checks can fail.

use meridian_sim::catch_up::{CatchUpPlan, Outage, draw_plan, run};
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::scenario::{RunOptions, Scenario, ScenarioKind};
use meridian_sim::trace::TraceWriter;

use super::*;

/// Returns the check that `plan` fails, if any.
fn failed_check(mode: Mode, plan: CatchUpPlan, bug: Option<InjectedBug>) -> Option<&'static str> {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        kind: ScenarioKind::CatchUp,
        injected_bugs: bug.map(InjectedBug::switches).unwrap_or_default(),
        ..RunOptions::plain(1, 30, mode)
    };
    let result = run(&Scenario::draw(&options), plan, TraceWriter::default());
    result.violation.map(|violation| violation.check)
}

/// Asserts that an early plan with `outage` passes, and fails `check` with `bug` or after `break_plan`.
fn assert_detected(
    mode: Mode,
    outage: Outage,
    check: &str,
    bug: Option<InjectedBug>,
    break_plan: fn(&mut CatchUpPlan),
) {
    let mut plans = (1..=60).map(draw_plan).filter(|plan| plan.outage == outage);
    let detected = plans.find(|plan| {
        let mut broken = *plan;
        break_plan(&mut broken);
        failed_check(mode, broken, bug) == Some(check)
    });
    assert_eq!(failed_check(mode, detected.unwrap(), None), None);
}

#[test]
fn log_that_is_cut_during_a_snapshot_is_detected() {
    assert_detected(Mode::Sync, Outage::Wipe, "catch-up", None, |plan| {
        plan.bounds.catch_up_bytes = 0;
    });
}

#[test]
fn replica_that_erases_its_copy_before_a_snapshot_is_detected() {
    assert_detected(
        Mode::Sync,
        Outage::Stop,
        "copies",
        Some(InjectedBug::EraseBeforeSnapshot),
        |_| {},
    );
}

#[test]
fn op_ids_that_are_never_evicted_are_detected() {
    assert_detected(Mode::Snapshot, Outage::Partition, "cleanup", None, |plan| {
        plan.bounds.op_ids_max = u64::MAX;
    });
}
