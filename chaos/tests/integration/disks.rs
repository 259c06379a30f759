//! Simulator tests for rolling disk replacement.
//!
//! All disks are replaced one after another, each as soon as the cluster reports that every replica
//! is complete. No data may be lost.

use meridian_chaos::sim::nemesis::FaultKind;
use meridian_chaos::sim::rng::MS;
use meridian_chaos::sim::run::play;
use meridian_chaos::sim::scenario::{Alters, Options, Scenario, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

fn options(seed: u64, mode: Mode, planted: PlantedBugs) -> Options {
    Options {
        seed,
        seconds: 30,
        topology: Some(Topology::THREE_BY_THREE),
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    }
}

/// Returns the first `count` scenarios that include rolling disk replacement.
fn scenarios(
    count: usize,
    mode: Mode,
    planted: PlantedBugs,
) -> impl Iterator<Item = (Options, Scenario)> {
    let all = (1..).map(move |seed| options(seed, mode, planted));
    let drawn = all.map(|options| (options, Scenario::draw(&options)));
    drawn
        .filter(|(_, scenario)| scenario.disk_looks_ns.is_some())
        .take(count)
}

#[test]
fn disks_that_are_replaced_one_after_the_other_take_nothing_with_them() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut replaced = 0;
        for (options, scenario) in scenarios(3, mode, PlantedBugs::default()) {
            let report = play(options, scenario, Trace::default());
            assert_eq!(report.line(), None);
            replaced += report.stats.faults.get(&FaultKind::Wipe).unwrap_or(&0);
        }
        assert!(replaced >= 3, "{mode:?}: {replaced} disks");
    }
}

#[test]
fn copies_that_are_only_planned_and_said_to_be_there_are_found() {
    let planted = PlantedBugs {
        copies_by_plan: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let mut found = scenarios(10, Mode::Async, planted).map(|(options, mut scenario)| {
        // The simulated operator checks almost immediately, before the lost replicas have been
        // rebuilt.
        scenario.disk_looks_ns = Some(5 * MS);
        play(options, scenario, Trace::default())
    });
    assert!(found.any(|report| report.violation.is_some()));
}
