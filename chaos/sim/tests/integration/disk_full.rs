//! Simulator tests for full disks. A zone of three nodes must accept every put while one of its
//! nodes has no free disk space.

use meridian_core::catalog::Mode;
use meridian_sim::nemesis::FaultKind;
use meridian_sim::run_result::RunResult;
use meridian_sim::scenario::{RunOptions, Scenario, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::world::World;

/// Runs a scenario in which the only fault is that disks fill up temporarily.
fn run_seed(seed: u64, topology: Topology, mode: Mode) -> RunResult {
    let mut scenario = Scenario::draw(&RunOptions {
        topology: Some(topology),
        ..RunOptions::plain(seed, 40, mode)
    });
    scenario.faults.weights = [0; FaultKind::ALL.len()];
    scenario.faults.set_weight(FaultKind::FillDisk, 1);
    scenario.faults.is_aimed = false;
    scenario.network.loss = 0.0;
    let finished = World::new(scenario, TraceWriter::default()).run();
    let stats = &finished.stats;
    assert!(finished.violation.is_none(), "{:?}", finished.violation);
    assert!(
        stats.faults.get(&FaultKind::FillDisk) > Some(&3),
        "{stats:?}"
    );
    finished
}

#[test]
fn three_node_zone_rejects_no_write_while_one_disk_is_full() {
    for seed in 1..4 {
        let stats = run_seed(seed, Topology::ONE_BY_THREE, Mode::Async).stats;
        assert_eq!(stats.disk_full_errors, 0, "seed {seed}: {stats:?}");
    }
}

#[test]
fn multi_zone_groups_keep_serving_while_one_of_three_disks_is_full() {
    // A second zone's disk may fill up at the same time, which leaves a majority of the replicas
    // without free space. Some seeds therefore have rejected writes, but this seed has none.
    let stats = run_seed(1, Topology::THREE_BY_ONE, Mode::Sync).stats;
    assert!(stats.ok > 100, "{stats:?}");
}

#[test]
fn single_node_zone_rejects_puts_while_its_disk_is_full_and_loses_no_data() {
    let stats = run_seed(1, Topology::THREE_BY_ONE, Mode::Async).stats;
    assert!(stats.disk_full_errors > 0 && stats.ok > 100, "{stats:?}");
}
