//! Whole simulations in which WAN faults meet other rare events.

use meridian_core::catalog::Mode;
use meridian_core::marks::Mark;
use meridian_sim::nemesis::FaultKind;
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};

use crate::situations::expect_survived;

fn with_wan_faults() -> RunOptions {
    RunOptions {
        topology: Some(Topology::THREE_BY_THREE),
        wan: ScenarioToggle::Always,
        ..RunOptions::plain(1, 30, Mode::Sync)
    }
}

#[test]
fn read_leases_are_granted_in_runs_without_membership_changes() {
    expect_survived(with_wan_faults(), |stats| stats.read_leases > 0);
}

#[test]
fn mirrors_serve_complete_cuts_although_a_replica_has_damaged_values() {
    let options = RunOptions {
        mode: Mode::Snapshot,
        corruption: ScenarioToggle::Always,
        ..with_wan_faults()
    };
    expect_survived(options, |stats| {
        stats.damage_found > 0 && stats.mirror_reads > 0
    });
}

/// A restart notice or a slow disk moves the replica, so the checkers must not assume the initial placement.
#[test]
fn replicas_converge_after_one_has_moved_without_a_membership_change() {
    for wan in [ScenarioToggle::Always, ScenarioToggle::Never] {
        let options = RunOptions {
            wan,
            seconds: 60,
            ..with_wan_faults()
        };
        expect_survived(options, |stats| {
            stats.marks.has_reached(Mark::ReplicaMoveStarted)
        });
    }
}

#[test]
fn no_value_expires_early_while_all_nodes_keep_restarting() {
    expect_survived(with_wan_faults(), |stats| {
        stats.faults.get(&FaultKind::CrashAll) > Some(&1)
    });
}

#[test]
fn wiped_node_rejoins_while_relays_and_members_change() {
    let options = RunOptions {
        members: ScenarioToggle::Always,
        ..with_wan_faults()
    };
    expect_survived(options, |stats| {
        let marks = [Mark::WipeRecorded, Mark::RelayChanged];
        marks.into_iter().all(|mark| stats.marks.has_reached(mark))
    });
}
