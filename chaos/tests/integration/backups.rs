//! Simulator tests for backups that are taken during faults and restored at the end of the run.
//!
//! They check that all guarantees hold, and that the checkers detect an incremental backup that
//! omits deletions.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --backups always` runs hundreds.

use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: u64 = 40;

fn report(seed: u64, mode: Mode, topology: Topology, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 30,
        topology: Some(topology),
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Always,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

/// Runs `seeds` and asserts that none violates a guarantee. Also asserts that the runs took
/// incremental backups and restored them, so that the checks were not vacuous.
fn expect_kept(seeds: std::ops::Range<u64>, mode: Mode, topology: Topology) {
    let (mut increments, mut restored) = (0, 0);
    let count = seeds.end - seeds.start;
    for seed in seeds {
        let report = report(seed, mode, topology, PlantedBugs::default());
        let details = report.violation.as_ref();
        let details = details.map(|found| found.details.join("\n"));
        let details = details.unwrap_or_default();
        assert!(report.violation.is_none(), "{:?}\n{details}", report.line());
        increments += report.stats.backups.increments;
        restored += report.stats.backups.restored;
    }
    assert_eq!(restored, count);
    assert!(increments > count, "only {increments} increments");
}

#[test]
fn backups_of_an_async_keyspace_are_one_cut_and_restored_in_every_zone() {
    expect_kept(4..7, Mode::Async, Topology::THREE_BY_ONE);
    expect_kept(4..6, Mode::Async, Topology::THREE_BY_THREE);
}

#[test]
fn backups_of_a_sync_keyspace_are_one_cut_and_restored_in_every_zone() {
    expect_kept(11..14, Mode::Sync, Topology::THREE_BY_ONE);
}

#[test]
fn backups_of_a_snapshot_keyspace_are_one_cut_and_restored_in_every_zone() {
    expect_kept(21..24, Mode::Snapshot, Topology::THREE_BY_ONE);
}

/// Returns the report of the first seed in which `injected_bugs` causes a violation.
fn first_found(planted: PlantedBugs) -> Option<Report> {
    (1..=SEEDS_MAX)
        .map(|seed| report(seed, Mode::Async, Topology::THREE_BY_ONE, planted))
        .find(|report| report.violation.is_some())
}

#[test]
fn an_increment_that_forgets_deletions_is_found() {
    let found = first_found(PlantedBugs {
        forget_gone_keys: BugSwitch::ON,
        ..PlantedBugs::default()
    });
    let line = found.as_ref().and_then(Report::line).unwrap_or_default();
    assert!(line.contains("check=backups"), "not found: {line:?}");
}

#[test]
fn a_node_that_forgets_whose_rights_were_taken_away_is_found() {
    let found = first_found(PlantedBugs {
        forget_users: BugSwitch::ON,
        ..PlantedBugs::default()
    });
    let message = found
        .and_then(|found| found.violation)
        .map(|found| found.message);
    let message = message.unwrap_or_default();
    let says_so = message.contains("of the user list") || message.contains("change to user user-");
    assert!(says_so, "{message:?}");
}
