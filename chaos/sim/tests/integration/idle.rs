//! Tests that resting shards pass the `idle` scenario, that its checks can fail, and that rest saves traffic.

use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, ScenarioKind, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms};
use meridian_sim::wan_cluster::WanCluster;

/// Returns the check that a seed fails, if any. Every group has three replicas.
fn failed_check(mode: Mode, seed: u64, bug: Option<InjectedBug>) -> Option<&'static str> {
    let topology = if mode == Mode::Sync {
        Topology::THREE_BY_ONE
    } else {
        Topology::THREE_BY_THREE
    };
    let options = RunOptions {
        topology: Some(topology),
        kind: ScenarioKind::Idle,
        injected_bugs: bug.map(InjectedBug::switches).unwrap_or_default(),
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
        .violation
        .map(|violation| violation.check)
}

/// Asserts that an early seed fails `check` with `bug`, and passes without it.
fn assert_detected(mode: Mode, bug: InjectedBug, check: &str) {
    let seed = (1..=60).find(|seed| failed_check(mode, *seed, Some(bug)) == Some(check));
    assert_eq!(failed_check(mode, seed.unwrap(), None), None);
}

#[test]
fn election_timer_that_starts_at_the_wake_up_is_detected() {
    assert_detected(
        Mode::Async,
        InjectedBug::WakeResetsElectionTimer,
        "failover",
    );
}

#[test]
fn pulses_that_hide_a_restart_are_detected() {
    assert_detected(Mode::Sync, InjectedBug::PulseIgnoresBoot, "failover");
}

#[test]
fn pulses_that_hide_a_stalled_disk_are_detected() {
    assert_detected(Mode::Sync, InjectedBug::PulseDuringDiskStall, "failover");
}

#[test]
fn read_that_pulses_confirm_is_detected() {
    assert_detected(Mode::Snapshot, InjectedBug::PulseConfirmsRead, "linear");
}

#[test]
fn follower_that_is_left_behind_is_detected() {
    assert_detected(Mode::Async, InjectedBug::RestWithFollowerBehind, "lag");
}

#[test]
fn rest_beyond_an_expiry_is_detected() {
    assert_detected(Mode::Sync, InjectedBug::RestPastExpiry, "expiry");
}

#[test]
fn resting_shard_sends_less_than_one_message_per_second_to_each_zone() {
    for mode in [Mode::Sync, Mode::Async] {
        let mut cluster = WanCluster::new(
            Topology::THREE_BY_ONE,
            benchmark_delay_ms,
            InjectedBugs::default(),
        );
        let spec = KeyspaceSpec {
            mode,
            home: None,
            shards: 256,
            ..KeyspaceSpec::SYNC
        };
        spec.create(&mut cluster, "data").unwrap();
        cluster.run(10_000);

        cluster.script.traffic.clear();
        cluster.run(20_000);
        let per_s = cluster.script.traffic[&(0, 1)].messages / 20;
        assert!(per_s < 256, "{mode:?}: {per_s} messages per second");
    }
}
