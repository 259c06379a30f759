//! Tests of the Rust client's operations that combine several requests, against real nodes.

use std::time::Duration;

use futures::TryStreamExt as _;
use meridian_client::proto::admin::v1::Policy;
use meridian_client::{Client, Context, Entry, Fields, Intent, Keyspace, WriteOptions, reason};

use crate::cluster::Cluster;

const HOUR: Duration = Duration::from_hours(1);

async fn new_keyspace(cluster: &Cluster, mode: &str) -> Keyspace {
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let client = builder
        .timeout(Duration::from_mins(1))
        .stay_in_zone()
        .connect()
        .await
        .unwrap();
    let policy = Policy {
        mode: mode.to_owned(),
        ..Policy::default()
    };
    client
        .admin()
        .create_keyspace(mode, policy, 3)
        .await
        .unwrap();
    client.open(mode)
}

async fn expiry(keyspace: &Keyspace, key: &str) -> Option<u64> {
    keyspace
        .get(key)
        .await
        .unwrap()
        .expiry(0)
        .map(|expiry| expiry.at_ms)
}

#[tokio::test]
async fn transaction_writes_ttls_counters_and_fields_in_every_mode() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    for mode in ["async", "sync"] {
        let keyspace = new_keyspace(&cluster, mode).await;
        keyspace.put_for("kept", "old", HOUR).await.unwrap();
        keyspace.put("replaced", "text").await.unwrap();
        keyspace
            .change_fields("user", Fields::new().put("name", "Ada").put("zip", "1"))
            .await
            .unwrap();
        let kept = expiry(&keyspace, "kept").await;
        let seen = keyspace.txn(async |txn| {
            txn.put_for("session", "s", HOUR)?;
            txn.put_keeping_ttl("kept", "new")?;
            txn.add("hits", 2)?;
            txn.expire("hits", Some(HOUR))?;
            txn.change_fields("user", Fields::new().add("visits", 1).delete("zip"))?;
            txn.delete("replaced")?;
            txn.change_fields("replaced", Fields::new().put("f", "v"))?;
            txn.entry("user").await
        });
        let (seen, user) = (seen.await.unwrap(), keyspace.get("user").await.unwrap());
        assert_eq!(
            (seen.value(), seen.fields().unwrap()),
            (user.value(), user.fields().unwrap())
        );
        assert_eq!(user.value().unwrap(), r#"{"name":"Ada","visits":"1"}"#);
        assert_eq!(
            keyspace.text_fields("replaced").await.unwrap(),
            [("f".to_owned(), "v".to_owned())].into()
        );
        assert_eq!(
            (
                keyspace.count("hits").await.unwrap(),
                expiry(&keyspace, "kept").await
            ),
            (2, kept)
        );
        assert!(
            expiry(&keyspace, "session").await.is_some()
                && expiry(&keyspace, "hits").await.is_some()
        );

        let failed = keyspace
            .txn(async |txn| txn.put("other", "1").and(txn.expire("absent", None)))
            .await;
        assert_eq!(failed.unwrap_err().reason(), reason::KEY_NOT_FOUND);
        assert!(!keyspace.get("other").await.unwrap().found);
    }
}

#[tokio::test]
async fn update_keeps_the_expiry_time_and_put_does_on_request() {
    let cluster = Cluster::start(&[1], &[]);
    let keyspace = new_keyspace(&cluster, "async").await;
    keyspace.put_for("k", "0", HOUR).await.unwrap();
    let original = expiry(&keyspace, "k").await;
    let first = keyspace.put_keeping_ttl("k", "1").await.unwrap();
    keyspace.update("k", |_| "2").await.unwrap();
    let retry = WriteOptions {
        op_id: first.receipt.op_id,
        ..WriteOptions::default()
    };
    keyspace
        .client()
        .put_keeping_ttl("k", "1", &retry)
        .await
        .unwrap();
    assert_eq!(
        keyspace.get("k").await.unwrap().value().unwrap(),
        "2",
        "the retry has no effect"
    );
    assert_eq!(expiry(&keyspace, "k").await, original);

    // The put must notice a change of the TTL alone.
    let before = keyspace.get("k").await.unwrap().context.clone();
    keyspace
        .client()
        .expire("k", None, &WriteOptions::default())
        .await
        .unwrap();
    for (intent, ttl, expected) in [
        (Intent::IfContext(before), None, reason::VERSION_MISMATCH),
        (Intent::IfValue("1".into()), None, reason::VERSION_MISMATCH),
        (Intent::Blind, Some(HOUR), reason::INVALID_ARGUMENT),
    ] {
        let options = WriteOptions {
            intent,
            ttl,
            ..WriteOptions::default()
        };
        assert_eq!(
            keyspace
                .client()
                .put_keeping_ttl("k", "3", &options)
                .await
                .unwrap_err()
                .reason(),
            expected
        );
    }
}

#[tokio::test]
async fn keys_of_every_type_are_counted_limited_and_deleted_by_prefix() {
    let cluster = Cluster::start(&[3], &[]);
    let keyspace = new_keyspace(&cluster, "async").await;
    for key in ["a/1", "a/2", "a/3", "b"] {
        keyspace.put(key, "v").await.unwrap();
    }
    keyspace
        .put_with(
            "a/3",
            "sibling",
            &WriteOptions::replacing(Context::default()),
        )
        .await
        .unwrap();
    keyspace.add("a/counter", 1).await.unwrap();
    for batch in 0..4 {
        let fields: Fields = (0..1500)
            .map(|number| (format!("{batch}/{number}"), "v"))
            .collect();
        keyspace.change_fields("a/map", fields).await.unwrap();
    }
    let first: Vec<Entry> = keyspace.scan_first("a/", 2).try_collect().await.unwrap();
    assert_eq!(
        first
            .iter()
            .map(|entry| entry.key.clone())
            .collect::<Vec<_>>(),
        ["a/1", "a/2"]
    );
    assert!(keyspace.delete_if_exists("a/1").await.unwrap());
    assert!(!keyspace.delete_if_exists("a/1").await.unwrap());
    assert_eq!(keyspace.count_keys("a/").await.unwrap(), 4);
    assert_eq!(
        keyspace.delete_prefix("").await.unwrap_err().reason(),
        reason::INVALID_ARGUMENT
    );
    assert_eq!(keyspace.delete_prefix("a/").await.unwrap(), 4);
    assert_eq!(keyspace.count_keys("").await.unwrap(), 1);

    let admin = keyspace.client().admin();
    admin.delete_keyspace("async").await.unwrap();
    assert!(
        admin
            .list_keyspaces()
            .await
            .unwrap()
            .iter()
            .all(|listed| listed.name != "async")
    );
    assert_eq!(
        admin.delete_keyspace("async").await.unwrap_err().reason(),
        reason::KEYSPACE_NOT_FOUND
    );
}
