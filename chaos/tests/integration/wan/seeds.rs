//! Whole simulations with the WAN faults, at seeds that reach rare combinations of events.

use meridian_chaos::sim::run::run;
use meridian_chaos::sim::scenario::{RunOptions, ScenarioToggle};
use meridian_chaos::sim::trace::TraceWriter;
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;

/// Runs a seed as `kv-chaos swarm --mode sync --wan always` does, and asserts that it passes.
fn check_seed(seed: u64) {
    let options = RunOptions {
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
        wan: ScenarioToggle::Always,
        injected_bugs: InjectedBugs::default(),
    };
    let report = run(options, TraceWriter::default());
    let message = report.violation.as_ref().map(|found| &found.message);
    assert_eq!(message, None, "{:?}", report.failure_line());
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
