//! Tests of keyspaces that only some zones store: the client's routing, and what reaches the other zones.

use std::path::Path;
use std::time::Duration;

use meridian_client::{
    Client, ClientBuilder, Effect, KeyspaceOptions, LeaseOptions, PartsQuery, WriteOptions, reason,
};
use meridian_proto::admin::v1 as pb;
use prost::Message;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::partitions::block;
use crate::quotas::usage;

const MARKER: &str = "residency-marker";

/// Returns a builder for a client in zone `a`, which does not store its keyspace.
fn builder(cluster: &Cluster) -> ClientBuilder {
    let endpoints = cluster.nodes.iter().map(|node| format!("{}:7400", node.ip));
    Client::builder()
        .endpoints(endpoints)
        .zone("a")
        .keyspace("eu")
        .timeout(TIMEOUT)
}

/// Starts three zones, of which `b` and `c` store the keyspace `eu`. Returns a client from before it existed.
async fn start() -> (Cluster, Client) {
    let cluster = Cluster::prepare(&[1, 1, 1], &["--allow-fault-injection"]);
    cluster.set_config("slow_request_ms = 0");
    let cluster = cluster.start_all();

    let client = builder(&cluster).connect().await.unwrap();
    let policy = pb::Policy {
        mode: "async".to_owned(),
        zones: vec!["b".to_owned(), "c".to_owned()],
        ..pb::Policy::default()
    };
    client
        .admin()
        .create_keyspace("eu", policy, 2)
        .await
        .unwrap();
    (cluster, client)
}

fn has_marker(bytes: &[u8]) -> bool {
    bytes
        .windows(MARKER.len())
        .any(|window| window == MARKER.as_bytes())
}

fn stores_marker(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| stores_marker(&entry.path())),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| has_marker(&bytes)),
    }
}

/// Returns whether `top` and the slow log of `node` name the marker.
async fn reports_marker(cluster: &Cluster, node: usize) -> [bool; 2] {
    let mut reports = usage(cluster, node).await;
    let top = reports
        .top(pb::TopRequest::default())
        .await
        .unwrap()
        .into_inner();
    let log = reports
        .slow_log(pb::SlowLogRequest::default())
        .await
        .unwrap()
        .into_inner();
    [
        has_marker(&top.encode_to_vec()),
        has_marker(&log.encode_to_vec()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn client_uses_the_zones_of_each_keyspace_and_fails_over_between_them() {
    let (mut cluster, client) = start().await;
    let (eu, everywhere) = (client.open("eu"), client.open("default"));
    eu.put("key", "1").await.unwrap();
    everywhere.put("key", "2").await.unwrap();
    assert_eq!(cluster.get(0, "key").await.unwrap(), ["2"]);

    crate::keyspace_options::allow_locks(&cluster, "eu").await;
    let held = client
        .lease_acquire("job/1", &LeaseOptions::default())
        .await
        .unwrap();
    let listed = client.lease_list("job/").await.unwrap();
    assert_eq!(
        listed
            .into_iter()
            .map(|shown| shown.lease)
            .collect::<Vec<_>>(),
        [held.lease]
    );
    assert!(client.lease_list("other/").await.unwrap().is_empty());

    for lost in [1, 2] {
        cluster.kill(lost);
        eu.put(format!("without/{lost}"), "1").await.unwrap();
        cluster.spawn(lost);
        cluster.wait_ready(lost);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_client_in_another_zone_is_told_the_zones_of_the_keyspace() {
    let (cluster, _) = start().await;
    let pinned = builder(&cluster).stay_in_zone().connect().await.unwrap();

    let error = pinned.open("eu").put("key", "1").await.unwrap_err();
    assert_eq!(error.reason(), reason::INVALID_ARGUMENT);
    assert!(error.to_string().contains("b, c"), "{error}");
    assert_eq!(error.effect(), Effect::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_in_a_zone_without_the_keyspace_does_not_deny_the_applied_write() {
    let (cluster, client) = start().await;
    let written = client.open("eu").put("key", "1").await.unwrap();

    let pinned = builder(&cluster).stay_in_zone().connect().await.unwrap();
    let retry = WriteOptions {
        op_id: written.receipt.op_id,
        ..WriteOptions::default()
    };
    let error = pinned.put("key", "1", &retry).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.effect()),
        (reason::INVALID_ARGUMENT, Effect::Unknown)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_zones_keep_a_marker_out_of_the_reports_disk_and_log_of_another_zone() {
    let (mut cluster, client) = start().await;
    let await_reports = async |expected: [[bool; 2]; 2]| {
        let seen = eventually(async || {
            client.open("eu").put(MARKER, MARKER).await.unwrap();
            let seen = [
                reports_marker(&cluster, 0).await,
                reports_marker(&cluster, 2).await,
            ];
            (seen == expected).then_some(()).ok_or(seen)
        });
        seen.await.unwrap();
    };
    await_reports([[true; 2], [true; 2]]).await;

    let strict = pb::StrictZonesRequest {
        keyspace: "eu".to_owned(),
        is_strict: true,
    };
    usage(&cluster, 0)
        .await
        .set_strict_zones(strict)
        .await
        .unwrap();
    await_reports([[false; 2], [true; 2]]).await;

    block(&cluster, "b", "c", false).await;
    client.open("eu").put(MARKER, MARKER).await.unwrap();
    assert_eq!(reports_marker(&cluster, 0).await, [false; 2]);
    assert!(stores_marker(&cluster.nodes[1].data) && !stores_marker(&cluster.nodes[0].data));
    cluster.kill(0);
    assert!(!cluster.log_until_exit(0).contains(MARKER));
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_and_parallel_reads_use_the_zones_of_their_keyspace() {
    let (_cluster, client) = start().await;
    let eu = client.open("eu");
    eu.put("key", "1").await.unwrap();

    let cache = eu.cached(1 << 20, Duration::from_secs(1)).await.unwrap();
    cache.get("key").await.unwrap();
    assert!(cache.failure().is_none());

    let (parts, mut pages) = (eu.parts(&PartsQuery::default()).await.unwrap(), 0);
    for part in parts.all() {
        let mut rows = client.read_part(part);
        while rows.next_page().await.unwrap().is_some() {
            pages += 1;
        }
    }
    assert!(pages > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn connected_client_loses_a_proxy_in_another_zone_when_the_keyspace_becomes_strict() {
    let (cluster, client) = start().await;
    let through = async |node: usize| {
        let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[node].ip)]);
        let builder = builder.zone("b").via_endpoint().timeout(TIMEOUT);
        builder.connect().await.unwrap().open("eu")
    };
    let (excluded, included) = (through(0).await, through(2).await);
    excluded.put("key", "1").await.unwrap();

    let strict = KeyspaceOptions::default().setting("strict-zones", "on");
    client.admin().alter_keyspace("eu", strict).await.unwrap();

    for error in [
        excluded.put("key", "2").await.unwrap_err(),
        excluded.get("key").await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("strict zones"), "{error}");
    }
    included.put("key", "3").await.unwrap();
}
