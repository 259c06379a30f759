//! Tests of the gRPC calls that restore a keyspace from a backup.

use std::fmt::Debug;

use futures::StreamExt as _;
use meridian_client::{Client, Followed};
use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::backups_client::BackupsClient;
use meridian_proto::kv::v1 as kv;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::cluster::{Cluster, TIMEOUT, eventually};

/// Retries `call` until it succeeds, because a new keyspace is not immediately known to every node.
pub(crate) async fn retry_call<T: Debug>(
    cluster: &Cluster,
    call: impl AsyncFn(BackupsClient<Channel>) -> Result<Response<T>, Status>,
) -> T {
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let client = BackupsClient::connect(address).await.unwrap();
    let response = eventually(async || call(client.clone()).await).await;
    response.unwrap().into_inner()
}

/// Restores a last-writer-wins keyspace with the given versions of the key `k`.
///
/// All versions have the same timestamp. Each is given as a value and the number that orders it
/// among them. An empty value is a tombstone.
async fn restore(cluster: &Cluster, versions: &[(&'static str, u32)]) -> admin::Keyspace {
    let policy = admin::Policy {
        conflicts: "newest".to_owned(),
        keep_losers_ms: Some(86_400_000),
        ..admin::Policy::default()
    };
    let begin = admin::RestoreBeginRequest {
        name: "monday".to_owned(),
        shards: 1,
        policy: Some(policy),
        ..admin::RestoreBeginRequest::default()
    };
    let begun = retry_call(cluster, async |mut client| {
        client.restore_begin(begin.clone()).await
    });
    let keyspace = begun.await.keyspace;
    let versions = versions.iter().map(|(value, order)| admin::RestoreVersion {
        key: "k".into(),
        version: Some(admin::BackupVersion {
            value: (*value).into(),
            deleted: value.is_empty(),
            written_at_ms: 5,
            written_at_order: *order,
            ..admin::BackupVersion::default()
        }),
    });
    let write = admin::RestoreWriteRequest {
        keyspace,
        zone: "a".to_owned(),
        nonce: 7,
        first: 1,
        versions: versions.collect(),
        op_floor_ms: 9,
        ..admin::RestoreWriteRequest::default()
    };
    let received = eventually(async || {
        let write = write.clone();
        let written = retry_call(cluster, async |mut client| {
            client.restore_write(write.clone()).await
        });
        let written = written.await;
        let is_complete = written.received == 2 && written.op_floor_ms >= 9;
        is_complete.then_some(()).ok_or(written)
    });
    received.await.unwrap();
    let end = admin::RestoreEndRequest {
        keyspace,
        give_up: false,
    };
    let ended = retry_call(cluster, async |mut client| client.restore_end(end).await);
    ended.await.keyspace.unwrap()
}

#[tokio::test]
async fn follow_confirms_the_conflicts_of_its_scan_if_the_shard_has_hidden_losers() {
    let cluster = Cluster::start(&[1], &[]);
    restore(&cluster, &[("new", 1), ("old", 0)]).await;
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let client = builder.timeout(TIMEOUT).connect().await.unwrap();

    let items = client.open("monday").follow_states("").take(3).collect();
    let items: Vec<_> = tokio::time::timeout(TIMEOUT, items).await.unwrap();
    assert!(
        matches!(&items[..], [Ok(Followed::Entry(_)), Ok(Followed::Ready), Ok(Followed::State(change))] if change.is_repeat),
        "{items:?}"
    );
}

#[tokio::test]
async fn restored_lww_keyspace_still_returns_only_the_newest_version() {
    let cluster = Cluster::start(&[1], &[]);
    for (versions, expected) in [
        ([("new", 1), ("old", 0)], &["new"][..]),
        ([("old", 0), ("", 1)], &[]),
    ] {
        let policy = restore(&cluster, &versions).await.policy.unwrap();
        assert_eq!(policy.conflicts, "newest");
        assert_eq!(policy.keep_losers_ms, Some(86_400_000));
        let get = kv::GetRequest {
            keyspace: "monday".to_owned(),
            get: Some(kv::Get {
                key: "k".into(),
                ..kv::Get::default()
            }),
        };
        let found = cluster.kv(0).await.get(get).await.unwrap().into_inner();
        let values = found.siblings.iter().map(|sibling| &sibling.value);
        assert_eq!(values.collect::<Vec<_>>(), expected, "of {versions:?}");
        let name = "monday".to_owned();
        let delete = admin::KeyspaceDeleteRequest { name };
        cluster
            .admin(0)
            .await
            .keyspace_delete(delete)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn unfinished_keyspace_is_listed_until_it_is_given_up() {
    let cluster = Cluster::start(&[1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;
    let mut backups = BackupsClient::connect(cluster.url(0)).await.unwrap();
    let begin = admin::RestoreBeginRequest {
        name: "copy".into(),
        ..Default::default()
    };
    let id = backups
        .restore_begin(begin)
        .await
        .unwrap()
        .into_inner()
        .keyspace;
    let expect_listed = async |expected: &[admin::UnfinishedKeyspace]| {
        let list = async || {
            let listed = cluster
                .admin(0)
                .await
                .keyspace_list(admin::KeyspaceListRequest {})
                .await;
            let listed = listed.unwrap().into_inner().unfinished;
            (listed == expected).then_some(()).ok_or(listed)
        };
        eventually(list).await.unwrap();
    };

    expect_listed(&[admin::UnfinishedKeyspace {
        id,
        name: "copy".into(),
    }])
    .await;
    let end = admin::RestoreEndRequest {
        keyspace: id,
        give_up: true,
    };
    backups.restore_end(end).await.unwrap();
    expect_listed(&[]).await;
}
