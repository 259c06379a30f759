//! Tests that leaders gather or spread, and return to a node after it has lost them.

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{ControlRequest, Request};
use meridian_core::catalog::Mode;
use meridian_core::catalog::leader_layout::{LeaderChange, LeaderLayout};
use meridian_core::config::InjectedBugs;
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::{Error, Input};
use meridian_sim::node::node_id;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, put};
use meridian_sim::wan_cluster::WanCluster;

const SHARDS: u16 = 9;

const ONE_BY_THREE: Topology = Topology {
    zones: 1,
    nodes_per_zone: 3,
};

fn create(cluster: &mut WanCluster, name: &str, mode: Mode) -> KeyspaceId {
    let spec = KeyspaceSpec {
        mode,
        home: None,
        shards: SHARDS,
        ..KeyspaceSpec::SYNC
    };
    spec.create(cluster, name).unwrap()
}

fn change(cluster: &mut WanCluster, change: LeaderChange) -> Result<(), Error> {
    let id = cluster.submit(0, Request::from(ControlRequest::Leaders(change)));
    cluster.run(1_000);
    cluster.take_response(id).unwrap().map(drop)
}

fn pin(cluster: &mut WanCluster, name: &str, layout: Option<LeaderLayout>) -> Result<(), Error> {
    change(
        cluster,
        LeaderChange::Pin {
            name: name.to_owned(),
            layout,
        },
    )
}

fn report(cluster: &mut WanCluster, node: usize, is_busy: bool) {
    change(
        cluster,
        LeaderChange::Load {
            node: node_id(node),
            is_busy,
        },
    )
    .unwrap();
}

/// Starts three nodes with spread leaders, and restarts the first, which then leads nothing.
fn after_restart(topology: Topology, mode: Mode) -> (WanCluster, KeyspaceId) {
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, InjectedBugs::default());
    let keyspace = create(&mut cluster, "orders", mode);
    pin(&mut cluster, "orders", Some(LeaderLayout::Spread)).unwrap();
    cluster.run(30_000);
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

#[test]
fn new_keyspaces_gather_on_different_nodes_from_the_start() {
    let mut cluster = WanCluster::new(ONE_BY_THREE, benchmark_delay_ms, InjectedBugs::default());
    let keyspaces = ["a", "b", "c"].map(|name| create(&mut cluster, name, Mode::Async));
    let mut layouts = keyspaces.map(|keyspace| led(&cluster, keyspace));
    layouts.sort_unstable();
    assert_eq!(layouts, [[0, 0, 9], [0, 9, 0], [9, 0, 0]]);
}

#[test]
fn leaders_spread_while_any_node_is_busy_unless_they_are_pinned() {
    let mut cluster = WanCluster::new(ONE_BY_THREE, benchmark_delay_ms, InjectedBugs::default());
    let [auto, pinned] = ["auto", "pinned"].map(|name| create(&mut cluster, name, Mode::Async));
    pin(&mut cluster, "pinned", Some(LeaderLayout::Gathered)).unwrap();
    let gathered = [auto, pinned].map(|keyspace| led(&cluster, keyspace));

    report(&mut cluster, 1, true);
    report(&mut cluster, 2, true);
    report(&mut cluster, 1, false);
    write_for(&mut cluster, auto, 1, 30);
    assert_eq!(
        [led(&cluster, auto), led(&cluster, pinned)],
        [[3, 3, 3], gathered[1]]
    );

    report(&mut cluster, 2, false);
    write_for(&mut cluster, auto, 1, 30);
    assert_eq!(led(&cluster, auto), gathered[0]);
}

#[test]
fn layout_of_an_unknown_keyspace_cannot_be_pinned() {
    let mut cluster = WanCluster::new(ONE_BY_THREE, benchmark_delay_ms, InjectedBugs::default());
    assert_eq!(
        pin(&mut cluster, "absent", None),
        Err(Error::KeyspaceNotFound)
    );
}
