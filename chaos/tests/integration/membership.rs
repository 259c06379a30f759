//! Simulator tests for nodes that are added, drained, moved and removed during a run.
//!
//! They check that all guarantees hold in each mode, and that the checkers detect injected
//! membership bugs.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --members always` runs hundreds.

use meridian_chaos::sim::nemesis::FaultKind;
use meridian_chaos::sim::run::RunReport;
use meridian_chaos::sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_chaos::sim::trace::TraceWriter;
use meridian_chaos::sim::wan_cluster::WanCluster;
use meridian_chaos::wan::requests::put;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::Request;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::scripted::Envelope;

use crate::recorded_seeds::run;

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: usize = 60;

fn run_seed(seed: u64, mode: Mode, topology: Topology, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(topology),
        members: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of requested
/// membership changes.
fn run_and_count_changes(seeds: &[u64], mode: Mode, topology: Topology) -> u64 {
    let reports = seeds
        .iter()
        .map(|seed| run_seed(*seed, mode, topology, InjectedBugs::default()));
    let changes = reports.map(|report| {
        assert_eq!(report.failure_line(), None);
        let faults = &report.stats.faults;
        faults.get(&FaultKind::ChangeMembers).copied().unwrap_or(0)
    });
    changes.sum()
}

/// Asserts that one of the `SEEDS_MAX` seeds starting at `first_seed` detects `injected_bugs`.
fn assert_bug_detected(injected_bugs: InjectedBugs, first_seed: u64) {
    let mut seeds = (first_seed..).take(SEEDS_MAX);
    let detects_bug = |seed| {
        let report = run_seed(seed, Mode::Async, Topology::ONE_BY_FIVE, injected_bugs);
        report.violation.is_some()
    };
    assert!(seeds.any(detects_bug), "{SEEDS_MAX} seeds did not find it");
}

#[test]
fn guarantees_hold_while_one_zone_grows_and_shrinks() {
    assert!(run_and_count_changes(&[1, 2, 3], Mode::Async, Topology::ONE_BY_FIVE) > 10);
}

#[test]
fn guarantees_hold_in_each_mode_while_zones_grow_and_shrink() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        assert!(run_and_count_changes(&[1], mode, Topology::THREE_BY_THREE) > 3);
    }
}

/// Regression test for seed 151. A node was wiped after all the nodes that it had known when it
/// joined had left the cluster.
#[test]
fn wiped_node_rejoins_through_the_current_members() {
    run_and_count_changes(&[151], Mode::Async, Topology::ONE_BY_FIVE);
}

/// Regression test for seed 49. The leader's replica was being removed, but every remaining replica
/// was on a draining node too, so none took over the leadership.
#[test]
fn leadership_transfers_to_a_draining_node_if_no_other_remains() {
    run_and_count_changes(&[49], Mode::Async, Topology::THREE_BY_THREE);
}

/// Regression test for seed 1091. A node asked to be admitted to the cluster, but did not know the
/// leader of the control group (the Raft group that stores the cluster's metadata), because that
/// leader had joined later than the node.
#[test]
fn node_is_admitted_by_a_leader_that_joined_after_it() {
    run_and_count_changes(&[1091], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 1225. A Raft leader was being removed from its group, but was added
/// back to the desired membership during joint consensus. It then neither transferred leadership
/// nor left the joint configuration.
#[test]
fn joint_consensus_ends_when_the_departing_leader_is_added_back() {
    run_and_count_changes(&[1225], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 2415. Two of three voters had been removed and erased. The third lost
/// power before it had persisted their removal, and could not form a quorum afterwards.
#[test]
fn voter_remembers_the_removal_of_other_voters_after_a_power_loss() {
    run_and_count_changes(&[2415], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 3814. A leader elected during joint consensus had the final
/// configuration in its log. That configuration removed the leader, but it continued to lead.
#[test]
fn leader_steps_down_when_its_log_removes_it() {
    run_and_count_changes(&[3814], Mode::Async, Topology::THREE_BY_THREE);
}

/// Regression test for seed 5052. A node joined, lost its disk soon afterwards, and joined again.
/// Other nodes' stale information about its first disk was treated as current.
#[test]
fn node_that_loses_its_disk_while_joining_eventually_becomes_a_member() {
    run_and_count_changes(&[5052], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 6583. One core (worker thread) of a node read from the disk just after
/// a write by the node's other core had failed. This is a disk failure, and must not be reported as
/// data corruption.
#[test]
fn disk_failure_is_not_mistaken_for_corruption() {
    run_and_count_changes(&[6583], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 9497. A replica was erased and placed on the same node again within one
/// iteration of the event loop. The new replica read the old Raft log, although the corresponding
/// data had been deleted.
#[test]
fn replica_placed_on_a_node_that_is_erasing_it_starts_empty() {
    run_and_count_changes(&[9497], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 9172. A zone lost all its disks just as the keyspace became `async`, so
/// no replica remained that could admit the others to their group.
#[test]
fn zone_that_lost_all_its_disks_recovers_all_data() {
    run_and_count_changes(&[9172], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 9097. A shard of a mirror was moved between nodes without waiting for
/// an unreachable node. That node returned with a different snapshot under the snapshot number
/// (generation) that the mirror was serving.
#[test]
fn different_cuts_of_a_mirror_never_share_a_generation_number() {
    run_and_count_changes(&[9097], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 6947. One of the cluster's initial nodes lost its disk. Nodes that had
/// joined later mistook its new disk for the original one, so it voted again under its old id.
#[test]
fn nodes_that_joined_later_detect_the_disk_loss_of_an_initial_member() {
    run_and_count_changes(&[6947], Mode::Sync, Topology::THREE_BY_THREE);
}

/// Regression test for seed 70000. One of three nodes was down and another was draining. The
/// shard's only replica was left on the node that was down, which then lost its disk.
#[test]
fn only_replica_of_a_shard_is_not_left_on_a_node_that_is_down() {
    run_and_count_changes(&[70_000], Mode::Async, Topology::THREE_BY_THREE);
}

/// Regression test for seed 80184. A mirror was promoted to home zone while it was being moved
/// between nodes, and the node that it was moving from did not have the snapshot that the mirror
/// was serving.
#[test]
fn relocating_mirror_is_promoted_from_the_node_that_has_its_data() {
    run_and_count_changes(&[80_184], Mode::Snapshot, Topology::THREE_BY_THREE);
}

/// Regression test for seed 70027. The node that numbers a mirror's snapshots (generations) lost
/// its disk, and started again at 1. Other nodes already used that number for a different snapshot.
#[test]
fn mirror_coordinator_with_a_new_disk_reuses_no_generation_number() {
    run_and_count_changes(&[70_027], Mode::Snapshot, Topology::THREE_BY_THREE);
}

#[test]
fn replica_erased_too_early_is_detected() {
    let injected_bugs = InjectedBugs {
        erase_before_removal: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_bug_detected(injected_bugs, 1);
}

#[test]
fn reused_replica_id_is_detected() {
    let injected_bugs = InjectedBugs {
        reuse_replica_ids: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert_bug_detected(injected_bugs, 100);
}

#[test]
fn group_recreated_while_other_replicas_have_its_data_is_detected() {
    let injected_bugs = InjectedBugs {
        recreate_group_early: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut seeds = (1..).take(SEEDS_MAX);
    let run = |seed| run_seed(seed, Mode::Async, Topology::THREE_BY_THREE, injected_bugs);
    assert!(seeds.any(|seed| run(seed).violation.is_some()));
}

#[test]
fn mirror_relocated_to_nodes_without_its_data_is_detected() {
    let injected_bugs = InjectedBugs {
        mirror_moves_empty: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut seeds = (3..).take(SEEDS_MAX);
    let run = |seed| {
        run_seed(
            seed,
            Mode::Snapshot,
            Topology::THREE_BY_THREE,
            injected_bugs,
        )
    };
    let line = seeds
        .find_map(|seed| run(seed).failure_line())
        .unwrap_or_default();
    assert!(line.contains("check=mirrors"), "not found: {line:?}");
}

/// Returns whether a write is acknowledged that only the leader and a learner can store. Fewer than one
/// random schedule in a hundred loses such a write.
fn is_acknowledged_with_a_learner(count_learners: BugSwitch) -> bool {
    let bugs = InjectedBugs {
        count_learners,
        ..InjectedBugs::default()
    };
    let mut cluster = WanCluster::new(Topology::ONE_BY_THREE, |_, _| 0, bugs);
    let keyspace = KeyspaceId::DEFAULT;
    let leader = cluster.leader(0, keyspace, ShardId(0)).unwrap();
    let (voter, learner) = ((leader + 1) % 3, (leader + 2) % 3);
    let cut_off = move |node| {
        move |envelope: &Envelope| {
            envelope.to == node
                && matches!(&envelope.message, PeerMessage::Raft { group, .. } if group.keyspace == keyspace)
        }
    };

    cluster.intercept(cut_off(learner));
    cluster.wipe(learner);
    cluster.run(10_000);
    cluster.intercept(cut_off(voter));

    let write = put(&mut cluster, keyspace, "k", "v");
    let id = cluster.submit(leader, Request::from(write));
    matches!(cluster.await_response(id, 3_000), Some(Ok(_)))
}

#[test]
fn learner_does_not_count_toward_a_quorum() {
    assert!(!is_acknowledged_with_a_learner(BugSwitch::default()));
    assert!(is_acknowledged_with_a_learner(BugSwitch::ON));
}
