//! Simulator tests for a partial network partition: one or two nodes cannot exchange messages with
//! other zones, or the link between two zones is cut, and the cluster is otherwise healthy.
//!
//! Acknowledged writes must reach every zone within seconds, and all clients must be served.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::rng::SEC;
use meridian_sim::run::{RunReport, run_scenario};
use meridian_sim::scenario::{RunOptions, Scenario, Topology};
use meridian_sim::trace::TraceWriter;

/// How long the cluster may take to converge while a node remains partitioned.
const CONVERGENCE_TIMEOUT_NS: u64 = 30 * SEC;

fn run_seed(seed: u64, mode: Mode, injected_bugs: InjectedBugs) -> RunReport {
    run_on(Topology::THREE_BY_THREE, seed, mode, injected_bugs)
}

fn run_on(topology: Topology, seed: u64, mode: Mode, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        injected_bugs,
        ..RunOptions::plain(seed, 15, mode)
    };
    let scenario = Scenario {
        ends_partitioned: true,
        settle_ns: CONVERGENCE_TIMEOUT_NS,
        ..Scenario::draw(&options)
    };
    run_scenario(options, scenario, TraceWriter::default())
}

#[test]
fn cluster_converges_while_a_node_is_partitioned_from_other_zones() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        for seed in 1..5 {
            assert_eq!(
                run_seed(seed, mode, InjectedBugs::default()).failure_line(),
                None
            );
        }
    }
}

#[test]
fn partitioned_node_without_a_relay_is_detected() {
    let injected_bugs = InjectedBugs {
        no_relays: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    for mode in [Mode::Async, Mode::Snapshot] {
        let mut reports = (1..10).map(|seed| run_seed(seed, mode, injected_bugs));
        assert!(reports.any(|report| report.violation.is_some()), "{mode:?}");
    }
}

/// Zones of one node have no partial partition other than a cut link.
#[test]
fn cut_link_between_two_zones_is_survived_only_with_a_relay() {
    let no_relays = InjectedBugs {
        no_relays: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let run = |seed, bugs| run_on(Topology::THREE_BY_ONE, seed, Mode::Sync, bugs);

    let needs_relay = (1..40).find(|seed| run(*seed, no_relays).violation.is_some());
    let report = run(needs_relay.unwrap(), InjectedBugs::default());
    assert_eq!(report.failure_line(), None);
}
