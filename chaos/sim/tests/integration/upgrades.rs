//! Simulator tests for rolling upgrades from each released feature level.

use std::collections::BTreeSet;

use meridian_core::catalog::Mode;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::format_samples::RELEASED_LEVELS;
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

fn upgrade_from(previous_level: FeatureLevel, options: RunOptions) -> RunReport {
    let scenario = Scenario {
        mixed_versions: true,
        previous_level,
        ..Scenario::draw(&options)
    };
    run_scenario(options, scenario, TraceWriter::default())
}

fn previous_levels() -> BTreeSet<FeatureLevel> {
    let levels = RELEASED_LEVELS.into_iter();
    levels
        .filter(|level| *level < FeatureLevel::NEWEST)
        .collect()
}

#[test]
fn seeds_draw_every_released_level_and_no_other() {
    let drawn =
        (0..100).map(|seed| Scenario::draw(&options(seed, InjectedBugs::default())).previous_level);

    assert_eq!(drawn.collect::<BTreeSet<_>>(), previous_levels());
}

#[test]
fn guarantees_hold_in_an_upgrade_from_each_released_level() {
    for level in previous_levels() {
        // Faults can keep a cluster from reaching the level before its nodes are upgraded.
        let has_upgraded_from_level = |seed| {
            let report = upgrade_from(level, options(seed, InjectedBugs::default()));
            assert_eq!(report.violation, None, "seed {seed} from level {level}");
            report.stats.upgraded_from == Some(level)
        };

        assert!(
            (1..=SEEDS_MAX).any(has_upgraded_from_level),
            "no cluster ran at level {level}"
        );
    }
}

#[test]
fn log_entry_above_the_level_of_its_receiver_is_detected() {
    let bugs = InjectedBugs {
        raise_level_early: BugSwitch::ON,
        ..InjectedBugs::default()
    };

    let mut violations = (1..=SEEDS_MAX)
        .filter_map(|seed| upgrade_from(FeatureLevel::FIRST, options(seed, bugs)).violation);

    assert!(
        violations.any(|found| found.check == "format"
            && found.message.contains("ControlOp::RaiseFeatureLevel"))
    );
}
