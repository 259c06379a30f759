//! Tests that the checks of the `feed` scenario can fail, and that `--history` is kept within its limits.

use meridian_core::api::request::{
    KeyspaceChange, Query, Read, ReadLevel, ReadResult, Request, Response,
};
use meridian_core::api::watch::{ChangesQuery, ChangesRequest, WatchResult};
use meridian_core::catalog::Mode;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::config::{ConfigurableLimits, InjectedBugs};
use meridian_core::ids::KeyspaceId;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, ScenarioKind, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{KeyspaceSpec, put};
use meridian_sim::wan_cluster::WanCluster;

fn failed_check(seed: u64, bug: Option<InjectedBug>) -> Option<&'static str> {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        kind: ScenarioKind::Feed,
        injected_bugs: bug.map(InjectedBug::switches).unwrap_or_default(),
        ..RunOptions::plain(seed, 30, Mode::Async)
    };
    run(options, TraceWriter::default())
        .violation
        .map(|violation| violation.check)
}

/// Asserts that an early seed fails `check` with `bug`, and passes without it.
fn assert_detected(bug: InjectedBug, check: &str) {
    let seed = (1..=20).find(|seed| failed_check(*seed, Some(bug)) == Some(check));
    assert_eq!(failed_check(seed.unwrap(), None), None);
}

fn assert_passes(seed: u64, mode: Mode) {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        kind: ScenarioKind::Feed,
        ..RunOptions::plain(seed, 60, mode)
    };
    let violation = run(options, TraceWriter::default()).violation;
    assert!(violation.is_none(), "{violation:?}");
}

#[test]
fn cursor_keeps_naming_a_successor_whose_writes_reach_the_old_group() {
    assert_passes(1_351_078, Mode::Async);
}

#[test]
fn successor_that_restarts_after_it_is_filled_keeps_its_history() {
    assert_passes(1_351_018, Mode::Sync);
}

#[test]
fn write_that_is_skipped_at_a_change_of_zone_is_detected() {
    assert_detected(InjectedBug::MoveSkipsWrite, "feed-skip");
}

#[test]
fn write_that_is_repeated_at_a_change_of_zone_is_detected() {
    assert_detected(InjectedBug::MoveRepeatsWrite, "feed-repeat");
}

#[test]
fn write_that_is_skipped_at_a_split_is_detected() {
    assert_detected(InjectedBug::SplitDropsEntry, "feed-skip");
}

#[test]
fn write_that_is_repeated_at_a_split_is_detected() {
    assert_detected(InjectedBug::SplitRepeatsWrite, "feed-repeat");
}

#[test]
fn stale_state_after_a_change_of_zone_is_detected() {
    assert_detected(InjectedBug::MoveKeepsStaleState, "feed-contents");
}

#[test]
fn stale_state_after_a_change_of_the_conflict_policy_is_detected() {
    assert_detected(InjectedBug::PolicyKeepsStaleState, "feed-contents");
}

#[test]
fn history_that_a_retirement_discards_is_detected() {
    assert_detected(InjectedBug::RetirementDropsHistory, "feed-gap");
}

#[test]
fn retry_with_other_keys_that_commits_again_is_detected() {
    assert_detected(InjectedBug::AnchorByFirstKey, "retry");
}

/// Creates one shard with a minute of history, on nodes that otherwise keep none, and writes 1 kB each second for `seconds`.
fn written_for(seconds: u64, catch_up_bytes: u64) -> (WanCluster, KeyspaceId) {
    let bounds = ConfigurableLimits {
        watch_bytes: 0,
        catch_up_bytes,
        ..WanCluster::default_bounds()
    };
    let mut cluster = WanCluster::with_bounds(
        Topology::THREE_BY_ONE,
        |_, _| 1,
        InjectedBugs::default(),
        bounds,
    );
    let keyspace = KeyspaceSpec::SYNC.create(&mut cluster, "data").unwrap();
    let settings = KeyspaceSettings {
        history_ms: Some(60_000),
        ..KeyspaceSettings::default()
    };
    cluster
        .call(0, KeyspaceChange::of_settings("data", settings))
        .unwrap();
    cluster.run(1_000);

    for _ in 0..seconds {
        let write = put(&mut cluster, keyspace, "key", vec![7; 1_000]);
        cluster.call(0, write).unwrap();
        cluster.run(1_000);
    }
    (cluster, keyspace)
}

/// Returns the age of the oldest retained change, in seconds.
fn reach_s(cluster: &mut WanCluster, keyspace: KeyspaceId) -> Option<u64> {
    let group = cluster.catalog().keyspaces[&keyspace].groups[0].id;
    let query = Query::Changes(Box::new(ChangesQuery {
        group,
        request: ChangesRequest::Oldest,
    }));
    let read = Read {
        keyspace,
        level: ReadLevel::Eventual,
        query,
        session: None,
    };
    let response = cluster.call(0, Request::from(read)).unwrap();
    let page = if let Response::Read(ReadResult::Changes(WatchResult::Feed(page))) = response {
        Some(page)
    } else {
        None
    };
    page.unwrap()
        .first_logged_ms
        .map(|logged_ms| (cluster.clock(0).wall_ms - logged_ms) / 1_000)
}

#[test]
fn history_is_kept_for_its_length_and_then_discarded_without_further_writes() {
    let (mut cluster, keyspace) = written_for(100, 1 << 30);
    let reach = reach_s(&mut cluster, keyspace).unwrap();
    assert!((58..=66).contains(&reach), "{reach}");

    cluster.run(70_000);
    assert_eq!(reach_s(&mut cluster, keyspace), None);
}

#[test]
fn history_ends_at_its_share_of_the_disk_budget() {
    let (mut cluster, keyspace) = written_for(50, 40_000);
    let reach = reach_s(&mut cluster, keyspace).unwrap();
    assert!((14..=21).contains(&reach), "{reach}");
}
