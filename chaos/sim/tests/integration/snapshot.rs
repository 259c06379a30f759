//! Simulator tests for `snapshot` keyspaces.
//!
//! They check that all guarantees hold, and that the checkers detect a mirror that switches to a
//! new generation before all of its shards have arrived.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode snapshot` runs hundreds.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, Topology};
use meridian_sim::trace::TraceWriter;

fn run_seed(seed: u64, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        injected_bugs,
        ..RunOptions::plain(seed, 20, Mode::Snapshot)
    };
    run(options, TraceWriter::default())
}

fn assert_guarantees_hold(seed: u64, topology: Topology) {
    let report = run_seed(seed, topology, InjectedBugs::default());
    let details = report
        .violation
        .as_ref()
        .map(|violation| violation.details.join("\n"));
    let details = details.unwrap_or_default();
    assert!(
        report.violation.is_none(),
        "{:?}\n{details}",
        report.failure_line()
    );
    let (responses, generations) = (report.stats.mirror_reads, report.stats.generations);
    assert!(
        responses > 30 && generations > 2,
        "only {responses} answers of {generations} generations were judged"
    );
}

#[test]
fn mirrors_in_single_node_zones_serve_complete_cuts_under_faults() {
    for seed in [1, 2, 4] {
        assert_guarantees_hold(seed, Topology::THREE_BY_ONE);
    }
}

#[test]
fn mirrors_in_three_node_zones_serve_complete_cuts_under_faults() {
    (5..7).for_each(|seed| assert_guarantees_hold(seed, Topology::THREE_BY_THREE));
}

#[test]
fn generation_switch_before_the_last_shard_arrives_is_detected() {
    let injected_bugs = InjectedBugs {
        mirror_swap_early: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let failure = (1..=40)
        .map(|seed| run_seed(seed, Topology::THREE_BY_THREE, injected_bugs))
        .find(|report| report.violation.is_some());
    let line = failure
        .as_ref()
        .and_then(RunReport::failure_line)
        .unwrap_or_default();
    assert!(line.contains("check=mirrors"), "not found: {line:?}");
}

#[test]
fn replica_that_skips_the_changes_it_has_missed_is_detected() {
    let injected_bugs = InjectedBugs {
        mirror_skips_changes: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut reports = (1..=40).map(|seed| run_seed(seed, Topology::THREE_BY_THREE, injected_bugs));
    let violation = reports.find_map(|report| report.violation).unwrap();
    // A client's read or the final comparison of the mirror with its source finds the difference.
    let message = violation.message;
    assert!(message.contains("read-only mirror in zone"), "{message}");
}
