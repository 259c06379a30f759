//! Tests of the write levels of transactions, and of `WAIT` after a Redis transaction.

use std::time::Duration;

use meridian_client::{Action, Client, Effect, Transaction, TransactionOutcome, WriteLevel};
use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::levels::{heal, isolate_zone, three_zones};
use crate::redis::RedisTestClient;

/// Enough keys that a transaction writes several shards.
const KEYS: [&str; 8] = ["k0", "k1", "k2", "k3", "k4", "k5", "k6", "k7"];

/// Connects to the node of zone `a`.
pub(crate) async fn connect(cluster: &Cluster, keyspace: &str, timeout: Duration) -> Client {
    let builder = Client::builder()
        .endpoints([format!("{}:7400", cluster.nodes[0].ip)])
        .keyspace(keyspace)
        .stay_in_zone();
    builder.timeout(timeout).connect().await.unwrap()
}

fn put_all(value: &'static str, level: WriteLevel) -> Transaction {
    let puts = KEYS.iter().map(|key| Action::put(*key, value));
    puts.fold(Transaction::new().level(level), Transaction::then)
}

async fn commit(client: &Client, transaction: Transaction) -> TransactionOutcome {
    let committed = eventually(async || client.transact(transaction.clone()).await);
    committed.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_transaction_is_whole_in_the_other_zones_after_its_zone_dies() {
    let mut cluster = three_zones();
    let client = connect(&cluster, "default", TIMEOUT).await;

    let outcome = commit(&client, put_all("1", WriteLevel::Zones(2))).await;
    assert!(outcome.parts > 1 && outcome.zones.len() >= 2, "{outcome:?}");
    let outcome = commit(&client, put_all("2", WriteLevel::All)).await;
    assert_eq!(outcome.zones, ["a", "b", "c"]);
    cluster.kill(0);

    for key in KEYS {
        assert_eq!(cluster.get(1, key).await.unwrap(), ["2"]);
        assert_eq!(cluster.get(2, key).await.unwrap(), ["2"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_zone_commits_and_reports_the_missed_level_until_a_retry_reaches_it() {
    let cluster = three_zones();
    let patient = connect(&cluster, "default", TIMEOUT).await;
    commit(&patient, put_all("0", WriteLevel::All)).await;
    isolate_zone(&cluster, "a").await;

    let hasty = connect(&cluster, "default", Duration::from_secs(3)).await;
    let transaction = put_all("1", WriteLevel::Zones(2)).then_add("count", 1);
    let missed = hasty.transact(transaction.clone()).await.unwrap_err();
    assert_eq!(
        (missed.reason(), missed.effect()),
        ("LEVEL_NOT_REACHED", Effect::Applied)
    );
    assert_eq!(cluster.get(0, "k7").await.unwrap(), ["1"]);

    heal(&cluster).await;
    let retried = commit(&patient, transaction.op_id(missed.op_id().unwrap())).await;
    assert!(retried.repeated && retried.zones.len() >= 2, "{retried:?}");
    let mut redis = RedisTestClient::connect(&cluster, 0);
    assert_eq!(redis.request("get count"), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn level_that_cannot_be_met_is_rejected_without_effect() {
    let cluster = three_zones();
    let client = connect(&cluster, "default", TIMEOUT).await;
    commit(&client, put_all("1", WriteLevel::Zone)).await;
    let policy = admin::Policy {
        mode: "snapshot".into(),
        home: "a".into(),
        ..admin::Policy::default()
    };
    let created = client.admin().create_keyspace("mirrored", policy, 2).await;
    created.unwrap();
    let mirrored = connect(&cluster, "mirrored", TIMEOUT).await;

    for (client, zones, reason) in [
        (&client, 4, "INVALID_ARGUMENT"),
        (&mirrored, 2, "LEVEL_UNSUPPORTED"),
    ] {
        let rejected = client.transact(put_all("2", WriteLevel::Zones(zones)));
        let rejected = rejected.await.unwrap_err();
        assert_eq!(
            (rejected.reason(), rejected.effect()),
            (reason, Effect::None)
        );
    }
    assert_eq!(cluster.get(0, "k0").await.unwrap(), ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_counts_only_zones_with_the_whole_transaction_or_script() {
    let cluster = three_zones();
    let mut redis = RedisTestClient::connect(&cluster, 0);
    redis.expect("exists k0 k1 k2 k3 k4 k5 k6 k7", ":0").await;
    let script = "for n = 0, 7 do redis.call('set', 'k' .. n, 'script') end return 1";

    for value in ["multi", "script"] {
        isolate_zone(&cluster, "a").await;
        if value == "script" {
            assert_eq!(redis.call(&["EVAL", script, "0"]), ":1");
        } else {
            redis.request("multi");
            for key in KEYS {
                redis.request(&format!("set {key} multi"));
            }
            assert!(redis.request("exec").starts_with("[+OK"));
        }
        assert_eq!(redis.request("wait 1 300"), ":0");

        heal(&cluster).await;
        redis.expect("wait 2 1000", ":2").await;
        for key in KEYS {
            assert_eq!(cluster.get(1, key).await.unwrap(), [value]);
            assert_eq!(cluster.get(2, key).await.unwrap(), [value]);
        }
    }
}
