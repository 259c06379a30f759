//! Tests of how a running client behaves when a node restarts, or when a node of another cluster
//! takes over its address.

use std::time::Duration;

use meridian_client::{Client, Effect, LeaseOptions, reason};
use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, eventually};

#[tokio::test]
async fn client_rejects_another_cluster_at_a_known_address_and_reconnects_to_its_own() {
    let mut cluster = Cluster::start(&[1], &[]);
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let builder = builder.timeout(Duration::from_secs(1));
    let client = eventually(async || builder.clone().connect().await)
        .await
        .unwrap();
    let keyspace = client.open_here();
    eventually(async || keyspace.put("k", "ours").await)
        .await
        .unwrap();

    // With an empty data directory, the node bootstraps a new cluster in which all names are the
    // same as before.
    cluster.kill(0);
    let (data, saved) = (
        cluster.nodes[0].data.clone(),
        cluster.dir.path().join("saved"),
    );
    std::fs::rename(&data, &saved).unwrap();
    cluster.spawn(0);
    cluster.wait_ready(0);

    let node = &client.admin().nodes()[0];
    let status = eventually(async || {
        let error = node.status(admin::StatusRequest {}).await.unwrap_err();
        if error.message().contains("cluster id") {
            Ok(error)
        } else {
            Err(error)
        }
    });
    assert_eq!(status.await.unwrap().reason(), reason::UNREACHABLE);
    let options = LeaseOptions::default();
    let (put, get, view, lease, health, refresh) = tokio::join!(
        keyspace.put("k", "misdirected"),
        keyspace.get("k"),
        keyspace.view(),
        keyspace.lease("lock", &options),
        node.health(),
        async { client.admin().refresh().await },
    );
    assert_eq!(put.unwrap_err().effect(), Effect::None);
    assert!(get.is_err() && view.is_err() && lease.is_err() && health.is_err() && refresh.is_err());
    assert_eq!(cluster.get(0, "k").await.unwrap(), [""; 0]);

    cluster.kill(0);
    cluster.wipe(0);
    std::fs::rename(&saved, &data).unwrap();
    cluster.spawn(0);
    cluster.wait_ready(0);
    let entry = eventually(async || keyspace.get("k").await).await.unwrap();
    assert_eq!(entry.siblings[0].value, "ours");
}

#[tokio::test]
async fn first_admin_call_after_a_node_restart_succeeds() {
    let mut cluster = Cluster::start(&[1], &[]);
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let client = builder
        .timeout(crate::cluster::TIMEOUT)
        .connect()
        .await
        .unwrap();
    let node = &client.admin().nodes()[0];
    node.status(admin::StatusRequest {}).await.unwrap();
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_ready(0);
    // This also lets the runtime notice that the old connection has closed.
    cluster.expect(&[0], "k", &[]).await;
    node.status(admin::StatusRequest {}).await.unwrap();
}
