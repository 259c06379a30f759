//! Tests of keyspace sizes, size quotas and request rate limits.

use meridian_client::{Client, WriteOptions};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::usage_client::UsageClient;
use meridian_proto::kv::v1 as kv;
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::grants::{auth, create_alice, reason};
use crate::redis::RedisTestClient;
use crate::splits::split;

pub(crate) const PASSWORD: &str = "a-long-password";

/// The size of a key that `fill` writes: two bytes of name, the value, and the charge for a version.
const KEY_BYTES: u64 = 2 + 1000 + 64;

pub(crate) async fn usage(cluster: &Cluster, node: usize) -> UsageClient<Channel> {
    UsageClient::connect(cluster.url(node)).await.unwrap()
}

async fn fill(cluster: &Cluster, node: usize, prefix: char) {
    for key in 0..10 {
        cluster
            .put_until_acknowledged(node, &format!("{prefix}{key}"), &"v".repeat(1000))
            .await;
    }
}

async fn expect_size(
    cluster: &Cluster,
    node: usize,
    is_expected: impl Fn(&pb::KeyspaceSize) -> bool,
) {
    let found = eventually(async || {
        let sizes = usage(cluster, node).await.sizes(pb::SizesRequest {}).await;
        let size = sizes.unwrap().into_inner().keyspaces.remove(0);
        (size.complete && is_expected(&size))
            .then_some(())
            .ok_or(size)
    });
    found.await.unwrap();
}

async fn expect_keys(cluster: &Cluster, keys: u64) {
    for node in 0..cluster.nodes.len() {
        expect_size(cluster, node, |size| {
            (size.keys, size.bytes) == (keys, keys * KEY_BYTES)
        })
        .await;
    }
}

async fn set_quota(cluster: &Cluster, max_bytes: u64) {
    let request = || pb::MaxSizeRequest {
        keyspace: "default".into(),
        max_bytes,
    };
    eventually(async || usage(cluster, 0).await.set_max_size(request()).await)
        .await
        .unwrap();
}

/// Waits until a node reports that the keyspace is full, and rejects a new key.
async fn expect_full(cluster: &Cluster, node: usize) {
    let reported = eventually(async || {
        let status = cluster
            .admin(node)
            .await
            .status(pb::StatusRequest::default())
            .await;
        let full = status.unwrap().into_inner().keyspaces_over_quota;
        (full == ["default"]).then_some(()).ok_or(full)
    });
    reported.await.unwrap();

    let mut redis = RedisTestClient::connect(cluster, node);
    // Each core thread learns the size at its own next tick, so the keys cover several shards.
    for key in (0..8).map(|number| format!("new{number}")) {
        let rejected = eventually(async || match cluster.put(node, &key, "v").await {
            Err(status) if reason(&status) == "QUOTA_EXCEEDED" => Ok(status),
            other => Err((other, redis.request(&format!("del {key}")))),
        });
        let status = rejected.await.unwrap();
        assert!(status.message().contains("--max-size"), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_keyspace_rejects_growth_and_accepts_everything_that_frees_space() {
    let cluster = Cluster::start(&[3], &[]);
    fill(&cluster, 0, 'a').await;
    let mut redis = RedisTestClient::connect(&cluster, 1);
    redis.expect("hset map a 1 b 2", ":2").await;
    redis.expect("rpush list a b", ":2").await;
    redis.expect("zadd ranks 1 a 2 b", ":2").await;
    redis.expect("incr count", ":1").await;
    set_quota(&cluster, 3 * KEY_BYTES).await;
    for node in 0..3 {
        expect_full(&cluster, node).await;
    }

    for growing in [
        "set b 1",
        "append a0 x",
        "mset b 1 c 2",
        "hset map c 3",
        "rpush list c",
        "sadd set a",
        "incr b",
    ] {
        let reply = redis.request(growing);
        assert!(reply.starts_with("-OOM"), "{growing}: {reply}");
    }
    for (command, reply) in [
        ("strlen a0", ":1000"),
        ("set a0 short", "+OK"),
        ("incr count", ":2"),
        ("hincrby map b 1000", ":1002"),
        ("lmove list working left right", "a"),
        ("lmove working list left left", "a"),
        ("rename a9 a-much-longer-name", "+OK"),
        ("expire a1 1000", ":1"),
        ("expire map 1000", ":1"),
        ("hdel map a", ":1"),
        ("lpop list", "a"),
        ("zrem ranks a", ":1"),
        ("del map list ranks a1 a2 a3 a4 a5 a6 a7 a8", ":11"),
    ] {
        assert_eq!(redis.request(command), reply, "{command}");
    }
    redis.expect("set b 1", "+OK").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn zones_converge_above_the_quota_and_report_their_backlog() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    fill(&cluster, 0, 'a').await;
    expect_keys(&cluster, 10).await;
    set_quota(&cluster, 1).await;
    expect_full(&cluster, 2).await;

    cluster.kill(2);
    set_quota(&cluster, 0).await;
    eventually(async || cluster.put(0, "gone", "v").await)
        .await
        .unwrap();
    fill(&cluster, 0, 'b').await;
    set_quota(&cluster, 1).await;
    assert_eq!(
        RedisTestClient::connect(&cluster, 0).request("del gone"),
        ":1"
    );
    expect_size(&cluster, 0, |size| {
        size.backlog_bytes >= 10_000 && size.tombstones >= 1
    })
    .await;

    cluster.spawn(2);
    cluster.wait_ready(2);
    expect_keys(&cluster, 20).await;
    expect_size(&cluster, 0, |size| size.backlog_bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn size_and_quota_survive_a_split_and_a_mode_change() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    fill(&cluster, 0, 'a').await;
    expect_keys(&cluster, 10).await;
    set_quota(&cluster, KEY_BYTES).await;

    split(&cluster, 2).await;
    expect_keys(&cluster, 10).await;
    expect_full(&cluster, 1).await;

    let alter = || pb::KeyspaceAlterRequest {
        name: "default".into(),
        policy: Some(pb::Policy {
            mode: "sync".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    eventually(async || cluster.admin(0).await.keyspace_alter(alter()).await)
        .await
        .unwrap();
    let altered = eventually(async || {
        let modes = crate::alter::modes(&cluster).await;
        (modes == ["sync"; 3]).then_some(()).ok_or(modes)
    });
    altered.await.unwrap();
    expect_keys(&cluster, 10).await;
    expect_full(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_applies_to_one_user_on_every_protocol_until_it_is_removed() {
    let cluster = Cluster::start(&[1], &[]);
    create_alice(&cluster, &["writer"], PASSWORD).await;
    cluster.put_until_acknowledged(0, "k", "v").await;
    let (mut operator, mut grpc) = (usage(&cluster, 0).await, cluster.kv(0).await);
    let limit = |per_second| pb::RateLimitRequest {
        user: "alice".into(),
        per_second,
    };
    let batch = || kv::BatchGetRequest {
        keys: vec!["k".into(); 1000],
        ..Default::default()
    };
    let builder = Client::builder()
        .endpoints([format!("{}:7400", cluster.nodes[0].ip)])
        .user("alice", PASSWORD);
    let client = builder.timeout(TIMEOUT).connect().await.unwrap();

    // Each key counts, so the batch that is accepted uses up the next 1,000 seconds.
    operator.set_rate_limit(limit(1)).await.unwrap();
    let rejected = eventually(async || {
        grpc.batch_get(auth(PASSWORD, batch()))
            .await
            .err()
            .ok_or(())
    });
    let status = rejected.await.unwrap();
    assert_eq!(reason(&status), "RATE_LIMITED");
    assert!(
        status
            .get_details_retry_info()
            .unwrap()
            .retry_delay
            .unwrap()
            > TIMEOUT
    );

    let mut redis = RedisTestClient::connect(&cluster, 0);
    assert_eq!(redis.call(&["auth", "alice", PASSWORD]), "+OK");
    let reply = redis.request("set k changed");
    assert!(reply.starts_with("-RATELIMITED"), "{reply}");
    let reply = redis.call(&["script", "load", "return 1"]);
    assert!(reply.starts_with("-RATELIMITED"), "{reply}");
    redis.expect("ping", "+PONG").await;
    let error = client
        .put("k", "changed", &WriteOptions::default())
        .await
        .unwrap_err();
    assert_eq!(
        (error.reason(), error.retry_after().is_some()),
        ("RATE_LIMITED", true)
    );
    assert_eq!(cluster.get(0, "k").await.unwrap(), ["v"]);

    operator.set_rate_limit(limit(0)).await.unwrap();
    redis.expect("get k", "v").await;
}

#[tokio::test]
async fn calls_of_several_requests_wait_for_the_rate_limit() {
    let cluster = Cluster::start(&[1], &[]);
    create_alice(&cluster, &["writer"], PASSWORD).await;
    cluster.put_until_acknowledged(0, "k", "v").await;
    let builder = Client::builder()
        .endpoints([format!("{}:7400", cluster.nodes[0].ip)])
        .user("alice", PASSWORD);
    let client = builder.timeout(TIMEOUT).connect().await.unwrap();
    let limit = pb::RateLimitRequest {
        user: "alice".into(),
        per_second: 20,
    };
    usage(&cluster, 0)
        .await
        .set_rate_limit(limit)
        .await
        .unwrap();
    let options = WriteOptions::default();
    while client.put("k", "v", &options).await.is_ok() {}

    let writes = (0..40).map(|key| meridian_client::Write::Put {
        key: key.to_string().into(),
        value: "v".into(),
        options: options.clone(),
    });
    for result in client.batch_write(writes.collect()).await {
        result.unwrap();
    }

    let mut scan = client.scan(meridian_client::ScanQuery::default());
    let mut keys = 0;
    while let Some(page) = scan.next_entries().await.unwrap() {
        keys += page.len();
    }
    assert_eq!(keys, 41);
}

#[tokio::test]
async fn limit_of_an_unknown_keyspace_or_user_is_rejected() {
    let cluster = Cluster::start(&[1], &[]);
    set_quota(&cluster, 0).await;
    let mut operator = usage(&cluster, 0).await;

    let quota = operator
        .set_max_size(pb::MaxSizeRequest {
            keyspace: "missing".into(),
            max_bytes: 1,
        })
        .await;
    let rate = operator
        .set_rate_limit(pb::RateLimitRequest {
            user: "missing".into(),
            per_second: 1,
        })
        .await;
    assert_eq!(reason(&quota.unwrap_err()), "KEYSPACE_NOT_FOUND");
    assert_eq!(reason(&rate.unwrap_err()), "INVALID_ARGUMENT");
}
