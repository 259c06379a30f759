//! Simulator tests for `async` keyspaces: all guarantees hold under faults, and the checkers detect
//! each injected bug.
//!
//! Only a few seeds run here, because the test build is barely optimized. `kv-chaos swarm` runs
//! thousands.

use std::ops::Range;

use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::config::{BugSwitch, PlantedBugs};

const NO_BUGS: PlantedBugs = PlantedBugs {
    lose_sibling_in_merge: BugSwitch::OFF,
    reply_before_durable: BugSwitch::OFF,
    forget_op_ids_at_restart: BugSwitch::OFF,
    skip_range_validation: BugSwitch::OFF,
    decide_before_durable: BugSwitch::OFF,
    forget_locks_at_restart: BugSwitch::OFF,
    read_through_prepared: BugSwitch::OFF,
    session_ignores_a_shard: BugSwitch::OFF,
    age_ignores_a_zone: BugSwitch::OFF,
    commit_in_one_zone: BugSwitch::OFF,
    mirror_swap_early: BugSwitch::OFF,
    deposed_home_serves: BugSwitch::OFF,
    move_before_final: BugSwitch::OFF,
    unseal_in_round: BugSwitch::OFF,
    ready_before_handover: BugSwitch::OFF,
    adopt_stale_round: BugSwitch::OFF,
    rise_without_all: BugSwitch::OFF,
    alike_by_length: BugSwitch::OFF,
    stamps_by_wall_clock: BugSwitch::OFF,
    old_readings_count: BugSwitch::OFF,
    erase_before_left: BugSwitch::OFF,
    reuse_replica_ids: BugSwitch::OFF,
    count_learners: BugSwitch::OFF,
    mirror_moves_empty: BugSwitch::OFF,
    found_anew_early: BugSwitch::OFF,
    join_drops_parts: BugSwitch::OFF,
    deletes_unseen: BugSwitch::OFF,
    compare_in_silence: BugSwitch::OFF,
    heed_retired: BugSwitch::OFF,
    retire_without_comparing: BugSwitch::OFF,
    copies_by_plan: BugSwitch::OFF,
    no_detours: BugSwitch::OFF,
    old_disk_serves: BugSwitch::OFF,
    forget_gone_keys: BugSwitch::OFF,
    forget_users: BugSwitch::OFF,
    forget_expired_early: BugSwitch::OFF,
    counts_by_maximum: BugSwitch::OFF,
    recount_retries: BugSwitch::OFF,
    resets_forget: BugSwitch::OFF,
    ended_lives_on: BugSwitch::OFF,
    losers_by_age: BugSwitch::OFF,
    lend_forgotten: BugSwitch::OFF,
    redo_forgotten: BugSwitch::OFF,
    ends_stay_here: BugSwitch::OFF,
    record_before_value: BugSwitch::OFF,
    collect_what_is_named: BugSwitch::OFF,
    store_stand_ins: BugSwitch::OFF,
};

/// Simulated seconds of load when searching for a transaction bug. Most of these bugs appear only
/// if a node crashes at the right stage of a transaction.
const TRANSACTION_SECONDS: u64 = 60;

fn report_of(seed: u64, seconds: u64, topology: Topology, planted: PlantedBugs) -> Report {
    run(
        Options {
            seed,
            seconds,
            topology: Some(topology),
            mode: meridian_core::catalog::Mode::Async,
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

/// A run must complete more operations than this, or its checkers have too little to check.
const OPERATIONS_MIN: u64 = 400;

/// Runs a seed, expects no violation, and returns the number of completed operations.
fn completed_without_violation(seed: u64, seconds: u64, topology: Topology) -> u64 {
    let report = report_of(seed, seconds, topology, NO_BUGS);
    let details = report
        .violation
        .as_ref()
        .map(|violation| violation.details.join("\n"));
    assert!(
        report.violation.is_none(),
        "{:?}\n{}",
        report.line(),
        details.unwrap_or_default()
    );
    let committed = report.stats.transactions.get("ok").copied();
    report.stats.ok + committed.unwrap_or(0)
}

/// Asserts that each seed completes enough operations without a violation.
///
/// In one seed out of six, the faults keep a single-zone cluster down for most of the 20 s run.
/// Such a seed is run again for 60 s.
fn expect_kept(seeds: Range<u64>, topology: Topology) {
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
fn expect_found(topology: Topology, planted: PlantedBugs) {
    expect_found_in(20, topology, planted);
}

/// Asserts that one of the first `SEEDS_MAX` seeds detects `injected_bugs` in a run of `seconds`
/// seconds.
fn expect_found_in(seconds: u64, topology: Topology, planted: PlantedBugs) {
    let found = (1..=SEEDS_MAX)
        .map(|seed| report_of(seed, seconds, topology, planted))
        .find(|report| report.violation.is_some());
    let line = found.as_ref().and_then(Report::line).unwrap_or_default();
    assert!(
        line.starts_with("FAIL seed=") && line.contains("reproduce: kv-chaos sim --seed"),
        "not found: {line:?}"
    );
}

#[test]
fn zones_of_one_node_keep_every_promise_through_faults() {
    expect_kept(101..104, Topology::THREE_BY_ONE);
}

#[test]
fn zones_of_three_nodes_keep_every_promise_through_faults() {
    expect_kept(201..203, Topology::THREE_BY_THREE);
}

#[test]
fn one_zone_keeps_every_promise_through_faults() {
    expect_kept(306..309, Topology::ONE_BY_THREE);
}

/// A tombstone was garbage-collected in all zones. The context of a later write then covers the
/// versions that the delete had replaced, because their dots are folded into its version vector.
/// This is not a violation.
#[test]
fn a_context_folded_over_a_dropped_delete_is_no_fault() {
    let report = report_of(4832, 60, Topology::THREE_BY_THREE, NO_BUGS);
    assert_eq!(report.line(), None);
}

/// After a tombstone was garbage-collected in all zones, a bounded read returns a version that was
/// written after the delete but has a smaller context. This is not a stale read.
#[test]
fn a_version_that_came_after_a_dropped_delete_is_not_stale() {
    let report = report_of(20_524, 60, Topology::THREE_BY_THREE, NO_BUGS);
    assert_eq!(report.line(), None);
}

#[test]
fn a_sibling_lost_in_a_merge_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            lose_sibling_in_merge: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_join_that_drops_a_part_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            join_drops_parts: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_delete_of_a_field_that_takes_what_it_had_not_seen_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            deletes_unseen: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_sum_that_is_a_maximum_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            counts_by_maximum: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn an_add_that_counts_twice_when_it_is_sent_again_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            recount_retries: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_lock_given_to_two_after_a_disk_was_lost_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            lend_forgotten: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn an_operation_done_again_after_a_disk_was_lost_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            redo_forgotten: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_reset_that_does_not_remember_what_it_saw_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            resets_forget: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_write_that_finds_what_is_over_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            ended_lives_on: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn different_siblings_taken_for_alike_are_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            alike_by_length: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn an_acknowledgement_before_durability_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            reply_before_durable: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn op_ids_forgotten_at_a_restart_are_found() {
    expect_found(
        Topology::ONE_BY_THREE,
        PlantedBugs {
            forget_op_ids_at_restart: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn stamps_by_a_wall_clock_are_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            stamps_by_wall_clock: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

/// The injected bug makes versions expire early, although at most one clock is wrong at any time.
#[test]
fn readings_of_clocks_that_count_after_they_were_set_are_found() {
    expect_found_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        PlantedBugs {
            old_readings_count: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_range_that_is_not_compared_is_found() {
    expect_found_in(
        TRANSACTION_SECONDS,
        Topology::ONE_BY_THREE,
        PlantedBugs {
            skip_range_validation: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_decision_that_is_told_before_it_is_durable_is_found() {
    expect_found_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        PlantedBugs {
            decide_before_durable: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn locks_forgotten_at_a_restart_are_found() {
    expect_found_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        PlantedBugs {
            forget_locks_at_restart: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_reader_that_takes_no_notice_of_a_prepared_key_is_found() {
    expect_found_in(
        TRANSACTION_SECONDS,
        Topology::ONE_BY_THREE,
        PlantedBugs {
            read_through_prepared: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_session_that_does_not_heed_its_token_in_one_shard_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            session_ignores_a_shard: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn an_age_that_does_not_count_a_zone_is_found() {
    expect_found_in(
        TRANSACTION_SECONDS,
        Topology::THREE_BY_ONE,
        PlantedBugs {
            age_ignores_a_zone: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}

#[test]
fn a_cluster_that_rises_to_a_level_which_not_every_node_knows_is_found() {
    expect_found(
        Topology::THREE_BY_ONE,
        PlantedBugs {
            rise_without_all: BugSwitch::ON,
            ..NO_BUGS
        },
    );
}
