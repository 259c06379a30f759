//! Simulator tests for backups that are taken during faults and restored at the end of the run.
//!
//! They check that all guarantees hold, and that the checkers detect an incremental backup that
//! omits deletions.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --backups always` runs hundreds.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: u64 = 40;

fn run_seed(seed: u64, mode: Mode, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        backups: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

/// Runs `seeds` and asserts that none violates a guarantee. Also asserts that the runs took
/// incremental backups and restored them, so that the checks were not vacuous. The faults of
/// about every other seed leave no time for an increment, so later seeds follow until there are enough.
fn assert_guarantees_hold(seeds: std::ops::Range<u64>, mode: Mode, topology: Topology) {
    let (mut increments, count) = (0, seeds.end - seeds.start);
    for seed in seeds.start..seeds.start + SEEDS_MAX {
        if seed >= seeds.end && increments > count {
            break;
        }

        let report = run_seed(seed, mode, topology, InjectedBugs::default());
        let details = report.violation.as_ref();
        let details = details.map(|failure| failure.details.join("\n"));
        let details = details.unwrap_or_default();
        assert!(
            report.violation.is_none(),
            "{:?}\n{details}",
            report.failure_line()
        );
        increments += report.stats.backups.incremental_reads;
        assert_eq!(report.stats.backups.restored, 1, "seed {seed}");
    }
    assert!(increments > count, "only {increments} increments");
}

#[test]
fn async_keyspace_backups_are_consistent_and_restore_in_every_zone() {
    assert_guarantees_hold(4..7, Mode::Async, Topology::THREE_BY_ONE);
    assert_guarantees_hold(4..6, Mode::Async, Topology::THREE_BY_THREE);
}

#[test]
fn sync_keyspace_backups_are_consistent_and_restore_in_every_zone() {
    assert_guarantees_hold(11..14, Mode::Sync, Topology::THREE_BY_ONE);
}

#[test]
fn snapshot_keyspace_backups_are_consistent_and_restore_in_every_zone() {
    assert_guarantees_hold(21..24, Mode::Snapshot, Topology::THREE_BY_ONE);
}

/// Returns the report of the first seed in which `injected_bugs` causes a violation.
fn first_failure(injected_bugs: InjectedBugs) -> Option<RunReport> {
    (1..=SEEDS_MAX)
        .map(|seed| run_seed(seed, Mode::Async, Topology::THREE_BY_ONE, injected_bugs))
        .find(|report| report.violation.is_some())
}

#[test]
fn incremental_backup_that_omits_deletions_is_detected() {
    let failure = first_failure(InjectedBugs {
        skip_deletion_log: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    let line = failure
        .as_ref()
        .and_then(RunReport::failure_line)
        .unwrap_or_default();
    assert!(line.contains("check=backups"), "not found: {line:?}");
}

#[test]
fn node_that_forgets_revoked_permissions_is_detected() {
    let failure = first_failure(InjectedBugs {
        forget_users: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    let message = failure
        .and_then(|failure| failure.violation)
        .map(|failure| failure.message);
    let message = message.unwrap_or_default();
    let mentions_users =
        message.contains("of the user list") || message.contains("change to user user-");
    assert!(mentions_users, "{message:?}");
}
