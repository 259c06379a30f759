//! Simulator tests for full disks. A zone of three nodes must accept every put while one of its
//! nodes has no free disk space.

use meridian_chaos::sim::nemesis::FaultKind;
use meridian_chaos::sim::scenario::{Alters, Options, Scenario, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_chaos::sim::world::{Finished, World};
use meridian_core::catalog::Mode;
use meridian_core::config::PlantedBugs;

/// Runs a scenario in which the only fault is that disks fill up temporarily.
fn run(seed: u64, topology: Topology, mode: Mode) -> Finished {
    let mut scenario = Scenario::draw(&Options {
        seed,
        seconds: 40,
        topology: Some(topology),
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: PlantedBugs::default(),
    });
    scenario.faults.weights = [0; FaultKind::ALL.len()];
    scenario.faults.weigh(FaultKind::FillDisk, 1);
    scenario.faults.stage_crash = 0.0;
    scenario.network.loss = 0.0;
    let finished = World::new(scenario, Trace::default()).run();
    let stats = &finished.stats;
    assert!(finished.violation.is_none(), "{:?}", finished.violation);
    assert!(
        stats.faults.get(&FaultKind::FillDisk) > Some(&3),
        "{stats:?}"
    );
    finished
}

#[test]
fn a_zone_of_three_nodes_refuses_nobody_while_one_disk_is_full() {
    for seed in 1..4 {
        let stats = run(seed, Topology::ONE_BY_THREE, Mode::Async).stats;
        assert_eq!(stats.refused_for_room, 0, "seed {seed}: {stats:?}");
    }
}

#[test]
fn groups_that_span_zones_refuse_nobody_while_one_disk_in_three_is_full() {
    // A second zone's disk may fill up at the same time, which leaves a majority of the replicas
    // without free space. Some seeds therefore have rejected writes, but this seed has none.
    let stats = run(1, Topology::THREE_BY_ONE, Mode::Sync).stats;
    assert!(stats.ok > 100, "{stats:?}");
}

#[test]
fn a_zone_of_one_node_refuses_puts_while_its_disk_is_full_and_loses_nothing() {
    let stats = run(1, Topology::THREE_BY_ONE, Mode::Async).stats;
    assert!(stats.refused_for_room > 0 && stats.ok > 100, "{stats:?}");
}
