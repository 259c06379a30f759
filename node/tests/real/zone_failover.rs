//! Tests of the Rust client's failover from a zone that is down, for the operations that only a `sync`
//! keyspace can serve in another zone.

use std::time::Duration;

use meridian_client::proto::admin::v1::Policy;
use meridian_client::{
    Client, ClientBuilder, Effect, Error, Intent, LeaseOptions, TxnOptions, WriteOptions, reason,
};
use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, TIMEOUT, eventually};

/// The timeout of the clients whose operations must fail.
const SHORT: Duration = Duration::from_secs(2);

fn builder(cluster: &Cluster) -> ClientBuilder {
    let endpoints = cluster.nodes.iter().map(|node| format!("{}:7400", node.ip));
    Client::builder()
        .endpoints(endpoints)
        .zone("a")
        .keyspace("orders")
        .timeout(TIMEOUT)
}

/// Starts three zones with the `sync` keyspace `orders`.
async fn start() -> Cluster {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let policy = Policy {
        mode: "sync".to_owned(),
        ..Policy::default()
    };
    let client = builder(&cluster).connect().await.unwrap();
    client
        .admin()
        .create_keyspace("orders", policy, 3)
        .await
        .unwrap();
    cluster
}

async fn put_if_absent(client: &Client, key: &'static str) -> Result<(), Error> {
    let options = WriteOptions {
        intent: Intent::IfAbsent,
        ..WriteOptions::default()
    };
    client.put(key, "1", &options).await.map(drop)
}

#[tokio::test]
async fn every_operation_on_a_sync_keyspace_fails_over_unless_the_client_is_pinned() {
    let mut cluster = start().await;
    let client = builder(&cluster).connect().await.unwrap();
    let pinned = builder(&cluster)
        .stay_in_zone()
        .timeout(SHORT)
        .connect()
        .await
        .unwrap();
    let orders = client.open("orders");
    assert_eq!(orders.add("count", 1).await.unwrap(), 1);
    let options = LeaseOptions {
        ttl: Duration::from_mins(5),
        ..LeaseOptions::default()
    };
    let held = client.lease_acquire("lock", &options).await.unwrap();
    cluster.kill(0);

    put_if_absent(&client, "once").await.unwrap();
    assert!(put_if_absent(&client, "once").await.is_err());
    assert_eq!(orders.add("count", 1).await.unwrap(), 2);

    let copy = async |txn: meridian_client::Txn| {
        assert!(txn.get("once").await?.found);
        txn.put("copy", "1")?;
        Ok::<_, Error>(())
    };
    Box::pin(client.txn(&TxnOptions::default(), copy))
        .await
        .unwrap();
    let view = client.view().await.unwrap();
    assert!(view.get("copy").await.unwrap().found);
    view.close().await.unwrap();

    client.lease_renew(&held.lease).await.unwrap();
    let second = client.lease_acquire("lock", &options).await;
    assert_eq!(second.unwrap_err().reason(), reason::LEASE_HELD);
    client.lease_end(&held.lease).await.unwrap();
    client.lease_acquire("lock", &options).await.unwrap();

    let error = put_if_absent(&pinned, "pinned").await.unwrap_err();
    assert_eq!(error.reason(), reason::UNREACHABLE);
}

#[tokio::test]
async fn operation_does_not_fail_over_after_an_alter_that_the_client_has_missed() {
    let mut cluster = start().await;
    let connect = async || builder(&cluster).timeout(SHORT).connect().await;
    let writer = eventually(connect).await.unwrap();
    let locker = eventually(connect).await.unwrap();

    let alter = admin::KeyspaceAlterRequest {
        name: "orders".to_owned(),
        policy: Some(Policy {
            mode: "async".to_owned(),
            ..Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    cluster.admin(1).await.keyspace_alter(alter).await.unwrap();
    for node in [1, 2] {
        let altered = eventually(async || {
            let topology = cluster
                .admin(node)
                .await
                .topology(admin::TopologyRequest {})
                .await;
            let keyspaces = topology.unwrap().into_inner().keyspaces;
            let is_async = keyspaces.iter().all(|keyspace| keyspace.mode == "async");
            is_async.then_some(()).ok_or(keyspaces)
        });
        altered.await.unwrap();
    }
    cluster.kill(0);

    let write = put_if_absent(&writer, "once").await.unwrap_err();
    let lock = locker
        .lease_acquire("lock", &LeaseOptions::default())
        .await
        .unwrap_err();
    for error in [write, lock] {
        assert_eq!(
            (error.reason(), error.effect()),
            (reason::UNREACHABLE, Effect::None)
        );
    }
    let other = builder(&cluster).zone("b").connect().await.unwrap();
    put_if_absent(&other, "once").await.unwrap();
}
