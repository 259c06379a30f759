//! Simulator tests for splitting a keyspace's shards.

use meridian_causal::SessionVector;
use meridian_core::Error;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::read_levels::{OnReplicaBehind, ShardSession};
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, Query, Read, ReadLevel, ReadResult, Request, Response,
};
use meridian_core::catalog::{Mode, shard_of};
use meridian_core::config::{BugSwitch, InjectedBugs};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_sim::node::zone_id;
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

fn run_seed(seed: u64, mode: Mode, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        backups: ScenarioToggle::BySeed,
        caches: ScenarioToggle::BySeed,
        splits: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 30, mode)
    };
    run(options, TraceWriter::default())
}

#[test]
fn guarantees_hold_in_each_mode_across_two_splits() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        let splits_twice = |seed| {
            let report = run_seed(seed, mode, InjectedBugs::default());
            assert_eq!(report.failure_line(), None);
            report.stats.alters.splits >= 2
        };
        assert!((1..=30).any(splits_twice), "{mode:?}");
    }
}

/// Asserts that a seed from `first` on fails with the bug that `plant` turns on, and passes without it.
fn expect_detected(mode: Mode, first: u64, plant: impl Fn(&mut InjectedBugs) -> &mut BugSwitch) {
    let mut bugs = InjectedBugs::default();
    *plant(&mut bugs) = BugSwitch::ON;
    let seed = (first..first + 60).find(|seed| run_seed(*seed, mode, bugs).violation.is_some());
    let report = run_seed(seed.unwrap(), mode, InjectedBugs::default());
    assert_eq!(report.failure_line(), None);
}

#[test]
fn parent_that_merges_from_its_child_is_detected() {
    expect_detected(Mode::Async, 1, |bugs| &mut bugs.parent_merges_from_child);
}

#[test]
fn map_field_that_leaves_its_key_is_detected() {
    expect_detected(Mode::Async, 1, |bugs| &mut bugs.split_fields_by_name);
}

#[test]
fn child_that_copies_its_siblings_keys_is_detected() {
    expect_detected(Mode::Async, 1, |bugs| &mut bugs.copy_keeps_foreign_keys);
}

#[test]
fn repeated_load_that_miscounts_its_keys_is_detected() {
    expect_detected(Mode::Async, 1, |bugs| &mut bugs.load_skips_totals);
}

/// Creates an `async` keyspace with one shard, and starts to split it in two.
fn start_split(topology: Topology, bugs: InjectedBugs) -> (WanCluster, KeyspaceId) {
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, bugs);
    let spec = KeyspaceSpec {
        mode: Mode::Async,
        home: None,
        ..KeyspaceSpec::SYNC
    };
    let parent = spec.create(&mut cluster, "data").unwrap();
    let split = KeyspaceAlter {
        name: "data".to_owned(),
        request: AlterAction::Split { shards: 2 },
        local_zone: zone_id(0),
    };
    cluster.call(0, Request::from(split)).unwrap();
    (cluster, parent)
}

fn serving(cluster: &WanCluster) -> KeyspaceId {
    cluster.catalog().keyspace_named("data").unwrap().id
}

fn keys_of_second_child() -> impl Iterator<Item = String> {
    let keys = (0..10_000).map(|number| format!("k{number}"));
    keys.filter(|key| shard_of(key.as_bytes(), 2) == ShardId(1))
}

/// Writes to the keys of the second child until the parent is being sealed. Returns the last key.
fn write_until_sealing(cluster: &mut WanCluster, parent: KeyspaceId) -> String {
    let mut keys = keys_of_second_child();
    loop {
        let key = keys.next().unwrap();
        let write = put(cluster, parent, &key, "value");
        cluster.call(0, Request::from(write)).unwrap();
        cluster.run(10);
        if cluster.catalog().keyspaces[&parent]
            .alter
            .as_ref()
            .unwrap()
            .sealing
            != 0
        {
            return key;
        }
    }
}

/// Keeps the parent's last writes from the second child in the third zone for a while. Returns
/// whether that child served a read without them.
fn serves_without_last_writes(bugs: InjectedBugs) -> bool {
    let (mut cluster, parent) = start_split(Topology::THREE_BY_ONE, bugs);
    let key = write_until_sealing(&mut cluster, parent);
    cluster.intercept(|envelope| {
        let to_child = matches!(envelope.message, PeerMessage::Replication { to, .. } if to.shard == ShardId(1));
        to_child && envelope.to == 2
    });
    cluster.run(2_000);
    if serving(&cluster) == parent {
        cluster.intercept(|_| false);
        cluster.run(10_000);
    }
    let children = serving(&cluster);
    assert_ne!(children, parent);
    let read = cluster.call(2, get(children, &key, ReadLevel::Linearizable));
    value_of(&read.unwrap()).is_none()
}

#[test]
fn child_that_is_ready_before_its_parents_last_write_is_detected() {
    let bugs = InjectedBugs {
        ready_on_wrong_parent: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    assert!(serves_without_last_writes(bugs));
    assert!(!serves_without_last_writes(InjectedBugs::default()));
}

/// Only a follower can lack a write from before a split, which random schedules rarely combine with
/// a session read of that key. Such a follower serves reads only below feature level 12, which the
/// injected bug imitates.
#[test]
fn session_that_ignores_the_parent_misses_its_write_on_a_lagging_follower() {
    let one_zone = Topology {
        zones: 1,
        nodes_per_zone: 3,
    };
    let bugs = InjectedBugs {
        unfilled_replica_serves: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let (mut cluster, parent) = start_split(one_zone, bugs);
    let children = cluster.catalog().keyspaces[&parent]
        .alter
        .as_ref()
        .unwrap()
        .successor;
    let leader = (0..5_000).find_map(|_| {
        cluster.run(1);
        cluster.leader(0, children, ShardId(1))
    });
    let follower = (leader.unwrap() + 1) % 3;
    cluster.run(5);
    cluster.intercept(move |envelope| {
        let of_children = matches!(envelope.message, PeerMessage::Raft { group, .. } if group.keyspace == children);
        of_children && (envelope.to == follower || envelope.from == follower)
    });
    let key = keys_of_second_child().next().unwrap();
    let write = put(&mut cluster, parent, &key, "value");
    let Ok(Response::Written(receipt)) = cluster.call(0, Request::from(write)) else {
        panic!("the parent has rejected the write");
    };
    let mut session = SessionVector::new();
    session.join_dot(0, receipt.dot);
    cluster.run(10_000);
    assert_eq!(serving(&cluster), children);

    let mut read_with = |session: &SessionVector| {
        let read = Read {
            keyspace: children,
            level: ReadLevel::Session,
            query: Query::Get {
                key: key.clone().into(),
            },
            session: Some(Box::new(ShardSession {
                after: session.for_shard(1),
                on_behind: OnReplicaBehind::Fail,
            })),
        };
        cluster.call(follower, Request::from(read))
    };
    let Ok(Response::Read(ReadResult::Annotated(ignored))) = read_with(&session) else {
        panic!("the follower has not served the read");
    };
    assert_eq!(value_of(&Response::Read(ignored.result)), None);
    session.split(1, 2);
    assert!(matches!(read_with(&session), Err(Error::Stale { .. })));
}
