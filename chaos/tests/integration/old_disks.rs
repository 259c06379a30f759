//! Simulator tests for a stale disk: one that was replaced and is later put back into its node.
//!
//! They check that no read is served from the stale disk, and that data that exists only on that
//! disk is not lost. They also check that the checkers detect a node that serves from any store
//! that it finds.

use meridian_chaos::sim::nemesis::{Act, FaultKind};
use meridian_chaos::sim::rng::SEC;
use meridian_chaos::sim::scenario::{Alters, Options, Scenario, Topology};
use meridian_chaos::sim::script::Stroke;
use meridian_chaos::sim::trace::Trace;
use meridian_chaos::sim::world::{Finished, World};
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// Runs a scenario in which the only fault is that the first node's disk is removed and later put
/// back.
fn run(seed: u64, topology: Topology, mode: Mode, planted: PlantedBugs) -> Finished {
    let mut scenario = Scenario::draw(&Options {
        seed,
        seconds: 30,
        topology: Some(topology),
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    });
    scenario.faults.weights = [0; FaultKind::ALL.len()];
    scenario.faults.stage_crash = 0.0;
    let act = Act::PutBack {
        node: 0,
        after_ns: 10 * SEC,
        for_ns: 5 * SEC,
    };
    scenario.script = vec![(6 * SEC, Stroke::Act(act))];
    World::new(scenario, Trace::default()).run()
}

#[test]
fn nothing_is_read_from_an_old_disk_nor_lost_with_it() {
    let topologies = [
        (Topology::THREE_BY_ONE, Mode::Async),
        (Topology::THREE_BY_ONE, Mode::Sync),
        (Topology::ONE_BY_THREE, Mode::Async),
        (Topology::THREE_BY_THREE, Mode::Sync),
    ];
    for (seed, (topology, mode)) in (1..).zip(topologies) {
        let finished = run(seed, topology, mode, PlantedBugs::default());
        let found = finished.violation;
        assert!(found.is_none(), "{topology} {}: {found:?}", mode.name());
        assert!(finished.stats.ok > 300, "{topology} {}", mode.name());
    }
}

#[test]
fn a_node_that_serves_from_an_old_disk_is_found() {
    let planted = PlantedBugs {
        old_disk_serves: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    for topology in [Topology::THREE_BY_ONE, Topology::ONE_BY_THREE] {
        let found = run(1, topology, Mode::Async, planted).violation;
        assert_eq!(found.unwrap().check, "old-disks", "{topology}");
    }
}
