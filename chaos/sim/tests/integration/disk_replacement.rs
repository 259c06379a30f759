//! Simulator tests for rolling disk replacement.
//!
//! All disks are replaced one after another, each as soon as the cluster reports that every replica
//! is complete. No data may be lost.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::nemesis::FaultKind;
use meridian_sim::rng::MS;
use meridian_sim::run::run_scenario;
use meridian_sim::scenario::{RunOptions, Scenario, Topology};
use meridian_sim::trace::TraceWriter;

fn options(seed: u64, mode: Mode, injected_bugs: InjectedBugs) -> RunOptions {
    RunOptions {
        topology: Some(Topology::THREE_BY_THREE),
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    }
}

/// Returns the first `count` scenarios that include rolling disk replacement.
fn scenarios(
    count: usize,
    mode: Mode,
    injected_bugs: InjectedBugs,
) -> impl Iterator<Item = (RunOptions, Scenario)> {
    let all = (1..).map(move |seed| options(seed, mode, injected_bugs));
    let generated = all.map(|options| (options, Scenario::draw(&options)));
    generated
        .filter(|(_, scenario)| scenario.disk_poll_ns.is_some())
        .take(count)
}

#[test]
fn rolling_disk_replacement_loses_no_data() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut replaced = 0;
        for (options, scenario) in scenarios(3, mode, InjectedBugs::default()) {
            let report = run_scenario(options, scenario, TraceWriter::default());
            assert_eq!(report.failure_line(), None);
            replaced += report.stats.faults.get(&FaultKind::Wipe).unwrap_or(&0);
        }
        assert!(replaced >= 3, "{mode:?}: {replaced} disks");
    }
}

#[test]
fn planned_replicas_reported_as_complete_are_detected() {
    let injected_bugs = InjectedBugs {
        report_planned_replicas: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut reports = scenarios(10, Mode::Async, injected_bugs).map(|(options, mut scenario)| {
        // The simulated operator checks almost immediately, before the lost replicas have been
        // rebuilt.
        scenario.disk_poll_ns = Some(5 * MS);
        run_scenario(options, scenario, TraceWriter::default())
    });
    assert!(reports.any(|report| report.violation.is_some()));
}
