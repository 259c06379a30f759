//! Simulator tests for a stale disk: one that was replaced and is later put back into its node.
//!
//! They check that no read is served from the stale disk, and that data that exists only on that
//! disk is not lost. They also check that the checkers detect a node that serves from any store
//! that it finds.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::fault_script::ScriptedFault;
use meridian_sim::nemesis::{FaultAction, FaultKind};
use meridian_sim::rng::SEC;
use meridian_sim::run_result::RunResult;
use meridian_sim::scenario::{RunOptions, Scenario, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::world::World;

/// Runs a scenario in which the only fault is that the first node's disk is removed and later put
/// back.
fn run_seed(seed: u64, topology: Topology, mode: Mode, injected_bugs: InjectedBugs) -> RunResult {
    let mut scenario = Scenario::draw(&RunOptions {
        topology: Some(topology),
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    });
    scenario.faults.weights = [0; FaultKind::ALL.len()];
    scenario.faults.is_aimed = false;
    let action = FaultAction::StaleDisk {
        node: 0,
        after_ns: 10 * SEC,
        for_ns: 5 * SEC,
    };
    scenario.script = vec![(6 * SEC, ScriptedFault::Fault(action))];
    World::new(scenario, TraceWriter::default()).run()
}

#[test]
fn stale_disk_causes_no_stale_reads_and_no_data_loss() {
    let topologies = [
        (Topology::THREE_BY_ONE, Mode::Async),
        (Topology::THREE_BY_ONE, Mode::Sync),
        (Topology::ONE_BY_THREE, Mode::Async),
        (Topology::THREE_BY_THREE, Mode::Sync),
    ];
    for (seed, (topology, mode)) in (1..).zip(topologies) {
        let finished = run_seed(seed, topology, mode, InjectedBugs::default());
        let violation = finished.violation;
        assert!(
            violation.is_none(),
            "{topology} {}: {violation:?}",
            mode.name()
        );
        assert!(finished.stats.ok > 300, "{topology} {}", mode.name());
    }
}

#[test]
fn node_that_serves_from_a_stale_disk_is_detected() {
    let injected_bugs = InjectedBugs {
        old_disk_serves: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    for topology in [Topology::THREE_BY_ONE, Topology::ONE_BY_THREE] {
        let violation = run_seed(1, topology, Mode::Async, injected_bugs).violation;
        assert_eq!(violation.unwrap().check, "old-disks", "{topology}");
    }
}
