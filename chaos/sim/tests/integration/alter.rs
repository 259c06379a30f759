//! Simulator tests for altering a keyspace, such as changing its mode, during a run.
//!
//! An alter can copy the data to a new keyspace (the successor), which then takes over the name.
//! The tests check that all guarantees hold across mode changes, and that the checkers detect
//! injected bugs, such as switching the name too early, or a shard of the old keyspace that keeps
//! serving after it was sealed (closed to writes).
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --alters always` runs hundreds.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::marks::Mark;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::nemesis::FaultKind;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, Scenario, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

use crate::situations::{expect_survived, expect_survived_among};

fn run_seed(seed: u64, mode: Mode, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        alters: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

/// Runs seeds from `first` on, until `count` alters have completed: a new keyspace has taken over the name of the
/// altered one. No seed may violate a guarantee.
fn expect_alters_survived(first: u64, count: u64, mode: Mode, topology: Topology) {
    let options = RunOptions {
        topology: Some(topology),
        alters: ScenarioToggle::Always,
        ..RunOptions::plain(first, 30, mode)
    };
    let mut completed = 0;
    expect_survived(options, |stats| {
        completed += stats.alters.completed;
        completed >= count
    });
}

fn altered(mode: Mode, topology: Topology) -> RunOptions {
    RunOptions {
        topology: Some(topology),
        alters: ScenarioToggle::Always,
        ..RunOptions::plain(1, 60, mode)
    }
}

/// The Raft log of a successor may reach the index at which a transaction has read from the old keyspace.
#[test]
fn transactions_stay_serializable_across_an_alter() {
    expect_survived(altered(Mode::Async, Topology::THREE_BY_ONE), |stats| {
        stats.alters.completed > 0 && stats.transactions.get("ok") > Some(&100)
    });
}

/// Searches seeds 1 to 40 for a violation caused by `injected_bugs`. Returns the one-line summary
/// of the first violation, or an empty string if there is none.
fn first_failure_line(mode: Mode, injected_bugs: InjectedBugs) -> String {
    let failure = (1..=40)
        .map(|seed| run_seed(seed, mode, Topology::THREE_BY_ONE, injected_bugs))
        .find(|report| report.violation.is_some());
    failure
        .as_ref()
        .and_then(RunReport::failure_line)
        .unwrap_or_default()
}

#[test]
fn guarantees_hold_when_an_async_keyspace_is_altered() {
    expect_alters_survived(1, 2, Mode::Async, Topology::THREE_BY_ONE);
    expect_alters_survived(5, 1, Mode::Async, Topology::THREE_BY_THREE);
}

#[test]
fn guarantees_hold_when_a_sync_keyspace_is_altered() {
    expect_alters_survived(11, 2, Mode::Sync, Topology::THREE_BY_ONE);
}

#[test]
fn guarantees_hold_when_a_snapshot_keyspace_changes_mode_or_home_zone() {
    expect_alters_survived(21, 2, Mode::Snapshot, Topology::THREE_BY_ONE);
}

#[test]
fn guarantees_hold_when_a_single_zone_keyspace_is_altered() {
    expect_alters_survived(31, 1, Mode::Async, Topology::ONE_BY_THREE);
}

/// A node that catches up may receive a catalog that still lists its former disk. And a zone that has reported all
/// data may lose it before the switchover.
#[test]
fn guarantees_hold_when_a_zone_loses_its_disks_during_an_alter() {
    let is_likely = |Scenario { faults, .. }: &Scenario| {
        faults.is_aimed && faults.is_enabled(FaultKind::WipeZone)
    };
    for topology in [Topology::THREE_BY_ONE, Topology::THREE_BY_THREE] {
        expect_survived_among(altered(Mode::Sync, topology), is_likely, |stats| {
            stats.faults.contains_key(&FaultKind::WipeZone)
                && stats.marks.has_reached(Mark::WipeRecordedDuringAlter)
        });
    }
}

#[test]
fn alter_that_completes_without_the_last_writes_is_detected() {
    let injected_bugs = InjectedBugs {
        move_before_final: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    // The last writes of a home zone must cross to other zones. Those of an `async` zone arrive before the handover.
    let line = first_failure_line(Mode::Snapshot, injected_bugs);
    assert!(line.contains("--plant move-before-final"), "{line:?}");
}

#[test]
fn old_group_that_writes_after_its_final_report_is_detected() {
    let injected_bugs = InjectedBugs {
        unseal_in_round: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let line = first_failure_line(Mode::Async, injected_bugs);
    assert!(line.contains("--plant unseal-in-round"), "{line:?}");
}

/// Returns the name of the first check that detects `bug`, an injected bug in how an alter passes
/// leases and op ids on to the new keyspace. The runs use a `snapshot` keyspace, because that mode
/// is altered most often.
fn detecting_check(bug: InjectedBug) -> &'static str {
    let options = |seed| RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        alters: ScenarioToggle::Always,
        injected_bugs: bug.switches(),
        ..RunOptions::plain(seed, 60, Mode::Snapshot)
    };
    let first = (8..80).find_map(|seed| run(options(seed), TraceWriter::default()).violation);
    first.map_or("none", |violation| violation.check)
}

#[test]
fn successor_that_is_ready_before_the_handover_is_detected() {
    let check = detecting_check(InjectedBug::ReadyBeforeHandover);
    assert!(["locks", "op-ids"].contains(&check), "{check}");
}

#[test]
fn successor_that_keeps_the_leases_of_an_abandoned_round_is_detected() {
    assert_eq!(detecting_check(InjectedBug::AdoptStaleRound), "locks");
}
