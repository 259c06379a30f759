//! Nodes that come, drain, move and go in a run: a few seeds of each mode keep every promise, and the bugs planted in it are found.
//!
//! Few, because this runs in a build that is hardly optimised; `kv-chaos swarm --members always` runs them by the hundred.

use meridian_chaos::sim::nemesis::FaultKind;
use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// Seeds tried for a planted bug.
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

/// Runs seeds that keep every promise; gives the number of changes that were asked for.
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

/// Some seed from one on finds a planted bug.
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

/// All nodes that it had known as it joined have left (151).
#[test]
fn a_node_that_is_emptied_joins_those_who_are_there() {
    changes(&[151], Mode::Async, Topology::ONE_BY_FIVE);
}

/// Every replica that was to stay drained as well, and nobody took the lead from one that was to leave (49).
#[test]
fn the_lead_goes_to_a_node_that_drains_where_no_other_is_left() {
    changes(&[49], Mode::Async, Topology::THREE_BY_THREE);
}

/// The leader of the control group had joined after a node that asked to be let in, which did not know it (1091).
#[test]
fn a_node_is_let_in_by_a_leader_that_came_after_it() {
    changes(&[1091], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// The leader was to leave, and was wanted again before the joint step had ended: it neither handed over nor ended it (1225).
#[test]
fn a_joint_step_ends_though_its_leader_is_wanted_again() {
    changes(&[1225], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Two of three voters had left and were erased; the third lost power before its disk knew that they had, and had no majority (2415).
#[test]
fn a_voter_that_loses_power_knows_still_that_others_have_left() {
    changes(&[2415], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Whoever was elected amid a joint step found its end in the log, by which it was no member any more, and led on (3814).
#[test]
fn a_leader_that_its_log_takes_out_steps_down() {
    changes(&[3814], Mode::Async, Topology::THREE_BY_THREE);
}

/// A node had just come, lost its disk and came again; what others had heard of its first disk was taken for news (5052).
#[test]
fn a_node_that_loses_its_disk_as_it_comes_is_a_member_in_the_end() {
    changes(&[5052], Mode::Sync, Topology::THREE_BY_THREE);
}

/// One core of a node reads while the other's write has just failed: the disk has failed, and nothing is damaged (6583).
#[test]
fn a_disk_that_fails_is_not_taken_for_damage() {
    changes(&[6583], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// A group was erased and placed here again in one turn: its log was read as it had been, over data that was gone (9497).
#[test]
fn a_group_that_is_placed_again_where_it_is_being_erased_begins_with_nothing() {
    changes(&[9497], Mode::Sync, Topology::THREE_BY_THREE);
}

/// A zone lost all its disks just as the keyspace became `async`: nobody was left to take the others in (9172).
#[test]
fn a_zone_that_has_lost_all_its_disks_gets_everything_back() {
    changes(&[9172], Mode::Sync, Topology::THREE_BY_THREE);
}

/// A node was done without while its part of a mirror moved, and came back with another cut under the number shown (9097).
#[test]
fn no_two_cuts_of_a_mirror_have_one_number() {
    changes(&[9097], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Nodes that had joined later vouched for the new disk of a founder, which voted again under its old id (6947).
#[test]
fn a_founder_that_lost_its_disk_is_known_to_have_by_nodes_that_came_later() {
    changes(&[6947], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Of three nodes one was down and another drained: the shard was left to the one that was down, and then its disk was gone (70000).
#[test]
fn a_shard_is_not_left_to_a_node_that_is_down() {
    changes(&[70_000], Mode::Async, Topology::THREE_BY_THREE);
}

/// A mirror was promoted while it moved, and the node that it was to leave did not have what was shown (80184).
#[test]
fn a_mirror_that_moves_is_promoted_by_whoever_has_it() {
    changes(&[80_184], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// The holder of a mirror lost its disk and numbered its cuts from 1 again, which other nodes knew as another cut (70027).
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
