//! Simulator tests for `sync` keyspaces.
//!
//! They check that all zones together provide the guarantees of a single store, even if one zone
//! loses its disks. They also check that the checkers detect a write that is committed while it is
//! durable in only one zone.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode sync` runs thousands.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::marks::Mark;
use meridian_sim::nemesis::FaultKind;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, Topology};
use meridian_sim::trace::TraceWriter;

use crate::situations::{expect_mark_survived, expect_survived, expect_survived_among};

/// The default duration of the load, in simulated seconds.
const SECONDS: u64 = 20;

fn run_seed(seed: u64, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    run(
        RunOptions {
            topology: Some(topology),
            injected_bugs,
            ..RunOptions::plain(seed, SECONDS, Mode::Sync)
        },
        TraceWriter::default(),
    )
}

/// Runs a seed, asserts that it violates no guarantee and completes enough operations, and returns
/// its report.
fn run_and_check(seed: u64, topology: Topology) -> RunReport {
    let report = run_seed(seed, topology, InjectedBugs::default());
    let details = report.violation.as_ref();
    let details = details.map(|violation| violation.details.join("\n"));
    assert!(
        report.violation.is_none(),
        "{:?}\n{}",
        report.failure_line(),
        details.unwrap_or_default()
    );
    assert!(
        report.stats.ok > 50,
        "{} operations answered",
        report.stats.ok
    );
    report
}

#[test]
fn guarantees_hold_across_zones_under_faults() {
    (401..403).for_each(|seed| drop(run_and_check(seed, Topology::THREE_BY_ONE)));
    drop(run_and_check(411, Topology::THREE_BY_THREE));
}

#[test]
fn loss_of_all_disks_in_one_zone_loses_no_acknowledged_write() {
    let mut wipes = 0;

    expect_survived_among(
        options(Topology::THREE_BY_ONE),
        |scenario| scenario.faults.is_enabled(FaultKind::WipeZone),
        |stats| {
            wipes += u64::from(stats.faults.contains_key(&FaultKind::WipeZone));
            wipes == 2
        },
    );
}

fn options(topology: Topology) -> RunOptions {
    RunOptions {
        topology: Some(topology),
        ..RunOptions::plain(1, 60, Mode::Sync)
    }
}

/// A leader that has missed the response to a Raft snapshot offers it again.
#[test]
fn repeated_raft_snapshot_offer_gets_a_response() {
    expect_mark_survived(options(Topology::THREE_BY_THREE), Mark::SnapshotObsolete);
}

/// The entries of a failed write may be in the log after the restart, and are then acknowledged.
#[test]
fn guarantees_hold_when_a_disk_write_fails_with_an_unknown_outcome() {
    expect_survived(options(Topology::THREE_BY_ONE), |stats| {
        stats.faults.get(&FaultKind::DiskError) > Some(&1)
    });
}

/// Until its first Raft snapshot, such a replica would report every key as absent.
#[test]
fn guarantees_hold_while_a_wiped_replica_awaits_its_raft_snapshot() {
    expect_survived(options(Topology::THREE_BY_THREE), |stats| {
        stats.marks.has_reached(Mark::WipeRecorded) && stats.snapshots > 0
    });
}

#[test]
fn commit_that_is_durable_in_only_one_zone_is_detected() {
    let injected_bugs = InjectedBugs {
        commit_in_one_zone: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let failure = run_seed(1, Topology::THREE_BY_ONE, injected_bugs);
    let violation = failure.violation.as_ref().map(|violation| violation.check);
    assert_eq!(violation, Some("zones"), "{:?}", failure.failure_line());
    let line = failure.failure_line().unwrap_or_default();
    assert!(
        line.contains(
            "--mode sync --alters never --members never --backups never --retires never --caches never --corruption never --plant commit-in-one-zone"
        ),
        "{line}"
    );
}
