//! Tests of splitting the shards of the keyspace `default`.

use bytes::Bytes;
use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::backups_client::BackupsClient;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Status};

use crate::cluster::{Cluster, eventually};

const KEYS: usize = 30;

fn request(shards: u32) -> admin::KeyspaceAlterRequest {
    admin::KeyspaceAlterRequest {
        name: "default".into(),
        shards,
        ..admin::KeyspaceAlterRequest::default()
    }
}

async fn show(cluster: &Cluster, node: usize) -> admin::Keyspace {
    let show = admin::KeyspaceShowRequest {
        name: "default".into(),
    };
    let shown = cluster.admin(node).await.keyspace_show(show).await;
    shown.unwrap().into_inner().keyspace.unwrap()
}

async fn shard_count(cluster: &Cluster, node: usize) -> u32 {
    show(cluster, node).await.shards
}

/// Multiplies the shard count, and returns the new one once every node has it.
pub(crate) async fn split(cluster: &Cluster, factor: u32) -> u32 {
    let shards = shard_count(cluster, 0).await * factor;
    let started = eventually(async || cluster.admin(0).await.keyspace_alter(request(shards)).await);
    started.await.unwrap();
    for node in 0..cluster.nodes.len() {
        let is_split = eventually(async || {
            let count = shard_count(cluster, node).await;
            (count == shards).then_some(()).ok_or(count)
        });
        is_split.await.unwrap();
    }
    shards
}

async fn put(cluster: &Cluster, put: kv::Put) -> kv::WriteResponse {
    let request = kv::PutRequest {
        keyspace: String::new(),
        put: Some(put),
    };
    let written = eventually(async || cluster.kv(0).await.put(request.clone()).await);
    written.await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn session_token_and_op_ids_survive_two_splits() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let (mut session, mut puts) = (Bytes::from_static(&[0]), Vec::new());
    for key in (0..KEYS).map(|key| format!("key{key}")) {
        let first = kv::Put {
            key: key.clone().into(),
            value: "old".into(),
            ..kv::Put::default()
        };
        let op_id = put(&cluster, first.clone()).await.receipt.unwrap().op_id;
        let second = kv::Put {
            value: key.into(),
            session,
            ..first.clone()
        };
        session = put(&cluster, second).await.session;
        puts.push(kv::Put { op_id, ..first });
    }
    split(&cluster, 2).await;
    split(&cluster, 3).await;
    for retry in puts {
        put(&cluster, retry.clone()).await;
        let get = kv::Get {
            key: retry.key.clone(),
            session: session.clone(),
            ..kv::Get::default()
        };
        let request = kv::GetRequest {
            keyspace: String::new(),
            get: Some(get),
        };
        for node in [0, 2] {
            let found = eventually(async || cluster.kv(node).await.get(request.clone()).await);
            let found = found.await.unwrap().into_inner();
            let values: Vec<_> = found
                .siblings
                .iter()
                .map(|sibling| &sibling.value)
                .collect();
            assert_eq!(values, [&retry.key]);
            session = found.session;
        }
    }
    cluster.expect_no_panic();
}

#[tokio::test(flavor = "multi_thread")]
async fn zone_that_misses_a_split_retains_its_copy_until_it_has_caught_up() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;
    let expect_zones = async |cluster: &Cluster, count: usize| {
        let is_reached = eventually(async || {
            let keyspace = show(cluster, 0).await;
            let zones = [&keyspace.incomplete_zones, &keyspace.retaining_zones];
            let is_reached =
                keyspace.mode == "sync" && zones[0] == zones[1] && zones[0].len() == count;
            is_reached.then_some(()).ok_or(keyspace)
        });
        is_reached.await.unwrap();
    };
    let to_sync = admin::KeyspaceAlterRequest {
        policy: Some(admin::Policy {
            mode: "sync".into(),
            ..admin::Policy::default()
        }),
        ..request(0)
    };
    let started = eventually(async || cluster.admin(0).await.keyspace_alter(to_sync.clone()).await);
    started.await.unwrap();
    expect_zones(&cluster, 0).await;

    cluster.kill(2);
    let shards = 2 * shard_count(&cluster, 0).await;
    let started = eventually(async || cluster.admin(0).await.keyspace_alter(request(shards)).await);
    started.await.unwrap();
    expect_zones(&cluster, 1).await;
    assert_eq!(shard_count(&cluster, 0).await, shards);

    cluster.spawn(2);
    cluster.wait_ready(2);
    expect_zones(&cluster, 0).await;
    cluster.expect_local(2, "k", &["v"]).await;
    cluster.expect_no_panic();
}

#[tokio::test]
async fn invalid_split_is_rejected_and_changes_nothing() {
    let cluster = Cluster::start(&[1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;
    let shards = shard_count(&cluster, 0).await;
    let with_cancel = admin::KeyspaceAlterRequest {
        cancel: true,
        ..request(2 * shards)
    };
    for invalid in [
        request(shards + 1),
        request(1),
        request(shards << 16),
        with_cancel,
    ] {
        let result = cluster.admin(0).await.keyspace_alter(invalid).await;
        assert_eq!(result.unwrap_err().code(), Code::InvalidArgument);
    }
    assert_eq!(shard_count(&cluster, 0).await, shards);
}

async fn open_view(cluster: &Cluster) -> Bytes {
    let opened = eventually(async || {
        cluster
            .kv(0)
            .await
            .view_open(kv::ViewOpenRequest::default())
            .await
    });
    opened.await.unwrap().into_inner().view
}

/// Reads a shard for a backup as every release of `kv` does, and returns its number of keys.
async fn read_shard(
    cluster: &Cluster,
    view: &Bytes,
    shard: u32,
    want: admin::Want,
) -> Result<usize, Status> {
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let request = admin::ChangedRequest {
        keyspace: "default".into(),
        view: view.clone(),
        shard,
        want: want.into(),
        ..admin::ChangedRequest::default()
    };
    let page = BackupsClient::connect(address)
        .await
        .unwrap()
        .changed(request)
        .await?;
    Ok(page.into_inner().entries.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_with_the_shard_count_from_before_a_split_cannot_complete() {
    let cluster = Cluster::start(&[3], &[]);
    for key in 0..KEYS {
        cluster
            .put_until_acknowledged(0, &format!("key{key}"), "v")
            .await;
    }
    let (old_shards, old_view) = (shard_count(&cluster, 0).await, open_view(&cluster).await);
    read_shard(&cluster, &old_view, 0, admin::Want::Entries)
        .await
        .unwrap();
    let shards = split(&cluster, 2).await;
    let lost = read_shard(&cluster, &old_view, 1, admin::Want::Entries).await;
    assert_eq!(
        lost.unwrap_err().message(),
        meridian_core::Error::ViewLost.to_string()
    );

    let view = open_view(&cluster).await;
    for shard in 0..old_shards {
        read_shard(&cluster, &view, shard, admin::Want::Nothing)
            .await
            .unwrap();
    }
    let error = read_shard(&cluster, &view, 0, admin::Want::Entries)
        .await
        .unwrap_err();
    assert!(error.message().contains("run the backup again"), "{error}");

    read_shard(&cluster, &view, shards - 1, admin::Want::Nothing)
        .await
        .unwrap();
    let mut keys = 0;
    for shard in 0..shards {
        keys += read_shard(&cluster, &view, shard, admin::Want::Entries)
            .await
            .unwrap();
    }
    assert_eq!(keys, KEYS);
}
