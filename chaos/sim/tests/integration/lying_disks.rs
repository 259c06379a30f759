//! Simulator tests for disks that lose synced data: the end of a journal, or everything during a restore.

use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_sim::nemesis::FaultKind;
use meridian_sim::rng::SEC;
use meridian_sim::run_result::RunResult;
use meridian_sim::scenario::{RunOptions, Scenario, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::world::World;

use crate::situations::expect_survived_among;

const SEEDS: std::ops::Range<u64> = 1..7;

/// Returns a scenario that has no random faults, apart from rare crashes.
fn quiet_scenario(options: &RunOptions) -> Scenario {
    let mut scenario = Scenario::draw(options);
    scenario.faults.weights = [0; FaultKind::ALL.len()];
    scenario.faults.set_weight(FaultKind::Crash, 1);
    scenario.faults.start_ns = scenario.duration_ns;
    Scenario {
        mixed_versions: false,
        disk_poll_ns: None,
        sole_disk_loss: None,
        lost_tail_ns: None,
        ..scenario
    }
}

fn lose_tail(seed: u64, topology: Topology, mode: Mode, injected_bugs: InjectedBugs) -> RunResult {
    let options = RunOptions {
        topology: Some(topology),
        injected_bugs,
        ..RunOptions::plain(seed, 20, mode)
    };
    let scenario = Scenario {
        lost_tail_ns: Some(6 * SEC),
        ..quiet_scenario(&options)
    };
    World::new(scenario, TraceWriter::default()).run()
}

fn lose_disk_in_restore(seed: u64, injected_bugs: InjectedBugs) -> RunResult {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        backups: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 15, Mode::Snapshot)
    };
    let scenario = Scenario {
        loses_disk_in_restore: true,
        ..quiet_scenario(&options)
    };
    World::new(scenario, TraceWriter::default()).run()
}

#[test]
fn lost_tail_of_a_minority_loses_no_acknowledged_write() {
    let clusters = [
        (Topology::THREE_BY_ONE, Mode::Sync),
        (Topology::ONE_BY_THREE, Mode::Async),
        (Topology::THREE_BY_THREE, Mode::Snapshot),
    ];
    for (seed, (topology, mode)) in SEEDS.zip(clusters.into_iter().cycle()) {
        let run = lose_tail(seed, topology, mode, InjectedBugs::default());
        assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
        assert_eq!(run.stats.tails_lost, 1, "seed {seed}");
    }
}

#[test]
fn replica_that_votes_after_a_lost_tail_is_detected() {
    let keeps_vote = InjectedBugs {
        vote_after_lost_tail: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let overlooks_loss = InjectedBugs {
        ignore_sync_mark: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    for bugs in [keeps_vote, overlooks_loss] {
        let mut runs = SEEDS.map(|seed| lose_tail(seed, Topology::THREE_BY_ONE, Mode::Sync, bugs));
        assert!(runs.any(|run| run.violation.is_some()), "{bugs:?}");
    }
}

#[test]
fn sole_replica_that_is_rolled_back_gets_a_new_incarnation_and_loses_no_replicated_write() {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        features: ScenarioToggle::Always,
        ..RunOptions::plain(1, 20, Mode::Async)
    };
    expect_survived_among(
        options,
        |scenario| scenario.sole_disk_loss.is_some(),
        |stats| stats.tails_lost > 0 && stats.requests.contains("ControlRequest", "Reincarnate"),
    );
}

#[test]
fn restore_that_loses_a_disk_ends_with_every_key() {
    let runs = SEEDS.map(|seed| lose_disk_in_restore(seed, InjectedBugs::default()));
    let mut disks_lost = 0;
    for run in runs {
        assert!(run.violation.is_none(), "{:?}", run.violation);
        disks_lost += run.stats.restore_disks_lost;
    }
    assert!(disks_lost > 0);
}

#[test]
fn restore_that_is_published_without_a_lost_shard_is_detected() {
    let bugs = InjectedBugs {
        publish_after_lost_shard: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let mut violations = SEEDS.filter_map(|seed| lose_disk_in_restore(seed, bugs).violation);
    assert!(violations.next().is_some());
}
