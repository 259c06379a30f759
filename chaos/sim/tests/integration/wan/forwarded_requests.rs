//! Tests that a forwarded request gets its response in time, although a node was killed.

use meridian_core::api::request::{KeyspaceChange, KeyspaceCreate, Response, Write};
use meridian_core::catalog::{AckRequirement, Mode, Policy};
use meridian_core::config::InjectedBugs;
use meridian_core::error::Error;
use meridian_core::ids::{RequestId, ShardId};
use meridian_sim::node::zone_id;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, put};
use meridian_sim::wan_cluster::WanCluster;

const TIMEOUT_MS: u64 = 20_000;

/// Returns a cluster in which a follower has just received a put, with the leader and the id of the request.
fn forward_put(before: impl Fn(&mut WanCluster, usize)) -> (WanCluster, usize, RequestId) {
    let mut cluster = WanCluster::new(Topology::ONE_BY_THREE, |_, _| 1, InjectedBugs::default());
    let spec = KeyspaceSpec {
        mode: Mode::Async,
        home: None,
        shards: 1,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "shop").unwrap();
    cluster.run(5_000);

    let leader = cluster.leader(0, keyspace, ShardId(0)).unwrap();
    let write = put(&mut cluster, keyspace, "key", "value");
    before(&mut cluster, leader);
    let id = cluster.send_within((leader + 1) % 3, write, TIMEOUT_MS);
    (cluster, leader, id)
}

#[test]
fn request_to_a_leader_that_restarts_fails_when_the_node_is_back() {
    for down_ms in [100, 1_500] {
        let (mut cluster, leader, id) = forward_put(|cluster, leader| cluster.stop(leader));
        cluster.run(down_ms);
        cluster.start(leader);

        let response = cluster.await_response(id, 500);
        assert!(
            matches!(response, Some(Err(Error::OutcomeUnknown { .. }))),
            "{down_ms}: {response:?}"
        );
    }
}

#[test]
fn request_to_a_killed_leader_fails_with_the_election() {
    let (mut cluster, _, id) = forward_put(|cluster, leader| cluster.stop(leader));

    let response = cluster.await_response(id, 2_000);
    assert!(
        matches!(response, Some(Err(Error::OutcomeUnknown { .. }))),
        "{response:?}"
    );
}

#[test]
fn request_to_a_running_leader_outlasts_the_restart_of_another_node() {
    let (mut cluster, _, id) = forward_put(|cluster, leader| cluster.restart((leader + 2) % 3));

    assert!(matches!(cluster.await_response(id, 2_000), Some(Ok(_))));
}

/// Returns a cluster with a put for a keyspace with `ack = all`, which the first node leads.
fn put_for_all_zones() -> (WanCluster, Write) {
    let bugs = InjectedBugs::default();
    let mut cluster = WanCluster::new(Topology::THREE_BY_ONE, benchmark_delay_ms, bugs);
    let create = KeyspaceCreate {
        name: "ledger".to_owned(),
        shards: Some(1),
        policy: Policy {
            mode: Mode::Sync,
            home: Some(zone_id(0)),
            ack: AckRequirement::All,
            ..Policy::default()
        },
        local_zone: zone_id(0),
    };
    let Ok(Response::KeyspaceCreated(keyspace)) = cluster.call(0, KeyspaceChange::create(create))
    else {
        panic!("the keyspace must be created");
    };
    cluster.run(10_000);

    assert_eq!(cluster.leader(0, keyspace, ShardId(0)), Some(0));
    let write = put(&mut cluster, keyspace, "key", "value");
    (cluster, write)
}

#[test]
fn write_in_progress_reports_the_zone_that_was_lost() {
    let (mut cluster, write) = put_for_all_zones();
    cluster.stop(2);

    let mut attempts = (0..4).map(|_| cluster.call(1, write.clone()));
    let outcome = attempts.find(|result| !matches!(result, Err(Error::OutcomeUnknown { .. })));
    assert!(
        matches!(outcome, Some(Err(Error::LevelNotReached { need: 3, .. }))),
        "{outcome:?}"
    );
}

#[test]
fn write_in_progress_outlasts_the_restart_of_a_zone() {
    let (mut cluster, write) = put_for_all_zones();
    cluster.stop(2);
    let id = cluster.send(1, write.clone());
    cluster.run(500);
    cluster.start(2);

    let first = cluster.await_response(id, 1_000).unwrap();
    assert!(
        matches!(first, Ok(_) | Err(Error::OutcomeUnknown { .. })),
        "{first:?}"
    );
    cluster.call(1, write).unwrap();
}
