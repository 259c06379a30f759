//! Tests that every zone keeps serving on long links and while a link is cut.

use meridian_core::api::request::{LocalRequest, ReadLevel, Request};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, get, put};
use meridian_sim::wan_cluster::WanCluster;

/// Keys that cover all three shards.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Starts three zones with a `sync` keyspace, of which each leads one shard.
fn start(topology: Topology, bugs: InjectedBugs) -> (WanCluster, KeyspaceId) {
    let mut cluster = WanCluster::new(topology, benchmark_delay_ms, bugs);
    let spec = KeyspaceSpec {
        home: None,
        shards: 3,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "orders").unwrap();
    (cluster, keyspace)
}

fn transaction(cluster: &mut WanCluster, keyspace: KeyspaceId) -> Request {
    let writes = KEYS.map(|key| put(cluster, keyspace, key, "1"));
    let op_id = writes[0].op_id;
    let then = writes.map(|write| TransactionAction::Write {
        key: write.key,
        content: write.content,
        intent: write.intent,
        expires_at_ms: None,
    });
    Request::from(Transaction {
        keyspace,
        op_id,
        compare: Vec::new(),
        then: then.into(),
        otherwise: Vec::new(),
    })
}

/// Checks that `node` serves puts, reads, a transaction on all shards and a view.
fn check_serving(
    cluster: &mut WanCluster,
    keyspace: KeyspaceId,
    node: usize,
) -> Result<(), String> {
    let mut requests = Vec::new();
    for key in KEYS {
        requests.push(put(cluster, keyspace, key, "1").into());
        requests.push(get(keyspace, key, ReadLevel::Linearizable));
    }
    requests.push(transaction(cluster, keyspace));
    requests.push(LocalRequest::ViewOpen { keyspace }.into());

    for request in requests {
        let mut result = cluster.call(node, Request::clone(&request));
        if matches!(result, Err(Error::NotLeader { .. })) {
            // Leaders move to the zone that reaches both others, and a client retries meanwhile.
            cluster.run(500);
            result = cluster.call(node, Request::clone(&request));
        }
        result.map_err(|error| format!("node {node}: {error:?} for {request:?}"))?;
    }

    // The next transaction would conflict with this one's locks.
    cluster.run(2_000);
    check(cluster)
}

#[test]
fn every_zone_serves_at_a_round_trip_of_500_ms_also_after_the_loss_of_a_zone() {
    let run = |bugs| {
        let (mut cluster, keyspace) = start(Topology::THREE_BY_ONE, bugs);
        cluster.script.delay_ms = |_, _| 250;
        cluster.run(10_000);
        (0..3).try_for_each(|node| check_serving(&mut cluster, keyspace, node))?;

        cluster.stop(0);
        cluster.run(6_000);
        (1..3).try_for_each(|node| check_serving(&mut cluster, keyspace, node))
    };

    run(InjectedBugs::default()).unwrap();
    run(InjectedBug::IgnoreLinkDelays.switches()).unwrap_err();
}

#[test]
fn every_zone_serves_within_ten_seconds_of_a_cut_link_in_any_direction() {
    let run = |cut: &'static [(usize, usize)], bugs| {
        let (mut cluster, keyspace) = start(Topology::THREE_BY_ONE, bugs);
        cluster.intercept(move |envelope| cut.contains(&(envelope.from, envelope.to)));
        cluster.run(10_000);

        let served = (0..3).try_for_each(|node| check_serving(&mut cluster, keyspace, node));
        served.map_err(|error| format!("{cut:?} is cut: {error}"))
    };

    for cut in [&[(0, 1), (1, 0)][..], &[(0, 2)], &[(2, 1)]] {
        run(cut, InjectedBugs::default()).unwrap();
    }
    run(&[(0, 1), (1, 0)], InjectedBug::NoDetours.switches()).unwrap_err();
}

/// The links never fail and recover at the same instant, which must not pass for one cut link.
#[test]
fn zone_that_is_partitioned_again_rejects_a_put_within_a_second() {
    for partition_ms in [1_700, 2_000, 2_300, 2_600] {
        let (mut cluster, _) = start(Topology::THREE_BY_ONE, InjectedBugs::default());
        let keyspace = KeyspaceSpec::SYNC.create(&mut cluster, "home").unwrap();
        let partition = |cluster: &mut WanCluster| {
            cluster.intercept(|envelope| (envelope.from == 0) != (envelope.to == 0));
        };

        partition(&mut cluster);
        cluster.run(partition_ms);
        cluster.intercept(|envelope| matches!((envelope.from, envelope.to), (0, 2) | (2, 0)));
        cluster.run(600);
        cluster.intercept(|_| false);
        cluster.run(3_000);

        partition(&mut cluster);
        let write = put(&mut cluster, keyspace, "a", "1");
        let id = cluster.submit(0, Request::from(write));
        let response = cluster.await_response(id, 1_000);
        assert!(
            matches!(response, Some(Err(_))),
            "{partition_ms}: {response:?}"
        );
    }
}

#[test]
fn mirror_zone_opens_a_forwarded_view_on_short_and_long_links() {
    let mut cluster = WanCluster::new(
        Topology::THREE_BY_ONE,
        benchmark_delay_ms,
        InjectedBugs::default(),
    );
    let spec = KeyspaceSpec {
        mode: Mode::Snapshot,
        shards: 3,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "prices").unwrap();
    let open = || Request::from(LocalRequest::ViewOpen { keyspace });

    cluster.call(2, open().with_forwarding(true)).unwrap();
    cluster.script.delay_ms = |_, _| 250;
    cluster.run(5_000);
    cluster.call(2, open().with_forwarding(true)).unwrap();
    cluster.call(2, open()).unwrap_err();
}
