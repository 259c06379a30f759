//! Tests of the reports on busy keys and clients, and on slow requests.

use meridian_client::{Traceparent, WriteOptions};
use meridian_proto::admin::v1 as pb;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Request};

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::grants::{auth, create_alice};
use crate::quotas::{PASSWORD, usage};
use crate::redis::RedisTestClient;
use crate::transaction_levels::connect;

/// Starts a cluster in which every request is slow, and writes the key `secret`.
async fn start(zones: &[usize]) -> Cluster {
    let cluster = Cluster::prepare(zones, &[]);
    cluster.set_config("slow_request_ms = 0");
    let cluster = cluster.start_all();
    cluster.put_until_acknowledged(0, "secret", "v").await;
    cluster
}

fn traceparent(trace: usize) -> String {
    format!("00-{trace:032x}-00f067aa0ba902b7-01")
}

fn traced_put(traceparent: &str) -> Request<kv::PutRequest> {
    let put = Some(kv::Put {
        key: "secret".into(),
        ..Default::default()
    });
    let mut request = Request::new(kv::PutRequest {
        keyspace: String::new(),
        put,
    });
    request
        .metadata_mut()
        .insert("traceparent", traceparent.parse().unwrap());
    request
}

async fn logged(cluster: &Cluster, trace: usize) -> pb::SlowRequest {
    let query = || pb::SlowLogRequest {
        trace_id: format!("{trace:032x}"),
        ..Default::default()
    };
    let found = eventually(async || {
        let log = usage(cluster, 0)
            .await
            .slow_log(query())
            .await
            .unwrap()
            .into_inner();
        log.requests.first().cloned().ok_or(log)
    });
    found.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_log_has_the_trace_id_and_the_phases_of_each_request() {
    let cluster = start(&[3]).await;
    let mut phases = Vec::new();
    for node in 0..3 {
        eventually(async || {
            cluster
                .kv(node)
                .await
                .put(traced_put(&traceparent(node + 1)))
                .await
        })
        .await
        .unwrap();
        let entry = logged(&cluster, node + 1).await;
        assert_eq!(
            (&entry.node, &*entry.operation),
            (&cluster.nodes[node].name, "put")
        );
        assert_eq!(
            entry.phases.iter().map(|phase| phase.us).sum::<u64>(),
            entry.total_us
        );
        phases.extend(entry.phases);
    }

    let client = connect(&cluster, "default", TIMEOUT).await;
    let options = WriteOptions::default();
    let trace: Traceparent = traceparent(9).parse().unwrap();
    trace
        .scope(client.put("traced", "v", &options))
        .await
        .unwrap();
    client.put("untraced", "v", &options).await.unwrap();
    let entry = logged(&cluster, 9).await;
    assert_eq!(entry.key.unwrap().name, "traced");

    phases.extend(entry.phases);
    for name in ["queueing", "fsync", "quorum", "forwarding"] {
        assert!(
            phases
                .iter()
                .any(|phase| phase.name == name && phase.us > 0),
            "{name}: {phases:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_meets_a_prepared_transaction_reports_its_lock_wait() {
    let cluster = start(&[3]).await;
    let client = connect(&cluster, "default", TIMEOUT).await;

    let found = eventually(async || {
        let mut redis = RedisTestClient::connect(&cluster, 0);
        let transaction = std::thread::spawn(move || redis.request("mset a 1 b 1 c 1 d 1 e 1 f 1"));
        while !transaction.is_finished() {
            let options = WriteOptions::default();
            futures::future::try_join_all(
                ["a", "b", "c"].map(|key| client.put(key, "2", &options)),
            )
            .await
            .unwrap();
        }

        let query = pb::SlowLogRequest {
            limit: 100,
            ..Default::default()
        };
        let log = usage(&cluster, 0)
            .await
            .slow_log(query)
            .await
            .unwrap()
            .into_inner();
        let puts = log
            .requests
            .into_iter()
            .filter(|entry| entry.operation == "put");
        puts.flat_map(|entry| entry.phases)
            .find(|phase| phase.name == "lock_wait" && phase.us > 0)
            .ok_or("no put has waited")
    });
    found.await.unwrap();
}

#[tokio::test]
async fn malformed_traceparent_is_ignored_and_an_invalid_query_is_rejected() {
    let cluster = start(&[1]).await;
    assert!(traceparent(0).parse::<Traceparent>().is_err());
    cluster
        .kv(0)
        .await
        .put(traced_put("00-nonsense"))
        .await
        .unwrap();

    for (limit, order) in [(101, 0), (1, 77)] {
        let top = usage(&cluster, 0)
            .await
            .top(pb::TopRequest {
                limit,
                order,
                ..Default::default()
            })
            .await;
        assert_eq!(top.unwrap_err().code(), Code::InvalidArgument);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn top_finds_the_hot_key_and_client_of_another_node_and_names_a_dead_node() {
    let mut cluster = start(&[3]).await;
    cluster.kill(2);
    let mut redis = RedisTestClient::connect(&cluster, 1);
    assert_eq!(redis.request("client setname worker"), "+OK");

    let found = eventually(async || {
        for command in ["get hot", "get hot", "get hot", "get cold"] {
            redis.request(command);
        }
        let top = usage(&cluster, 0)
            .await
            .top(pb::TopRequest::default())
            .await
            .unwrap()
            .into_inner();
        let key = top
            .keys
            .first()
            .and_then(|row| row.key.clone())
            .unwrap_or_default();
        let client = top
            .clients
            .first()
            .and_then(|row| row.client.clone())
            .unwrap_or_default();
        if key.name == "hot" && client.name == "worker" {
            Ok(top)
        } else {
            Err(top)
        }
    });
    let top = found.await.unwrap();
    assert_eq!(top.keyspaces[0].keyspace, "default");
    assert!(top.shards.iter().any(|row| row.shard == top.keys[0].shard));
    assert_eq!(top.missing_nodes, ["n3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_names_reach_neither_a_monitoring_user_nor_the_diagnostics() {
    let cluster = start(&[1]).await;
    create_alice(&cluster, &["monitor"], PASSWORD).await;
    let mut reports = usage(&cluster, 0).await;

    let top = eventually(async || {
        cluster.get(0, "secret").await.unwrap();
        let top = reports
            .top(auth(PASSWORD, pb::TopRequest::default()))
            .await
            .unwrap()
            .into_inner();
        (!top.keys.is_empty()).then_some(top).ok_or(())
    });
    let top = top.await.unwrap();
    let log = reports
        .slow_log(auth(PASSWORD, pb::SlowLogRequest::default()))
        .await
        .unwrap()
        .into_inner();
    let mut redis = RedisTestClient::connect(&cluster, 0);
    assert!(redis.request("slowlog get").contains("secret"));
    assert_eq!(redis.call(&["auth", "alice", PASSWORD]), "+OK");
    let admin = connect(&cluster, "default", TIMEOUT).await.admin();
    let diagnosis = admin.nodes()[0]
        .diagnose(pb::DiagnoseRequest {})
        .await
        .unwrap();

    for report in [
        format!("{top:?}"),
        format!("{log:?}"),
        redis.request("slowlog get"),
        format!("{diagnosis:?}"),
    ] {
        assert!(
            report.contains("default") && !report.contains("secret"),
            "{report}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_sees_only_its_own_redis_connections_and_slow_commands() {
    let cluster = start(&[1]).await;
    create_alice(&cluster, &["writer"], PASSWORD).await;
    let [mut operator, mut alice] = [0; 2].map(|node| RedisTestClient::connect(&cluster, node));
    assert_eq!(alice.call(&["auth", "alice", PASSWORD]), "+OK");
    alice.expect("set mine value", "+OK").await;

    let all = operator.request("client list");
    assert!(
        all.lines().count() == 2 && all.contains("cmd=set user=alice"),
        "{all}"
    );
    assert_eq!(alice.request("client list").lines().count(), 1);
    let log = alice.request("slowlog get -1");
    assert!(
        log.contains("[SET mine (keyspace default; ")
            && !log.contains("secret")
            && !log.contains("value"),
        "{log}"
    );

    for (command, error) in [
        ("slowlog reset", "-NOPERM"),
        ("slowlog get -2", "-ERR"),
        ("client list type none", "-ERR"),
    ] {
        assert!(alice.request(command).starts_with(error), "{command}");
    }
    assert_eq!(operator.request("slowlog reset"), "+OK");
    assert!(!alice.request("slowlog get").contains("mine"));
}
