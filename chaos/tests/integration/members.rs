//! Simulator tests for nodes that are added, drained, moved and removed during a run.
//!
//! They check that all guarantees hold in each mode, and that the checkers detect injected
//! membership bugs.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --members always` runs hundreds.

use meridian_chaos::sim::nemesis::FaultKind;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: usize = 60;

fn report(seed: u64, mode: Mode, topology: Topology, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 30,
        topology: Some(topology),
        mode,
        alters: Alters::Never,
        members: Alters::Always,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of requested
/// membership changes.
fn changes(seeds: &[u64], mode: Mode, topology: Topology) -> u64 {
    let reports = seeds
        .iter()
        .map(|seed| report(*seed, mode, topology, PlantedBugs::default()));
    let changes = reports.map(|report| {
        assert_eq!(report.line(), None);
        let faults = &report.stats.faults;
        faults.get(&FaultKind::Members).copied().unwrap_or(0)
    });
    changes.sum()
}

/// Asserts that one of the `SEEDS_MAX` seeds starting at `first_seed` detects `injected_bugs`.
fn expect_found(planted: PlantedBugs, from: u64) {
    let mut seeds = (from..).take(SEEDS_MAX);
    let is_found = |seed| {
        let report = report(seed, Mode::Async, Topology::ONE_BY_FIVE, planted);
        report.violation.is_some()
    };
    assert!(seeds.any(is_found), "{SEEDS_MAX} seeds did not find it");
}

#[test]
fn a_zone_that_grows_and_shrinks_keeps_every_promise() {
    assert!(changes(&[1, 2, 3], Mode::Async, Topology::ONE_BY_FIVE) > 10);
}

#[test]
fn zones_that_grow_and_shrink_keep_every_promise_in_each_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        assert!(changes(&[1], mode, Topology::THREE_BY_THREE) > 3);
    }
}

/// Regression test for seed 151. A node was wiped after all the nodes that it had known when it
/// joined had left the cluster.
#[test]
fn a_node_that_is_emptied_joins_those_who_are_there() {
    changes(&[151], Mode::Async, Topology::ONE_BY_FIVE);
}

/// Regression test for seed 49. The leader's replica was being removed, but every remaining replica
/// was on a draining node too, so none took over the leadership.
#[test]
fn the_lead_goes_to_a_node_that_drains_where_no_other_is_left() {
    changes(&[49], Mode::Async, Topology::THREE_BY_THREE);
}

/// Regression test for seed 1091. The control group's leader had joined later than a node that was
/// requesting admission, so that node did not know the leader.
#[test]
fn a_node_is_let_in_by_a_leader_that_came_after_it() {
    changes(&[1091], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 1225. The leader was being removed, but became a target member again
/// during joint consensus. It then neither transferred leadership nor left the joint configuration.
#[test]
fn a_joint_step_ends_though_its_leader_is_wanted_again() {
    changes(&[1225], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 2415. Two of three voters had been removed and erased. The third lost
/// power before it had persisted their removal, and could not form a quorum afterwards.
#[test]
fn a_voter_that_loses_power_knows_still_that_others_have_left() {
    changes(&[2415], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 3814. A leader elected during joint consensus had the final
/// configuration in its log. That configuration removed the leader, but it continued to lead.
#[test]
fn a_leader_that_its_log_takes_out_steps_down() {
    changes(&[3814], Mode::Async, Topology::THREE_BY_THREE);
}

/// Regression test for seed 5052. A node joined, lost its disk soon afterwards, and joined again.
/// Other nodes' stale information about its first disk was treated as current.
#[test]
fn a_node_that_loses_its_disk_as_it_comes_is_a_member_in_the_end() {
    changes(&[5052], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 6583. One core of a node read from the disk just after the other core's
/// write had failed. This is a disk failure, and must not be reported as data corruption.
#[test]
fn a_disk_that_fails_is_not_taken_for_damage() {
    changes(&[6583], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 9497. A group was erased and placed on the same node again within one
/// turn. The new replica read the old log, although the corresponding data had been deleted.
#[test]
fn a_group_that_is_placed_again_where_it_is_being_erased_begins_with_nothing() {
    changes(&[9497], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 9172. A zone lost all its disks just as the keyspace became `async`, so
/// no replica remained that could admit the others to their group.
#[test]
fn a_zone_that_has_lost_all_its_disks_gets_everything_back() {
    changes(&[9172], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 9097. A mirror shard was relocated without waiting for an unreachable
/// node. That node returned with a different cut under the generation number that the mirror was
/// serving.
#[test]
fn no_two_cuts_of_a_mirror_have_one_number() {
    changes(&[9097], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 6947. Nodes that had joined later confirmed an initial member's new
/// disk as its original store, so that member voted again under its old id.
#[test]
fn a_founder_that_lost_its_disk_is_known_to_have_by_nodes_that_came_later() {
    changes(&[6947], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 70000. One of three nodes was down and another was draining. The
/// shard's only replica was left on the node that was down, which then lost its disk.
#[test]
fn a_shard_is_not_left_to_a_node_that_is_down() {
    changes(&[70_000], Mode::Async, Topology::THREE_BY_THREE);
}

/// Regression test for seed 80184. A mirror was promoted during its relocation, and the source node
/// of the relocation did not have the generation that the mirror was serving.
#[test]
fn a_mirror_that_moves_is_promoted_by_whoever_has_it() {
    changes(&[80_184], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 70027. The node that coordinates a mirror lost its disk and restarted
/// its generation numbers at 1. Other nodes already used that number for a different cut.
#[test]
fn a_holder_with_a_new_disk_uses_no_number_again() {
    changes(&[70_027], Mode::Snapshot, Topology::THREE_BY_THREE);
}

#[test]
fn a_replica_that_is_erased_too_early_is_found() {
    let planted = PlantedBugs {
        erase_before_left: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    expect_found(planted, 1);
}

#[test]
fn a_replica_id_that_is_used_twice_is_found() {
    let planted = PlantedBugs {
        reuse_replica_ids: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    expect_found(planted, 100);
}

#[test]
fn a_group_that_is_founded_anew_while_others_have_everything_is_found() {
    let planted = PlantedBugs {
        found_anew_early: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let mut seeds = (1..).take(SEEDS_MAX);
    let run = |seed| report(seed, Mode::Async, Topology::THREE_BY_THREE, planted);
    assert!(seeds.any(|seed| run(seed).violation.is_some()));
}

#[test]
fn a_mirror_that_moves_to_nodes_without_it_is_found() {
    let planted = PlantedBugs {
        mirror_moves_empty: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let mut seeds = (3..).take(SEEDS_MAX);
    let run = |seed| report(seed, Mode::Snapshot, Topology::THREE_BY_THREE, planted);
    let found = seeds.find_map(|seed| run(seed).line()).unwrap_or_default();
    assert!(found.contains("check=mirrors"), "not found: {found:?}");
}

#[test]
fn learners_that_count_in_a_majority_are_found() {
    let planted = PlantedBugs {
        count_learners: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    expect_found(planted, 315);
}
