//! Tests that leaders return to a node after it has lost them.

use meridian_core::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::Request;
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_sim::node::node_id;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, put};
use meridian_sim::wan_cluster::WanCluster;

const SHARDS: u16 = 9;

const ONE_BY_THREE: Topology = Topology {
    zones: 1,
    nodes_per_zone: 3,
};

/// Starts three nodes, and restarts the first, which then leads nothing.
fn after_restart(topology: Topology, mode: Mode) -> (WanCluster, KeyspaceId) {
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, InjectedBugs::default());
    let spec = KeyspaceSpec {
        mode,
        home: None,
        shards: SHARDS,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "orders").unwrap();
    assert_eq!(led(&cluster, keyspace), [3, 3, 3]);

    cluster.stop(0);
    cluster.run(5_000);
    cluster.start(0);
    cluster.run(1_000);
    assert_eq!(led(&cluster, keyspace)[0], 0);
    (cluster, keyspace)
}

fn led(cluster: &WanCluster, keyspace: KeyspaceId) -> [usize; 3] {
    let leaders = || (0..SHARDS).map(|shard| cluster.leader(1, keyspace, ShardId(shard)));
    [0, 1, 2].map(|node| leaders().filter(|leader| *leader == Some(node)).count())
}

/// Writes through `node` for `seconds`. A write may be redirected, but its outcome is never unknown.
fn write_for(cluster: &mut WanCluster, keyspace: KeyspaceId, node: usize, seconds: u64) {
    for number in 0..seconds * 100 {
        let write = put(cluster, keyspace, &format!("key{}", number % 97), "1");
        let id = cluster.submit(node, Request::from(write));
        cluster.run(10);
        if let Some(Err(error)) = cluster.take_response(id) {
            assert!(
                error.is_retryable() && error.effect() == EffectStatus::None,
                "{error:?}"
            );
        }
    }
    check(cluster).unwrap();
}

#[test]
fn leaders_rebalance_under_load_within_half_a_minute_and_then_stay() {
    let (mut cluster, keyspace) = after_restart(ONE_BY_THREE, Mode::Async);
    write_for(&mut cluster, keyspace, 1, 30);
    assert_eq!(led(&cluster, keyspace), [3, 3, 3]);

    let elections = cluster.script.elections;
    cluster.run(45_000);
    assert_eq!(cluster.script.elections, elections);
}

#[test]
fn leaders_of_an_idle_sync_keyspace_return_to_their_zone() {
    let (mut cluster, keyspace) = after_restart(Topology::THREE_BY_ONE, Mode::Sync);
    cluster.run(30_000);
    assert_eq!(led(&cluster, keyspace), [3, 3, 3]);
}

#[test]
fn balance_does_not_compete_with_the_zone_that_writes() {
    let (mut cluster, keyspace) = after_restart(Topology::THREE_BY_ONE, Mode::Sync);
    write_for(&mut cluster, keyspace, 2, 45);

    let elections = cluster.script.elections;
    write_for(&mut cluster, keyspace, 2, 45);
    assert_eq!(cluster.script.elections, elections);
}

#[test]
fn node_that_is_about_to_stop_gets_no_leaders_back() {
    let (mut cluster, keyspace) = after_restart(ONE_BY_THREE, Mode::Async);
    for node in 0..3 {
        let condition = NodeCondition::Stopping;
        cluster.input(
            node,
            Input::NodeCondition {
                node: node_id(0),
                condition,
            },
        );
    }
    cluster.run(45_000);
    assert_eq!(led(&cluster, keyspace)[0], 0);
}
