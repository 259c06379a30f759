use std::time::Duration;

use meridian_client::{
    Cache, Entry, Fields, Keyspace, ReadLevel, ReadOptions, Session, WriteOptions,
};

use super::{alter, create, open};
use crate::cluster::{Cluster, eventually};

/// A staleness bound that is longer than any test, so a cached entry can change only through an
/// invalidation.
const HOUR: Duration = Duration::from_hours(1);

async fn open_cache(keyspace: &Keyspace) -> Cache {
    let cache = keyspace.cached(1 << 20, HOUR).await.unwrap();
    eventually(async || cache.failure().map_or(Ok(()), Err))
        .await
        .unwrap();
    cache
}

/// Waits until the cache has an entry for `key` in memory that satisfies `matches`.
async fn expect_entry(cache: &Cache, key: &str, matches: impl Fn(&Entry) -> bool) {
    let found = eventually(async || {
        drop(cache.get(key).await);
        cache
            .in_memory(key)
            .filter(&matches)
            .ok_or_else(|| cache.failure())
    });
    found.await.unwrap();
}

async fn expect_values(cache: &Cache, key: &str, values: &[&str]) {
    expect_entry(cache, key, |entry| entry.values().eq(values)).await;
}

#[tokio::test]
async fn cache_sees_every_kind_of_write_by_another_client_when_no_node_has_all_shards() {
    let cluster = Cluster::start(&[5], &[]);
    let writer = create(&cluster, "async").await;
    let cache = open_cache(&open(&cluster, 4).await).await;
    for key in ["k", "n", "map"] {
        expect_values(&cache, key, &[]).await;
    }
    writer.put("k", "1").await.unwrap();
    expect_values(&cache, "k", &["1"]).await;
    let (client, options) = (writer.client(), WriteOptions::default());
    client.expire("k", Some(HOUR), &options).await.unwrap();
    expect_entry(&cache, "k", |entry| entry.expiry(0).is_some()).await;
    writer.delete("k").await.unwrap();
    expect_values(&cache, "k", &[]).await;
    client.add("n", 5, &options).await.unwrap();
    expect_values(&cache, "n", &["5"]).await;
    client
        .change_fields("map", Fields::new().put("a", "1"), &options)
        .await
        .unwrap();
    expect_entry(&cache, "map", |entry| entry.map(0).is_some()).await;
}

#[tokio::test]
async fn client_reads_its_own_writes_through_its_cache() {
    let cluster = Cluster::start(&[1], &[]);
    let keyspace = create(&cluster, "async").await;
    let cache = open_cache(&keyspace).await;
    for number in (0..50).map(|number| number.to_string()) {
        keyspace.put("k", &number).await.unwrap();
        assert_eq!(cache.get("k").await.unwrap().value().unwrap(), &number);
        let put_both =
            async |txn: meridian_client::Txn| txn.put("a", &number).and(txn.put("b", &number));
        keyspace.txn(put_both).await.unwrap();
        assert_eq!(cache.get("b").await.unwrap().value().unwrap(), &number);
    }
}

#[tokio::test]
async fn cache_serves_nothing_while_its_node_is_down_and_resumes_after_a_restart() {
    let mut cluster = Cluster::start(&[1], &[]);
    let writer = create(&cluster, "async").await;
    let cache = open_cache(&open(&cluster, 0).await).await;
    writer.put("k", "1").await.unwrap();
    expect_values(&cache, "k", &["1"]).await;
    cluster.kill(0);
    eventually(async || cache.failure().ok_or(()))
        .await
        .unwrap();
    assert!(cache.in_memory("k").is_none());
    cluster.spawn(0);
    cluster.wait_ready(0);
    writer.put("k", "2").await.unwrap();
    expect_values(&cache, "k", &["2"]).await;
}

#[tokio::test]
async fn cache_keeps_working_across_mode_changes() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, "async").await;
    let (writer, reader) = (open(&cluster, 0).await, open(&cluster, 0).await);
    let cache = open_cache(&reader).await;
    expect_values(&cache, "k", &[]).await;
    for mode in ["sync", "snapshot", "async"] {
        alter(&cluster, mode).await;
        for value in [format!("first in {mode}"), format!("second in {mode}")] {
            let put = eventually(async || writer.put("k", &value).await);
            put.await.unwrap();
            expect_values(&cache, "k", &[&value]).await;
        }
    }
}

#[tokio::test]
async fn cache_without_capacity_or_with_an_unenforceable_guarantee_is_rejected() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let home = create(&cluster, "snapshot").await;
    let multi_zone = ReadOptions::level(ReadLevel::Zones(2));
    for (keyspace, bytes, reason) in [
        (open(&cluster, 1).await, 1000, "NOT_HOME_ZONE"),
        (home.client().open("none"), 1000, "KEYSPACE_NOT_FOUND"),
        (
            home.clone().in_session(&Session::new()),
            1000,
            "INVALID_ARGUMENT",
        ),
        (home.clone().reading(multi_zone), 1000, "INVALID_ARGUMENT"),
        (home, 0, "INVALID_ARGUMENT"),
    ] {
        let rejected = eventually(async || keyspace.cached(bytes, HOUR).await.err().ok_or(reason));
        assert_eq!(rejected.await.unwrap().reason(), reason);
    }
}
