//! Tests of keyspaces that assign keys to shards by their hash tags.

use meridian_client::{Action, Client, Transaction, WatchQuery};
use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::backups_client::BackupsClient;
use meridian_proto::admin::v1::transactions_client::TransactionsClient;
use meridian_proto::routing::{HASH_TAGS_SUFFIX, shard_of};
use tonic::Code;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::transaction_levels::connect;

const SHARDS: u32 = 4;
const TAGS: usize = 8;
const TABLES: [&str; 4] = ["order", "payment", "invoice", "parcel"];

async fn create(cluster: &Cluster) -> Client {
    let admin = connect(cluster, "default", TIMEOUT).await.admin();
    let policy = admin::Policy::default();
    let created = admin.create_keyspace_with_hash_tags("shop", policy, SHARDS);
    assert!(created.await.unwrap().hash_tags);
    connect(cluster, "shop", TIMEOUT).await
}

/// Increments a counter in each table for every tag. Returns the most shards that one transaction used.
async fn increment_all(client: &Client) -> u32 {
    let mut parts = 0;
    for tag in 0..TAGS {
        let transaction = TABLES.iter().fold(Transaction::new(), |all, table| {
            all.then_add(format!("{table}/{{{tag}}}"), 1)
        });
        parts = parts.max(client.transact(transaction).await.unwrap().parts);
    }
    parts
}

async fn alter(cluster: &Cluster, request: admin::KeyspaceAlterRequest) {
    let started = eventually(async || cluster.admin(0).await.keyspace_alter(request.clone()).await);
    started.await.unwrap();

    let finished = eventually(async || {
        let show = admin::KeyspaceShowRequest {
            name: "shop".into(),
        };
        let shown = cluster.admin(0).await.keyspace_show(show).await.unwrap();
        let shown = shown.into_inner().keyspace.unwrap();
        let is_finished =
            shown.altering.is_none() && (shown.shards == request.shards || shown.mode == "sync");
        is_finished.then_some(()).ok_or(shown)
    });
    finished.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_with_one_tag_share_a_shard_through_a_split_and_a_mode_change() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let client = create(&cluster).await;
    assert_eq!(increment_all(&client).await, 1);
    let untagged = connect(&cluster, "default", TIMEOUT).await;
    assert!(increment_all(&untagged).await > 1);

    for (shards, mode) in [(2 * SHARDS, None), (0, Some("sync"))] {
        let request = admin::KeyspaceAlterRequest {
            name: "shop".into(),
            shards,
            policy: mode.map(|mode: &str| admin::Policy {
                mode: mode.into(),
                ..admin::Policy::default()
            }),
            ..admin::KeyspaceAlterRequest::default()
        };
        alter(&cluster, request).await;
        assert_eq!(increment_all(&client).await, 1);
    }

    let keyspace = client.open("shop");
    for (tag, table) in (0..TAGS).flat_map(|tag| TABLES.map(|table| (tag, table))) {
        let count = keyspace.count(format!("{table}/{{{tag}}}")).await;
        assert_eq!(count.unwrap(), 3);
    }

    // The old groups are gone, but none of their writes.
    let mut transactions = TransactionsClient::connect(cluster.url(0)).await.unwrap();
    let keyspace = "shop".to_owned();
    let torn = transactions.torn(admin::TornRequest { keyspace }).await;
    assert_eq!(torn.unwrap().into_inner(), admin::TornResponse::default());
    cluster.expect_no_panic();
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_expects_no_part_from_a_shard_that_a_transaction_only_read() {
    let cluster = Cluster::start(&[1], &[]);
    let client = create(&cluster).await;
    let mut watch = client.watch(WatchQuery::key("total"));
    watch.next_batch().await.unwrap();

    let reads = (0..32).map(|tag| Action::get(format!("order/{{{tag}}}")));
    let transaction = reads.fold(Transaction::new(), Transaction::then);
    let outcome = client.transact(transaction.then(Action::put("total", "0")));
    assert_eq!(outcome.await.unwrap().parts, SHARDS);

    let mut events = Vec::new();
    while events.is_empty() {
        events = watch.next_batch().await.unwrap().events;
    }
    assert_eq!(events[0].transaction.unwrap().1, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_that_would_not_record_the_hash_tags_is_rejected() {
    let cluster = Cluster::start(&[1], &[]);
    create(&cluster).await;
    let mut backups = BackupsClient::connect(cluster.url(0)).await.unwrap();
    let request = |keyspace: &str, suffix: &str| admin::ChangedRequest {
        keyspace: format!("{keyspace}{suffix}"),
        stale: true,
        ..admin::ChangedRequest::default()
    };

    let read = eventually(async || {
        let request = request("shop", HASH_TAGS_SUFFIX);
        backups.clone().changed(request).await
    });
    read.await.unwrap();
    for request in [request("shop", ""), request("default", HASH_TAGS_SUFFIX)] {
        let rejected = backups.changed(request).await.unwrap_err();
        assert_eq!(rejected.code(), Code::InvalidArgument);
        assert!(rejected.message().contains("hash tags"), "{rejected:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_a_key_that_was_assigned_without_its_tag() {
    let cluster = Cluster::start(&[1], &[]);
    let backups = BackupsClient::connect(cluster.url(0)).await.unwrap();
    let begin = admin::RestoreBeginRequest {
        name: format!("shop{HASH_TAGS_SUFFIX}"),
        shards: SHARDS,
        policy: Some(admin::Policy::default()),
        ..admin::RestoreBeginRequest::default()
    };
    let begun = eventually(async || backups.clone().restore_begin(begin.clone()).await);
    let keyspace = begun.await.unwrap().into_inner().keyspace;
    let write = async |shard: u32| {
        let request = admin::RestoreWriteRequest {
            keyspace,
            shard,
            zone: "a".to_owned(),
            nonce: 7,
            first: 1,
            versions: vec![admin::RestoreVersion {
                key: "order/{7}".into(),
                version: Some(admin::BackupVersion::default()),
            }],
            ..admin::RestoreWriteRequest::default()
        };
        backups.clone().restore_write(request).await
    };

    let shard = shard_of(b"7", SHARDS);
    eventually(async || write(shard).await).await.unwrap();
    let rejected = write((shard + 1) % SHARDS).await.unwrap_err();
    assert!(
        rejected.message().contains("does not belong"),
        "{rejected:?}"
    );
}
