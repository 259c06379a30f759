//! Simulator tests for `sync` keyspaces.
//!
//! They check that all zones together provide the guarantees of a single store, even if one zone
//! loses its disks. They also check that the checkers detect a write that is committed while it is
//! durable in only one zone.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode sync` runs thousands.

use meridian_chaos::sim::nemesis::FaultKind;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// The default duration of the load, in simulated seconds.
const SECONDS: u64 = 20;

fn report(seed: u64, topology: Topology, planted: PlantedBugs) -> Report {
    report_of(seed, SECONDS, topology, planted)
}

fn report_of(seed: u64, seconds: u64, topology: Topology, planted: PlantedBugs) -> Report {
    run(
        Options {
            seed,
            seconds,
            topology: Some(topology),
            mode: Mode::Sync,
            alters: Alters::Never,
            members: Alters::Never,
            backups: Alters::Never,
            retires: Alters::Never,
            caches: Alters::Never,
            corruption: Alters::Never,
            planted,
        },
        Trace::default(),
    )
}

/// Runs a seed, asserts that it violates no guarantee and completes enough operations, and returns
/// its report.
fn kept(seed: u64, topology: Topology) -> Report {
    let report = report(seed, topology, PlantedBugs::default());
    let details = report.violation.as_ref();
    let details = details.map(|violation| violation.details.join("\n"));
    assert!(
        report.violation.is_none(),
        "{:?}\n{}",
        report.line(),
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
fn zones_that_are_one_store_keep_every_promise_through_faults() {
    (401..403).for_each(|seed| drop(kept(seed, Topology::THREE_BY_ONE)));
    drop(kept(411, Topology::THREE_BY_THREE));
}

#[test]
fn a_zone_whose_disks_are_lost_takes_nothing_acknowledged_with_it() {
    let wipes = |report: &Report| report.stats.faults.contains_key(&FaultKind::WipeZone);
    let reports: Vec<Report> = (421..433)
        .map(|seed| kept(seed, Topology::THREE_BY_ONE))
        .filter(wipes)
        .take(2)
        .collect();
    assert_eq!(reports.len(), 2, "a zone is wiped in two of the seeds");
}

/// Regression test: a replica installed a Raft snapshot, but its response was lost. The leader then
/// offered snapshots forever.
#[test]
fn a_raft_snapshot_that_is_offered_again_is_answered() {
    let report = report_of(1638, 60, Topology::THREE_BY_THREE, PlantedBugs::default());
    assert_eq!(report.line(), None);
}

/// Regression test: a disk write with an unknown outcome turned out to be in the log after the
/// restart, and was acknowledged.
#[test]
fn what_a_failed_write_left_in_the_log_counts_as_durable() {
    let report = report_of(26, 60, Topology::THREE_BY_ONE, PlantedBugs::default());
    assert_eq!(report.line(), None);
}

/// Regression test: a node that had lost its disk rejoined its group while no Raft snapshot could
/// reach it. It then reported that it had no version of a key.
#[test]
fn a_replica_without_its_first_raft_snapshot_is_not_asked_what_it_holds() {
    let report = report_of(40_668, 60, Topology::THREE_BY_THREE, PlantedBugs::default());
    assert_eq!(report.line(), None);
}

#[test]
fn a_commit_counted_in_one_zone_is_found() {
    let planted = PlantedBugs {
        commit_in_one_zone: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let found = report(1, Topology::THREE_BY_ONE, planted);
    let violation = found.violation.as_ref().map(|violation| violation.check);
    assert_eq!(violation, Some("zones"), "{:?}", found.line());
    let line = found.line().unwrap_or_default();
    assert!(
        line.contains(
            "--mode sync --alters never --members never --backups never --retires never --caches never --corruption never --plant commit-in-one-zone"
        ),
        "{line}"
    );
}
