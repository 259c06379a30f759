//! Tests of promoting a mirror to be the home zone after the old one is killed: the data that it
//! serves, the recovery of unreplicated writes, and failback.

use std::time::Duration;

use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

const KEYSPACE: &str = "s";
const SHARDS: u32 = 3;

/// `OLD_HOME` is the node of the home zone that fails, and `NEW_HOME` is the node of the zone that
/// takes over.
const OLD_HOME: usize = 0;
const NEW_HOME: usize = 1;

/// A mirror interval that never elapses during a test, so that snapshots are sent to the mirror
/// zones only on request.
const NEVER_MS: u64 = 3_600_000;

async fn create(cluster: &Cluster) {
    let policy = admin::Policy {
        home: "a".into(),
        interval_ms: NEVER_MS,
        ..admin::Policy::default()
    };
    let request = admin::KeyspaceCreateRequest {
        name: KEYSPACE.into(),
        mode: "snapshot".into(),
        shards: SHARDS,
        policy: Some(policy),
        ..admin::KeyspaceCreateRequest::default()
    };
    let mut operator = cluster.admin(OLD_HOME).await;
    operator.keyspace_create(request).await.unwrap();
}

async fn put(cluster: &Cluster, node: usize, key: &str, value: &str) {
    let request = || kv::PutRequest {
        keyspace: KEYSPACE.into(),
        put: Some(kv::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..kv::Put::default()
        }),
    };
    let put = eventually(async || cluster.kv(node).await.put(request()).await);
    put.await.unwrap();
}

async fn values(cluster: &Cluster, node: usize, key: &str) -> Vec<String> {
    let request = || kv::GetRequest {
        keyspace: KEYSPACE.into(),
        get: Some(kv::Get {
            key: key.to_owned().into(),
            ..kv::Get::default()
        }),
    };
    let response = eventually(async || cluster.kv(node).await.get(request()).await);
    let siblings = response.await.unwrap().into_inner().siblings;
    let live = siblings.iter().filter(|sibling| !sibling.deleted);
    let mut values: Vec<String> = live
        .map(|sibling| String::from_utf8(sibling.value.to_vec()).unwrap())
        .collect();
    values.sort();
    values
}

async fn mirror_now(cluster: &Cluster, node: usize) -> admin::MirrorResponse {
    let response = eventually(async || {
        let request = admin::MirrorRequest {
            keyspace: KEYSPACE.into(),
            now: true,
        };
        let mut call = tonic::Request::new(request);
        call.set_timeout(Duration::from_secs(20));
        cluster.admin(node).await.mirror(call).await
    });
    response.await.unwrap().into_inner()
}

async fn alter(cluster: &Cluster, node: usize, request: admin::KeyspaceAlterRequest) {
    let altered = eventually(async || {
        let request = request.clone();
        cluster.admin(node).await.keyspace_alter(request).await
    });
    altered.await.unwrap();
}

async fn promote(cluster: &Cluster) {
    let request = admin::KeyspaceAlterRequest {
        name: KEYSPACE.into(),
        promote: "b".into(),
        force: true,
        ..admin::KeyspaceAlterRequest::default()
    };
    alter(cluster, NEW_HOME, request).await;
}

/// Waits until the keyspace, as reported by `node`, satisfies `matches`.
async fn expect_keyspace(
    cluster: &Cluster,
    node: usize,
    matches: impl Fn(&admin::Keyspace) -> bool,
) {
    let result = eventually(async || {
        let request = admin::KeyspaceShowRequest {
            name: KEYSPACE.into(),
        };
        let response = cluster.admin(node).await.keyspace_show(request).await;
        let keyspace = response.map_err(|status| status.to_string())?;
        let keyspace = keyspace.into_inner().keyspace.unwrap_or_default();
        if matches(&keyspace) {
            Ok(())
        } else {
            Err(format!("{keyspace:?}"))
        }
    });
    result.await.unwrap();
}

fn home(keyspace: &admin::Keyspace) -> &str {
    let policy = keyspace.policy.as_ref();
    policy.map_or("", |policy| policy.home.as_str())
}

fn is_fully_recovered(keyspace: &admin::Keyspace) -> bool {
    let divergence = keyspace.divergence.as_ref();
    divergence.is_some_and(|divergence| divergence.returned == "whole")
}

/// Returns the keys whose unreplicated writes were recovered from the old home zone after it came
/// back, each with what its last such write became, such as the newest value or a sibling.
async fn recovered_writes(cluster: &Cluster) -> Vec<(String, String)> {
    let mut recovered = Vec::new();
    for shard in 0..SHARDS {
        let request = admin::ReturnedRequest {
            keyspace: KEYSPACE.into(),
            shard,
            ..admin::ReturnedRequest::default()
        };
        // Any node accepts this request, but the response comes from the home zone.
        let page = cluster.admin(OLD_HOME).await.returned(request).await;
        for row in page.unwrap().into_inner().rows {
            let key = String::from_utf8(row.key.to_vec()).unwrap();
            recovered.push((key, row.writes.last().unwrap().became.clone()));
        }
    }
    recovered.sort();
    recovered
}

#[tokio::test]
async fn mirror_replaces_a_killed_home_zone_whose_last_writes_are_later_recovered() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster).await;
    for key in ["both", "old", "kept"] {
        put(&cluster, OLD_HOME, key, "cut").await;
    }
    mirror_now(&cluster, OLD_HOME).await;
    put(&cluster, OLD_HOME, "both", "old").await;
    put(&cluster, OLD_HOME, "old", "old").await;
    put(&cluster, OLD_HOME, "added", "old").await;
    cluster.kill(OLD_HOME);

    promote(&cluster).await;
    expect_keyspace(&cluster, NEW_HOME, |keyspace| home(keyspace) == "b").await;
    for key in ["both", "old", "kept"] {
        assert_eq!(values(&cluster, NEW_HOME, key).await, ["cut"], "{key}");
    }
    assert_eq!(values(&cluster, NEW_HOME, "added").await, [""; 0]);
    put(&cluster, NEW_HOME, "both", "new").await;

    cluster.spawn(OLD_HOME);
    cluster.wait_ready(OLD_HOME);
    expect_keyspace(&cluster, OLD_HOME, is_fully_recovered).await;
    assert_eq!(values(&cluster, NEW_HOME, "both").await, ["new", "old"]);
    assert_eq!(values(&cluster, NEW_HOME, "old").await, ["old"]);
    assert_eq!(values(&cluster, NEW_HOME, "added").await, ["old"]);
    assert_eq!(values(&cluster, NEW_HOME, "kept").await, ["cut"]);
    let expected = [("added", "newest"), ("both", "sibling"), ("old", "newest")];
    let expected = expected.map(|(key, outcome)| (key.to_owned(), outcome.to_owned()));
    assert_eq!(recovered_writes(&cluster).await, expected);
    let error = {
        let request = kv::PutRequest {
            keyspace: KEYSPACE.into(),
            put: Some(kv::Put {
                key: "kept".into(),
                ..kv::Put::default()
            }),
        };
        cluster.kv(OLD_HOME).await.put(request).await.unwrap_err()
    };
    let info = error.get_error_details().error_info().unwrap().clone();
    assert_eq!(
        (info.reason.as_str(), info.metadata["home_zone"].as_str()),
        ("NOT_HOME_ZONE", "b")
    );

    // Failback: the old home zone mirrors the new one and then takes over from it.
    mirror_now(&cluster, NEW_HOME).await;
    let failback = admin::KeyspaceAlterRequest {
        name: KEYSPACE.into(),
        policy: Some(admin::Policy {
            home: "a".into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    alter(&cluster, NEW_HOME, failback).await;
    expect_keyspace(&cluster, OLD_HOME, |keyspace| home(keyspace) == "a").await;
    assert_eq!(values(&cluster, OLD_HOME, "both").await, ["new", "old"]);
    put(&cluster, OLD_HOME, "kept", "back").await;
    assert_eq!(values(&cluster, OLD_HOME, "kept").await, ["back"]);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn promotion_requires_force_and_an_existing_mirror_zone() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster).await;
    let error_code = async |promote: &str, force| {
        let request = admin::KeyspaceAlterRequest {
            name: KEYSPACE.into(),
            promote: promote.into(),
            force,
            ..admin::KeyspaceAlterRequest::default()
        };
        let call = eventually(async || {
            let response = cluster
                .admin(NEW_HOME)
                .await
                .keyspace_alter(request.clone())
                .await;
            match response {
                Err(status) if status.code() == tonic::Code::Unavailable => Err(status),
                response => Ok(response),
            }
        });
        call.await.unwrap().unwrap_err().code()
    };
    assert_eq!(error_code("b", false).await, tonic::Code::InvalidArgument);
    assert_eq!(error_code("a", true).await, tonic::Code::InvalidArgument);
    assert_eq!(error_code("nowhere", true).await, tonic::Code::NotFound);
}
