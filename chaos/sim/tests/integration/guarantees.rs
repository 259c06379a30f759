//! Simulator tests for `async` keyspaces: all guarantees hold under faults, and the checkers detect
//! each injected bug.
//!
//! Only a few seeds run here, because the test build is barely optimized. `kv-chaos swarm` runs
//! thousands.

use std::ops::Range;

use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::marks::Mark;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, Scenario, Topology};
use meridian_sim::trace::TraceWriter;

use crate::situations::expect_survived;

/// Simulated seconds of load when searching for a transaction bug. Most of these bugs appear only
/// if a node crashes at the right stage of a transaction.
const TRANSACTION_SECONDS: u64 = 60;

fn run_seed(seed: u64, seconds: u64, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    run(
        options(seed, seconds, topology, injected_bugs),
        TraceWriter::default(),
    )
}

fn options(seed: u64, seconds: u64, topology: Topology, injected_bugs: InjectedBugs) -> RunOptions {
    RunOptions {
        topology: Some(topology),
        injected_bugs,
        ..RunOptions::plain(seed, seconds, meridian_core::catalog::Mode::Async)
    }
}

/// A run must complete more operations than this, or its checkers have too little to check.
const OPERATIONS_MIN: u64 = 400;

/// Runs a seed, expects no violation, and returns the number of completed operations.
fn completed_without_violation(seed: u64, seconds: u64, topology: Topology) -> u64 {
    let report = run_seed(seed, seconds, topology, InjectedBugs::default());
    let details = report
        .violation
        .as_ref()
        .map(|violation| violation.details.join("\n"));
    assert!(
        report.violation.is_none(),
        "{:?}\n{}",
        report.failure_line(),
        details.unwrap_or_default()
    );
    let committed = report.stats.transactions.get("ok").copied();
    report.stats.ok + committed.unwrap_or(0)
}

/// Asserts that each seed completes enough operations without a violation.
///
/// In one seed out of six, the faults keep a single-zone cluster down for most of the 20 s run.
/// Such a seed is run again for 60 s.
fn assert_guarantees_hold(seeds: Range<u64>, topology: Topology) {
    let mut total = 0;
    for seed in seeds.clone() {
        let mut completed = completed_without_violation(seed, 20, topology);
        total += completed;
        if completed <= OPERATIONS_MIN {
            completed = completed_without_violation(seed, 60, topology);
        }
        assert!(completed > OPERATIONS_MIN, "seed {seed}: {completed}");
    }
    let mean = total / (seeds.end - seeds.start);
    assert!(mean > OPERATIONS_MIN, "mean operations in 20 s: {mean}");
}

/// Maximum number of seeds to try until an injected bug is detected.
///
/// Any change to the core changes the course of every seed, and only one seed in ten detects the
/// rarest bug. The limit is high enough that the result does not depend on luck. The search stops
/// at the first detection, so few seeds actually run.
const SEEDS_MAX: u64 = 60;

/// Asserts that one of the first `SEEDS_MAX` seeds detects `injected_bugs` in a 20 s run.
fn assert_detected(topology: Topology, injected_bugs: InjectedBugs) {
    assert_detected_in(20, topology, injected_bugs);
}

/// Asserts that one of the first `SEEDS_MAX` seeds detects `injected_bugs` in a run of `seconds`
/// seconds.
fn assert_detected_in(seconds: u64, topology: Topology, injected_bugs: InjectedBugs) {
    assert_detected_with(|seed| options(seed, seconds, topology, injected_bugs));
}

fn assert_detected_with(options: impl Fn(u64) -> RunOptions) {
    let failure = (1..=SEEDS_MAX)
        .map(|seed| run(options(seed), TraceWriter::default()))
        .find(|report| report.violation.is_some());
    let line = failure
        .as_ref()
        .and_then(RunReport::failure_line)
        .unwrap_or_default();
    assert!(
        line.starts_with("FAIL seed=") && line.contains("reproduce: kv-chaos sim --seed"),
        "not found: {line:?}"
    );
}

#[test]
fn guarantees_hold_under_faults_with_single_node_zones() {
    assert_guarantees_hold(101..104, Topology::THREE_BY_ONE);
}

#[test]
fn guarantees_hold_under_faults_with_three_node_zones() {
    assert_guarantees_hold(201..203, Topology::THREE_BY_THREE);
}

#[test]
fn guarantees_hold_under_faults_in_a_single_zone() {
    assert_guarantees_hold(306..309, Topology::ONE_BY_THREE);
}

/// After a tombstone has been dropped in all zones, the context of a later write may cover the versions that the
/// delete had replaced, or may be smaller than theirs. The checkers must accept both.
#[test]
fn writes_and_bounded_reads_after_a_dropped_tombstone_are_no_violation() {
    let options = options(1, 60, Topology::THREE_BY_THREE, InjectedBugs::default());
    expect_survived(options, |stats| {
        let bounded_reads = stats.levels.get("bounded").map_or(0, |(served, _)| *served);
        stats.marks.reached.get(&Mark::TombstonesDropped) > Some(&20) && bounded_reads > 0
    });
}

#[test]
fn sibling_lost_in_a_merge_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            lose_sibling_in_merge: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn anti_entropy_that_drops_a_subkey_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            anti_entropy_drops_subkeys: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn field_delete_that_removes_concurrent_writes_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            delete_concurrent_fields: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn counter_that_uses_the_maximum_instead_of_the_sum_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            counters_use_maximum: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn retried_increment_that_is_applied_twice_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            recount_retries: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

/// Only a run in which a zone loses its only disk can detect this bug, and about one in 25 of those does.
#[test]
fn lock_granted_to_two_holders_after_a_disk_loss_is_detected() {
    let bugs = InjectedBugs {
        regrant_lost_leases: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let runs = (1..=500).map(|seed| options(seed, 20, Topology::THREE_BY_ONE, bugs));
    let line = runs
        .filter(|options| Scenario::draw(options).sole_disk_loss.is_some())
        .find_map(|options| run(options, TraceWriter::default()).failure_line());

    assert!(
        line.as_ref()
            .is_some_and(|line| line.contains("check=locks")),
        "{line:?}"
    );
}

#[test]
fn operation_applied_again_after_a_disk_loss_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            reapply_lost_ops: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn counter_reset_that_forgets_the_observed_increments_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            resets_forget: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn write_that_sees_an_expired_value_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            writes_see_expired: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn different_siblings_treated_as_equal_are_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            dedup_by_length: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn acknowledgement_before_durability_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            reply_before_durable: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn op_ids_lost_in_a_restart_are_detected() {
    assert_detected(
        Topology::ONE_BY_THREE,
        InjectedBugs {
            forget_op_ids_at_restart: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn op_ids_stamped_by_the_wall_clock_are_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            stamps_by_wall_clock: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

/// Checks that the simulator detects a node that keeps using clock readings from before a clock
/// jump. This injected bug makes values with a TTL expire early, although at most one clock is
/// wrong at any time.
#[test]
fn use_of_clock_samples_from_before_a_clock_jump_is_detected() {
    assert_detected_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        InjectedBugs {
            keep_old_clock_samples: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn skipped_range_validation_is_detected() {
    assert_detected_in(
        TRANSACTION_SECONDS,
        Topology::ONE_BY_THREE,
        InjectedBugs {
            skip_range_validation: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn transaction_decision_sent_before_it_is_durable_is_detected() {
    assert_detected_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        InjectedBugs {
            decide_before_durable: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn transaction_locks_lost_in_a_restart_are_detected() {
    assert_detected_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        InjectedBugs {
            forget_locks_at_restart: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

/// The read must fall between a decision and its resolution. That takes a round trip between zones in a `sync` keyspace,
/// and about a millisecond within one zone.
#[test]
fn read_that_ignores_a_prepared_transaction_is_detected() {
    let injected_bugs = InjectedBugs {
        read_through_prepared: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_detected_with(|seed| RunOptions {
        mode: meridian_core::catalog::Mode::Sync,
        ..options(
            seed,
            TRANSACTION_SECONDS,
            Topology::THREE_BY_ONE,
            injected_bugs,
        )
    });
}

#[test]
fn session_token_ignored_in_one_shard_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            session_ignores_a_shard: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn staleness_that_ignores_a_zone_is_detected() {
    assert_detected_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        InjectedBugs {
            staleness_ignores_a_zone: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}

#[test]
fn feature_level_raised_before_all_nodes_support_it_is_detected() {
    assert_detected(
        Topology::THREE_BY_ONE,
        InjectedBugs {
            raise_level_early: BugSwitch::ON,
            ..InjectedBugs::default()
        },
    );
}
