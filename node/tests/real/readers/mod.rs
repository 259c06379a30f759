//! Tests of read-heavy workloads through the Rust client: splitting a keyspace into parts that are
//! read in parallel, and client-side caches.

mod client_caches;
mod parallel_reads;

use meridian_client::{Client, Keyspace};
use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, TIMEOUT, eventually};

const KEYSPACE: &str = "much";

/// Opens the test keyspace with a new client that uses only the zone of `node`.
async fn open(cluster: &Cluster, node: usize) -> Keyspace {
    let endpoint = format!("{}:7400", cluster.nodes[node].ip);
    let builder = Client::builder()
        .endpoints([endpoint])
        .stay_in_zone()
        .timeout(TIMEOUT);
    let client = eventually(async || builder.clone().connect().await).await;
    client.unwrap().open(KEYSPACE)
}

fn policy(mode: &str) -> admin::Policy {
    admin::Policy {
        mode: mode.into(),
        home: if mode == "async" { "" } else { "a" }.into(),
        interval_ms: if mode == "snapshot" { 200 } else { 0 },
        ..admin::Policy::default()
    }
}

/// Creates the test keyspace with four shards, waits until every node knows it, and opens it.
async fn create(cluster: &Cluster, mode: &str) -> Keyspace {
    let request = admin::KeyspaceCreateRequest {
        name: KEYSPACE.into(),
        mode: mode.into(),
        shards: 4,
        policy: Some(policy(mode)),
        ..admin::KeyspaceCreateRequest::default()
    };
    eventually(async || {
        cluster
            .admin(0)
            .await
            .keyspace_create(request.clone())
            .await
    })
    .await
    .unwrap();
    for node in 0..cluster.nodes.len() {
        let show = || admin::KeyspaceShowRequest {
            name: KEYSPACE.into(),
        };
        eventually(async || cluster.admin(node).await.keyspace_show(show()).await)
            .await
            .unwrap();
    }
    open(cluster, 0).await
}

/// Changes the test keyspace's mode and waits until every node reports the new mode.
async fn alter(cluster: &Cluster, mode: &str) {
    let request = || admin::KeyspaceAlterRequest {
        name: KEYSPACE.into(),
        policy: Some(policy(mode)),
        ..admin::KeyspaceAlterRequest::default()
    };
    let altered = eventually(async || cluster.admin(0).await.keyspace_alter(request()).await);
    altered.await.unwrap();
    for node in 0..cluster.nodes.len() {
        let applied = eventually(async || {
            let show = admin::KeyspaceShowRequest {
                name: KEYSPACE.into(),
            };
            let response = cluster.admin(node).await.keyspace_show(show).await;
            let current = response.unwrap().into_inner().keyspace.unwrap().mode;
            if current == mode {
                Ok(())
            } else {
                Err(current)
            }
        });
        applied.await.unwrap();
    }
}
