//! Tests that the optional client features work under the faults of an ordinary run, and that their checkers can fail.

use meridian_core::catalog::Mode;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, Scenario, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::world::World;

use crate::situations::expect_survived;

fn options(seed: u64, mode: Mode) -> RunOptions {
    RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        caches: ScenarioToggle::Always,
        features: ScenarioToggle::Always,
        ..RunOptions::plain(seed, 20, mode)
    }
}

/// Asserts that an early seed fails with `bug`. `expected` is the check, or a part of its message.
fn assert_detected(mode: Mode, bug: InjectedBug, expected: &str) {
    assert_detected_with(|seed| options(seed, mode), bug, expected);
}

fn assert_detected_with(options: impl Fn(u64) -> RunOptions, bug: InjectedBug, expected: &str) {
    let is_detected = |seed| {
        let options = RunOptions {
            injected_bugs: bug.switches(),
            ..options(seed)
        };
        let violation = run(options, TraceWriter::default()).violation;
        violation.is_some_and(|found| found.check == expected || found.message.contains(expected))
    };
    assert!((1..=60).any(is_detected), "{bug:?}");
}

#[test]
fn all_features_work_together_in_each_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let mut names = vec![
            "erasures",
            "indexes",
            "inspections",
            "reservations",
            "retries",
            "strict-zones",
        ];
        if mode != Mode::Async {
            names.extend(["bounds", "leased-keys"]);
        }
        expect_survived(options(1, mode), |stats| {
            stats.watch_events > 0 && names.iter().all(|name| stats.features.contains_key(name))
        });
    }
}

#[test]
fn bound_that_ignores_the_increment_is_detected() {
    assert_detected(Mode::Sync, InjectedBug::BoundsIgnoreIncrement, "bounds");
}

/// A group with one replica keeps no log, so the keyspace is `sync`.
#[test]
fn erasure_that_leaves_entries_in_the_raft_logs_is_detected() {
    assert_detected(Mode::Sync, InjectedBug::ErasureSkipsLogs, "erasures");
}

#[test]
fn query_that_differs_from_a_scan_is_detected() {
    for bug in [
        InjectedBug::IndexOnlyWinner,
        InjectedBug::IndexTrustsEntries,
        InjectedBug::IndexBuildIgnoresWrites,
        InjectedBug::IndexServesUnfinished,
    ] {
        assert_detected(Mode::Async, bug, "but a scan of its view has");
    }
    assert_detected(
        Mode::Sync,
        InjectedBug::IndexOmitsOverlay,
        "but a scan of its view has",
    );
}

#[test]
fn index_that_differs_from_its_keys_is_detected() {
    assert_detected(
        Mode::Async,
        InjectedBug::IndexIgnoresClears,
        "a secondary index",
    );

    let with_loads = |seed| RunOptions {
        alters: ScenarioToggle::Always,
        splits: ScenarioToggle::Always,
        ..options(seed, Mode::Async)
    };
    assert_detected_with(
        with_loads,
        InjectedBug::IndexOmitsLoads,
        "a secondary index",
    );
}

#[test]
fn shard_that_returns_to_older_indexes_is_detected() {
    assert_detected(
        Mode::Sync,
        InjectedBug::IndexFollowsStaleCatalog,
        "has returned to the indexes",
    );
}

#[test]
fn retry_with_other_keys_that_commits_again_is_detected() {
    assert_detected(Mode::Async, InjectedBug::AnchorByFirstKey, "retry");
}

#[test]
fn consumer_that_receives_a_write_twice_is_detected() {
    assert_detected(Mode::Async, InjectedBug::MoveRepeatsWrite, "feed-repeat");
}

#[test]
fn consumer_that_keeps_a_stale_state_is_detected() {
    assert_detected(
        Mode::Async,
        InjectedBug::MoveKeepsStaleState,
        "a consumer of the change feed has not caught up",
    );
}

#[test]
fn relay_through_another_zone_is_detected() {
    let is_detected = |seed| {
        let scenario = Scenario {
            omits_strict_zones: true,
            ..Scenario::draw(&options(seed, Mode::Async))
        };
        let violation = World::new(scenario, TraceWriter::default()).run().violation;
        violation.is_some_and(|violation| violation.check == "residency")
    };
    assert!((1..=40).any(is_detected));
}

/// With this seed, a relay in the sender's zone has its own route through a third zone.
#[test]
fn second_relay_keeps_resident_data_out_of_a_third_zone() {
    let by_seed = ScenarioToggle::BySeed;
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_THREE),
        alters: by_seed,
        members: by_seed,
        backups: by_seed,
        retires: by_seed,
        caches: by_seed,
        corruption: by_seed,
        deaths: by_seed,
        splits: by_seed,
        wan: by_seed,
        steady: by_seed,
        early_end: by_seed,
        get_rounds: by_seed,
        features: by_seed,
        ..RunOptions::plain(13_700_076, 60, Mode::Async)
    };
    assert_eq!(run(options, TraceWriter::default()).failure_line(), None);
}
