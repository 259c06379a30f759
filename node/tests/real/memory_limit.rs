//! Tests of a node that has a memory limit.

use meridian_client::{Client, ReadOptions, WriteOptions};
use meridian_proto::admin::v1::DiagnoseRequest;
use meridian_proto::kv::v1 as kv;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::redis::RedisTestClient;

/// With this limit, four values of a mebibyte fill the budget for pending writes or unsent responses.
const SMALL_LIMIT: &str = "memory_limit_bytes = 134217728";

#[tokio::test(flavor = "multi_thread")]
async fn burst_beyond_the_budget_is_rejected_in_part_and_succeeds_on_retries() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config(SMALL_LIMIT);
    let cluster = cluster.start_all();
    let log = cluster.log(0);
    assert!(
        log.contains("memory budget") && log.contains("128 MiB is too small"),
        "{log}"
    );
    let client = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let client = client.timeout(TIMEOUT).connect().await.unwrap();
    let (value, write, read) = (
        "v".repeat(1 << 20),
        WriteOptions::default(),
        ReadOptions::default(),
    );
    let puts = (0..24).map(|key| client.put(format!("k{key}"), value.clone(), &write));
    futures::future::try_join_all(puts).await.unwrap();
    let gets = (0..24).map(|key| client.get(format!("k{key}"), &read));
    futures::future::try_join_all(gets).await.unwrap();
    let metrics = client.admin().nodes()[0]
        .diagnose(DiagnoseRequest {})
        .await
        .unwrap()
        .metrics;
    assert!(metrics.contains("OVERLOADED"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_that_other_nodes_forward_do_not_exhaust_the_memory_of_the_leader() {
    const READS: usize = 400;
    let cluster = Cluster::prepare(&[3], &[]);
    cluster.set_config(SMALL_LIMIT);
    let cluster = cluster.start_all();
    cluster
        .put_until_acknowledged(0, "large", &"v".repeat(1 << 20))
        .await;
    let before: Vec<u64> = (0..3).map(|node| cluster.peak_memory_mib(node)).collect();
    for node in 0..3 {
        let request = kv::BatchGetRequest {
            keys: vec!["large".into(); READS],
            ..Default::default()
        };
        // Only some of the reads succeed.
        drop(cluster.kv(node).await.batch_get(request).await);
        assert_eq!(cluster.get(node, "large").await.unwrap()[0].len(), 1 << 20);
    }
    for (node, before) in before.into_iter().enumerate() {
        let growth = cluster.peak_memory_mib(node) - before;
        assert!(growth < 150, "node {node} grew by {growth} MiB");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_watchers_stay_within_the_budget_and_do_not_block_one_that_reads() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config(SMALL_LIMIT);
    let cluster = cluster.start_all();
    cluster.put_until_acknowledged(0, "config", "v").await;
    let mut watchers = Vec::new();
    for _ in 0..50 {
        let request = kv::WatchRequest {
            keys: Some(kv::watch_request::Keys::Key("config".into())),
            ..Default::default()
        };
        let mut watcher = cluster
            .kv(0)
            .await
            .watch(request)
            .await
            .unwrap()
            .into_inner();
        watcher.message().await.unwrap();
        watchers.push(watcher);
    }
    let before = cluster.peak_memory_mib(0);

    for letter in 'a'..='l' {
        let value = letter.to_string().repeat(1_000_000);
        let is_written = |event: &kv::WatchEvent| event.value == value;
        let receive = async {
            while !watchers[0]
                .message()
                .await
                .unwrap()
                .unwrap()
                .events
                .iter()
                .any(is_written)
            {}
        };
        let (written, received) = tokio::join!(
            eventually(async || cluster.put(0, "config", &value).await),
            tokio::time::timeout(TIMEOUT, receive)
        );
        written.unwrap();
        received.unwrap();
    }
    let growth = cluster.peak_memory_mib(0) - before;
    assert!(growth < 150, "the node grew by {growth} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn operate_streams_that_are_not_read_end_within_the_budget() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config(SMALL_LIMIT);
    let cluster = cluster.start_all();
    let key = "k".repeat(1_000);
    cluster.put_until_acknowledged(0, &key, "v").await;
    let before = cluster.peak_memory_mib(0);

    let get = kv::Operation {
        operation: Some(kv::operation::Operation::Get(kv::Get {
            key: key.clone().into(),
            ..Default::default()
        })),
        ..Default::default()
    };
    let message = kv::OperateRequest {
        operations: vec![get; 64],
        ..Default::default()
    };
    // Each stream sends 64 MB, which is more than its window and its limit of operations.
    let (mut streams, mut senders) = (Vec::new(), Vec::new());
    for _ in 0..16 {
        let (sender, mut requests) = tokio::sync::mpsc::channel(1);
        let requests = futures::stream::poll_fn(move |context| requests.poll_recv(context));
        streams.push(cluster.kv(0).await.operate(requests).await.unwrap());
        let message = message.clone();
        senders.push(async move {
            for _ in 0..1_000 {
                drop(sender.send(message.clone()).await);
            }
        });
    }
    tokio::time::timeout(TIMEOUT * 3, futures::future::join_all(senders))
        .await
        .unwrap();

    let growth = cluster.peak_memory_mib(0) - before;
    assert!(growth < 100, "the node grew by {growth} MiB");
    assert_eq!(cluster.get(0, &key).await.unwrap(), ["v"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_clients_keep_no_memory_for_their_last_large_request() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config(SMALL_LIMIT);
    let cluster = cluster.start_all();
    cluster.put_until_acknowledged(0, "k", "v").await;
    let before = cluster.peak_memory_mib(0);

    let mut idle = Vec::new();
    for _ in 0..60 {
        let client = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
        let client = client.timeout(TIMEOUT).connect().await.unwrap();
        // The value is rejected, so only the request's buffer could remain.
        let put = client
            .put("k", "v".repeat(4 << 20), &WriteOptions::default())
            .await;
        assert_eq!(put.unwrap_err().reason(), "VALUE_TOO_LARGE");
        idle.push(client);
    }

    let growth = cluster.peak_memory_mib(0) - before;
    assert!(growth < 100, "the node grew by {growth} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn watched_redis_keys_count_as_client_buffers_until_they_are_released() {
    let cluster = Cluster::prepare(&[1], &[]).start_all();
    cluster.put_until_acknowledged(0, "k", "v").await;
    let [mut watcher, mut observer] = [0; 2].map(|node| RedisTestClient::connect(&cluster, node));
    let mut buffered_bytes = || {
        let info = observer.request("info memory");
        let digits = info
            .split_once("mem_clients_normal:")
            .unwrap()
            .1
            .chars()
            .take_while(char::is_ascii_digit);
        digits.collect::<String>().parse::<usize>().unwrap()
    };

    for key in 0..400 {
        assert_eq!(watcher.request(&format!("watch {key:0500}")), "+OK");
    }
    assert!(buffered_bytes() > 200_000);

    assert_eq!(watcher.request("unwatch"), "+OK");
    assert!(buffered_bytes() < 10_000);
}

#[tokio::test]
async fn redis_command_that_would_exceed_the_budget_is_rejected() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config(SMALL_LIMIT);
    let cluster = cluster.start_all();
    cluster.put_until_acknowledged(0, "k", "v").await;
    let mut redis = RedisTestClient::connect(&cluster, 0);
    assert_eq!(redis.call(&["set", "k", &"v".repeat(1 << 20)]), "+OK");

    let reply = redis.request(&format!("mget{}", " k".repeat(100)));
    assert!(reply.ends_with("(TOO_LARGE)"), "{} bytes", reply.len());
    redis.expect("strlen k", ":1048576").await;
}
