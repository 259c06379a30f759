//! Tests that a request which was forwarded to a killed leader fails in time for a retry.

use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_core::error::Error;
use meridian_core::ids::{RequestId, ShardId};
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, put};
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
