//! Simulator tests for `snapshot` keyspaces.
//!
//! They check that all guarantees hold, and that the checkers detect a mirror that switches to a
//! new generation too early.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode snapshot` runs hundreds.

use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

fn report(seed: u64, topology: Topology, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 20,
        topology: Some(topology),
        mode: Mode::Snapshot,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

fn expect_kept(seed: u64, topology: Topology) {
    let report = report(seed, topology, PlantedBugs::default());
    let details = report
        .violation
        .as_ref()
        .map(|found| found.details.join("\n"));
    let details = details.unwrap_or_default();
    assert!(report.violation.is_none(), "{:?}\n{details}", report.line());
    let (answers, generations) = (report.stats.mirrored, report.stats.generations);
    assert!(
        answers > 30 && generations > 2,
        "only {answers} answers of {generations} generations were judged"
    );
}

#[test]
fn mirrors_of_zones_of_one_node_show_whole_cuts_through_faults() {
    for seed in [1, 2, 4] {
        expect_kept(seed, Topology::THREE_BY_ONE);
    }
}

#[test]
fn mirrors_of_zones_of_three_nodes_show_whole_cuts_through_faults() {
    (5..7).for_each(|seed| expect_kept(seed, Topology::THREE_BY_THREE));
}

/// Regression test: a mirror shard had received a generation without the zone's mirror coordinator
/// learning of it. The coordinator then assigned the same generation number to a different cut.
#[test]
fn a_number_that_a_part_has_used_for_another_cut_holds_no_mirror_up() {
    let options = Options {
        seed: 874,
        seconds: 60,
        topology: Some(Topology::THREE_BY_THREE),
        mode: Mode::Snapshot,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: PlantedBugs::default(),
    };
    assert_eq!(run(options, Trace::default()).line(), None);
}

#[test]
fn a_pointer_that_flips_before_the_last_shard_is_found() {
    let planted = PlantedBugs {
        mirror_swap_early: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let found = (1..=40)
        .map(|seed| report(seed, Topology::THREE_BY_THREE, planted))
        .find(|report| report.violation.is_some());
    let line = found.as_ref().and_then(Report::line).unwrap_or_default();
    assert!(line.contains("check=mirrors"), "not found: {line:?}");
}
