//! Simulator tests for altering a keyspace during a run.
//!
//! They check that all guarantees hold across mode changes, and that the checkers detect injected
//! bugs, such as switching the keyspace's name to its successor too early, or an old group that
//! keeps serving after it was sealed.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --alters always` runs hundreds.

use meridian_chaos::sim::plant::Plant;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

fn report(seed: u64, mode: Mode, topology: Topology, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 30,
        topology: Some(topology),
        mode,
        alters: Alters::Always,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of alters that
/// switched the name to a successor keyspace.
fn moved(seeds: std::ops::Range<u64>, mode: Mode, topology: Topology) -> u64 {
    let reports = seeds.map(|seed| report(seed, mode, topology, PlantedBugs::default()));
    let moved = reports.map(|report| {
        let details = report.violation.as_ref();
        let details = details.map(|found| found.details.join("\n"));
        let details = details.unwrap_or_default();
        assert!(report.violation.is_none(), "{:?}\n{details}", report.line());
        report.stats.alters.moved
    });
    moved.sum()
}

/// Regression test for seed 20118. A home zone ran anti-entropy with its predecessor keyspace,
/// which had already discarded the tombstone of a key. The home zone kept no tombstone either, so
/// its mirrors returned the key forever.
#[test]
fn what_a_home_learns_to_be_deleted_by_comparing_goes_from_its_mirrors() {
    let options = Options {
        seed: 20_118,
        seconds: 60,
        topology: Some(Topology::THREE_BY_THREE),
        mode: Mode::Sync,
        alters: Alters::Always,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: PlantedBugs::default(),
    };
    let report = run(options, Trace::default());
    assert!(report.violation.is_none(), "{:?}", report.line());
}

/// Regression test for seed 2668. A transaction read in one keyspace and was validated in the
/// successor, whose log had reached the same index. An index is meaningless without the identity of
/// its log, and applications never receive the index alone.
#[test]
fn what_was_read_of_one_log_does_not_fit_the_next() {
    let options = Options {
        seed: 2668,
        seconds: 60,
        topology: Some(Topology::THREE_BY_ONE),
        mode: Mode::Async,
        alters: Alters::BySeed,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: PlantedBugs::default(),
    };
    let report = run(options, Trace::default());
    assert!(report.violation.is_none(), "{:?}", report.line());
}

/// Searches seeds 1 to 40 for a violation caused by `injected_bugs`. Returns the failure line of
/// the first violation, or an empty string.
fn finding(planted: PlantedBugs) -> String {
    let found = (1..=40)
        .map(|seed| report(seed, Mode::Async, Topology::THREE_BY_ONE, planted))
        .find(|report| report.violation.is_some());
    found.as_ref().and_then(Report::line).unwrap_or_default()
}

#[test]
fn an_async_keyspace_that_becomes_others_keeps_every_promise() {
    assert!(moved(1..5, Mode::Async, Topology::THREE_BY_ONE) > 1);
    assert!(moved(5..7, Mode::Async, Topology::THREE_BY_THREE) > 0);
}

#[test]
fn a_sync_keyspace_that_becomes_others_keeps_every_promise() {
    assert!(moved(11..15, Mode::Sync, Topology::THREE_BY_ONE) > 1);
}

#[test]
fn a_snapshot_keyspace_that_becomes_others_or_gets_another_home_keeps_every_promise() {
    assert!(moved(21..25, Mode::Snapshot, Topology::THREE_BY_ONE) > 1);
}

#[test]
fn a_keyspace_of_one_zone_keeps_every_promise() {
    assert!(moved(31..33, Mode::Async, Topology::ONE_BY_THREE) > 0);
}

/// Regression test: a group had started another anti-entropy round when the name switched to the
/// successor, which left the group without a peer for that round.
#[test]
fn anti_entropy_that_a_move_overtakes_does_not_wait_for_ever() {
    let run_of = |seed, mode, topology| {
        let options = Options {
            seed,
            seconds: 60,
            topology: Some(topology),
            mode,
            alters: Alters::Always,
            members: Alters::Never,
            backups: Alters::Never,
            retires: Alters::Never,
            caches: Alters::Never,
            corruption: Alters::Never,
            planted: PlantedBugs::default(),
        };
        run(options, Trace::default()).line()
    };
    assert_eq!(run_of(35, Mode::Async, Topology::THREE_BY_ONE), None);
    assert_eq!(run_of(9, Mode::Snapshot, Topology::THREE_BY_THREE), None);
}

fn line_of_sync(seed: u64, topology: Topology) -> Option<String> {
    let options = Options {
        seed,
        seconds: 60,
        topology: Some(topology),
        mode: Mode::Sync,
        alters: Alters::Always,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: PlantedBugs::default(),
    };
    run(options, Trace::default()).line()
}

/// Regression test for two seeds.
/// * Seed 3667: a node lost its disk and, while catching up, received old catalogs that still
///   listed its former generation. Its second core opened a group under the id of the replica that
///   had lost all its state.
/// * Seed 297: the last write of a group was kept for longer than the record of its op id.
#[test]
fn a_zone_whose_disks_are_lost_during_an_alter_begins_no_group_again() {
    assert_eq!(line_of_sync(297, Topology::THREE_BY_THREE), None);
    assert_eq!(line_of_sync(3667, Topology::THREE_BY_THREE), None);
}

/// Regression test: a zone reported that it had all data, lost its disks before the name switched
/// to the successor, and then served requests without that data.
#[test]
fn a_zone_whose_disks_are_lost_before_the_name_moves_serves_nothing_until_it_has_it_back() {
    assert_eq!(line_of_sync(2258, Topology::THREE_BY_ONE), None);
}

#[test]
fn a_name_that_moves_without_the_last_writes_is_found() {
    let planted = PlantedBugs {
        move_before_final: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let line = finding(planted);
    assert!(line.contains("--plant move-before-final"), "{line:?}");
}

#[test]
fn an_old_group_that_writes_after_its_last_write_is_found() {
    let planted = PlantedBugs {
        unseal_in_round: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let line = finding(planted);
    assert!(line.contains("--plant unseal-in-round"), "{line:?}");
}

/// Returns the name of the first check that detects an injected bug in the handover. The runs use a
/// `snapshot` keyspace, because that mode is altered most often.
fn check_that_finds(plant: Plant) -> &'static str {
    let options = |seed| Options {
        seed,
        seconds: 60,
        topology: Some(Topology::THREE_BY_ONE),
        mode: Mode::Snapshot,
        alters: Alters::Always,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: plant.bugs(),
    };
    let found = (8..80).find_map(|seed| run(options(seed), Trace::default()).violation);
    found.map_or("none", |violation| violation.check)
}

#[test]
fn a_successor_that_is_ready_before_the_handover_is_found() {
    let check = check_that_finds(Plant::ReadyBeforeHandover);
    assert!(["locks", "op-ids"].contains(&check), "{check}");
}

#[test]
fn a_successor_that_keeps_the_leases_of_an_abandoned_round_is_found() {
    assert_eq!(check_that_finds(Plant::AdoptStaleRound), "locks");
}
