//! Simulator tests for rolling upgrades from the previous release.

use meridian_core::catalog::Mode;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::run::{RunReport, run_scenario};
use meridian_sim::scenario::{RunOptions, Scenario, Topology};
use meridian_sim::trace::TraceWriter;

/// Maximum number of seeds to try until a run reaches the situation that a test needs.
const SEEDS_MAX: u64 = 20;

fn options(seed: u64, injected_bugs: InjectedBugs) -> RunOptions {
    RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        injected_bugs,
        ..RunOptions::plain(seed, 12, Mode::Async)
    }
}

fn upgrade(options: RunOptions) -> RunReport {
    let scenario = Scenario {
        mixed_versions: true,
        ..Scenario::draw(&options)
    };
    run_scenario(options, scenario, TraceWriter::default())
}

#[test]
fn guarantees_hold_in_an_upgrade_from_the_previous_release() {
    for seed in 1..=3 {
        let report = upgrade(options(seed, InjectedBugs::default()));
        assert_eq!(report.violation, None, "seed {seed}");
        assert_eq!(
            report.stats.upgraded_from,
            Some(FeatureLevel::FLOOR),
            "seed {seed}"
        );
    }
}

#[test]
fn level_above_that_of_a_running_node_is_detected() {
    let bugs = InjectedBugs {
        raise_level_early: BugSwitch::ON,
        ..InjectedBugs::default()
    };

    // An upgraded node must win an election while another is still old, which takes longer than the shortest runs.
    let long = |seed| RunOptions {
        seconds: 40,
        ..options(seed, bugs)
    };

    let mut violations = (1..=SEEDS_MAX).filter_map(|seed| upgrade(long(seed)).violation);

    assert!(
        violations
            .any(|found| found.check == "format" || found.message.contains("feature level 14"))
    );
}
