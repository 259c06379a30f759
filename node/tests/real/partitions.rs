//! Tests of how nodes report unreachable peers: a zone that is partitioned in one or both
//! directions, and a node that is down or removed.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::nodes_client::NodesClient;

use crate::cluster::{Cluster, eventually};

const ALL: [usize; 3] = [0, 1, 2];

async fn status(cluster: &Cluster, node: usize) -> admin::StatusResponse {
    let mut operator = cluster.admin(node).await;
    let status = operator.status(admin::StatusRequest {}).await;
    status.unwrap().into_inner()
}

pub(crate) async fn block(cluster: &Cluster, from: &str, to: &str, one_way: bool) {
    for node in ALL {
        let request = admin::FaultBlockRequest {
            from: from.to_owned(),
            to: to.to_owned(),
            one_way,
        };
        cluster
            .admin(node)
            .await
            .fault_block(request)
            .await
            .unwrap();
    }
}

/// Polls until `node` reports exactly the `expected` peers as unreachable.
async fn expect_unreachable(cluster: &Cluster, node: usize, expected: &[&str]) {
    let result = eventually(async || {
        let peers = status(cluster, node).await.peers;
        let unreachable = peers.into_iter().filter(|peer| peer.silent_ms > 0);
        let unreachable: Vec<String> = unreachable.map(|peer| peer.node).collect();
        if unreachable == expected {
            Ok(())
        } else {
            Err(unreachable)
        }
    });
    let last = result.await;
    last.unwrap_or_else(|last| panic!("n{} does not hear {last:?}", node + 1));
}

/// Polls until the other zones have confirmed to the first node that they have all of its writes.
async fn expect_no_backlog(cluster: &Cluster) {
    let result = eventually(async || {
        let backlog = status(cluster, 0).await.waiting;
        let has_all = |zone: &admin::ZoneWaiting| zone.entries == 0 && zone.untold_shards == 0;
        if backlog.iter().all(has_all) {
            Ok(())
        } else {
            Err(backlog)
        }
    });
    assert_eq!(result.await, Ok(()));
}

#[tokio::test]
async fn partition_is_reported_on_both_sides_with_the_replication_backlog() {
    let mut cluster = Cluster::start(&[1, 1, 1], &["--allow-fault-injection"]);
    for node in ALL {
        expect_unreachable(&cluster, node, &[]).await;
    }
    cluster.put(0, "k", "0").await.unwrap();
    expect_no_backlog(&cluster).await;
    block(&cluster, "a", "b", false).await;
    block(&cluster, "a", "c", false).await;
    cluster.put(0, "k", "1").await.unwrap();
    expect_unreachable(&cluster, 0, &["n2", "n3"]).await;
    expect_unreachable(&cluster, 1, &["n1"]).await;
    expect_unreachable(&cluster, 2, &["n1"]).await;
    let backlog = status(&cluster, 0).await.waiting;
    let backlog = backlog
        .iter()
        .map(|backlog| (&*backlog.zone, backlog.entries));
    assert_eq!(backlog.collect::<Vec<_>>(), [("b", 1), ("c", 1)]);
    for node in ALL {
        let heal = admin::FaultHealRequest::default();
        cluster.admin(node).await.fault_heal(heal).await.unwrap();
    }
    cluster.expect(&ALL, "k", &["1"]).await;
    cluster.kill(2);
    expect_unreachable(&cluster, 0, &["n3"]).await;
    expect_unreachable(&cluster, 1, &["n3"]).await;
    cluster.expect_no_panic();
}

#[tokio::test]
async fn zone_that_cannot_send_to_any_other_reports_not_serving() {
    let cluster = Cluster::start(&[1, 1, 1], &["--allow-fault-injection"]);
    let request = admin::KeyspaceCreateRequest {
        name: "ledger".into(),
        mode: "sync".into(),
        shards: 2,
        policy: Some(admin::Policy {
            home: "a".into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceCreateRequest::default()
    };
    let created = cluster.admin(0).await.keyspace_create(request).await;
    created.unwrap();
    let led = eventually(async || {
        let keyspaces = status(&cluster, 0).await.keyspaces;
        let led: u32 = keyspaces.iter().skip(1).map(|keyspace| keyspace.led).sum();
        if led == 2 { Ok(()) } else { Err(led) }
    });
    led.await.unwrap();
    block(&cluster, "b", "a", true).await;
    block(&cluster, "b", "c", true).await;
    let rejected = eventually(async || {
        let status = status(&cluster, 1).await;
        let reasons = status
            .refused
            .iter()
            .map(|rejection| rejection.reason.clone());
        let reasons: Vec<String> = reasons.collect();
        if status.serving {
            Err(reasons)
        } else {
            Ok(reasons)
        }
    });
    assert_eq!(rejected.await.unwrap(), ["NO_QUORUM"]);
    expect_unreachable(&cluster, 0, &["n2"]).await;
    expect_unreachable(&cluster, 1, &[]).await;
    assert!(status(&cluster, 2).await.serving);
    cluster.expect_no_panic();
}

fn metrics(cluster: &Cluster, node: usize) -> String {
    let address = format!("{}:7402", cluster.nodes[node].ip);
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    page
}

#[tokio::test]
async fn metrics_about_a_node_disappear_when_it_is_removed() {
    let mut cluster = Cluster::start(&[1], &[]);
    let new_node = cluster.reserve_node();
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let mut nodes = NodesClient::connect(address).await.unwrap();
    let own_series = "clock_ahead_seconds{of_node=\"n1\",of_zone=\"a\",node=\"n1\"}";
    assert!(metrics(&cluster, 0).contains(own_series));
    let ip = &cluster.nodes[new_node].ip;
    let add = admin::NodeAddRequest {
        name: "n2".into(),
        zone: "a".into(),
        addr: format!("{ip}:7400"),
        peer_addr: format!("{ip}:7401"),
        ..admin::NodeAddRequest::default()
    };
    nodes.add(add).await.unwrap();
    let peer_label = "of_node=\"n2\"";
    assert!(metrics(&cluster, 0).contains(peer_label));
    let drain = admin::NodeDrainRequest {
        name: "n2".into(),
        undo: false,
    };
    nodes.drain(drain).await.unwrap();
    let name = "n2".into();
    let removed = nodes.remove(admin::NodeRemoveRequest { name });
    removed.await.unwrap();
    let remaining = metrics(&cluster, 0);
    assert!(
        remaining.contains(own_series) && !remaining.contains(peer_label),
        "{remaining}"
    );
    cluster.expect_no_panic();
}
