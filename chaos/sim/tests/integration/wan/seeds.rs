//! Whole simulations with the WAN faults, at seeds that reach rare combinations of events.

use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_sim::nemesis::FaultKind;
use meridian_sim::scenario::{RunOptions, ScenarioKind, ScenarioToggle};
use meridian_sim::trace::TraceWriter;

use crate::recorded_seeds::run;

/// Returns the options with which `kv-chaos swarm --mode sync --wan always` runs a seed.
fn swarm_options(seed: u64) -> RunOptions {
    RunOptions {
        seed,
        seconds: 60,
        topology: None,
        mode: Mode::Sync,
        alters: ScenarioToggle::BySeed,
        members: ScenarioToggle::BySeed,
        backups: ScenarioToggle::BySeed,
        retires: ScenarioToggle::BySeed,
        caches: ScenarioToggle::BySeed,
        corruption: ScenarioToggle::BySeed,
        deaths: ScenarioToggle::Never,
        splits: ScenarioToggle::Never,
        wan: ScenarioToggle::Always,
        steady: ScenarioToggle::Never,
        early_end: ScenarioToggle::Never,
        kind: ScenarioKind::Ordinary,
        injected_bugs: InjectedBugs::default(),
    }
}

/// Runs a seed of the swarm, and asserts that it passes.
fn check_seed(seed: u64) {
    let report = run(swarm_options(seed), TraceWriter::default());
    let message = report.violation.as_ref().map(|found| &found.message);
    assert_eq!(message, None, "{:?}", report.failure_line());
}

#[test]
fn read_leases_are_granted_in_runs_without_membership_changes() {
    let has_leases = |seed| {
        let options = RunOptions {
            seconds: 20,
            members: ScenarioToggle::Never,
            ..swarm_options(seed)
        };
        run(options, TraceWriter::default()).stats.read_leases > 0
    };
    assert!((1..=10).any(has_leases));
}

#[test]
fn mirror_has_a_write_that_only_a_damaged_replica_applied() {
    check_seed(732);
}

#[test]
fn cluster_settles_after_a_restart_notice_has_moved_a_replica() {
    check_seed(958);
}

#[test]
fn no_value_expires_early_while_all_nodes_keep_restarting() {
    check_seed(1434);
}

#[test]
fn wiped_node_reaches_an_unknown_leader_after_their_relay_was_removed() {
    check_seed(2535);
}

#[test]
fn retried_acquisition_is_not_granted_a_lock_that_ends_in_the_same_turn() {
    let options = RunOptions {
        seconds: 30,
        deaths: ScenarioToggle::BySeed,
        splits: ScenarioToggle::BySeed,
        ..swarm_options(4783)
    };
    assert_eq!(run(options, TraceWriter::default()).failure_line(), None);
}

#[test]
fn replicas_converge_after_a_slow_disk_has_moved_one_in_a_run_without_wan_faults() {
    let options = RunOptions {
        deaths: ScenarioToggle::BySeed,
        splits: ScenarioToggle::BySeed,
        wan: ScenarioToggle::BySeed,
        ..swarm_options(1_798_990_570)
    };
    let report = run(options, TraceWriter::default());

    assert!(report.stats.faults.contains_key(&FaultKind::SlowDisk));
    assert_eq!(report.failure_line(), None);
}

#[test]
fn mirror_advances_after_its_latest_pointer_was_lost_with_a_disk() {
    let options = RunOptions {
        mode: Mode::Snapshot,
        deaths: ScenarioToggle::BySeed,
        splits: ScenarioToggle::BySeed,
        wan: ScenarioToggle::BySeed,
        ..swarm_options(1_798_990_862)
    };
    assert_eq!(run(options, TraceWriter::default()).failure_line(), None);
}
