//! Tests that in a last-writer-wins keyspace (`--conflicts newest`), concurrent writes of the same
//! value with different TTLs appear as one version to every kind of client.

use meridian_client::Client;
use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::redis;

#[tokio::test]
async fn same_value_cached_concurrently_in_two_zones_is_not_a_conflict() {
    let cluster = Cluster::start(&[1, 1], &["--allow-fault-injection"]);
    let alter = admin::KeyspaceAlterRequest {
        name: "default".into(),
        policy: Some(admin::Policy {
            conflicts: "newest".into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    cluster.admin(0).await.keyspace_alter(alter).await.unwrap();
    let block = admin::FaultBlockRequest {
        from: "a".into(),
        to: "b".into(),
        one_way: false,
    };
    for node in [0, 1] {
        cluster
            .admin(node)
            .await
            .fault_block(block.clone())
            .await
            .unwrap();
    }
    let mut redis = [0, 1].map(|node| redis::RedisTestClient::connect(&cluster, node));
    assert_eq!(redis[0].request("SET page hello EX 600"), "+OK");
    assert_eq!(redis[1].request("SET page hello EX 900"), "+OK");
    for node in [0, 1] {
        let heal = admin::FaultHealRequest::default();
        cluster.admin(node).await.fault_heal(heal).await.unwrap();
    }
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let client = builder.timeout(TIMEOUT).connect().await.unwrap();
    let replicated = eventually(async || {
        let all = client
            .every_version("page", &meridian_client::ReadOptions::default())
            .await;
        let count = all.unwrap().siblings.len();
        if count == 2 { Ok(()) } else { Err(count) }
    });
    replicated.await.unwrap();

    assert_eq!(redis[0].request("GET page"), "hello");
    assert_eq!(redis[0].request("MGET page"), "[hello]");
    let keyspace = client.open_here();
    assert_eq!(keyspace.get("page").await.unwrap().siblings.len(), 1);
    let scanned = keyspace.scan("").next().await.unwrap();
    assert_eq!(scanned.unwrap().siblings.len(), 1);
    let in_transaction = keyspace.txn(|txn| async move { txn.get("page").await });
    assert_eq!(in_transaction.await.unwrap().siblings.len(), 1);
    assert_eq!(redis[0].request("APPEND page !"), ":6");
    cluster.expect_no_panic();
}
