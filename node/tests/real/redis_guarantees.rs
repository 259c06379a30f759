//! Tests of the Redis front end's guarantees that need real storage or several nodes: counters,
//! expiry, read-only mirror zones, and scripts that are shared between nodes.

use std::collections::BTreeSet;

use meridian_client::{Client as KvClient, Keyspace};
use meridian_core::api::redis_script_keys::PREFIX;
use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::nodes_client::NodesClient;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::redis::RedisTestClient;
use crate::redis_scripts::{load_script, start_with_long_timeout};

/// The SHA-1 digest of the script `return 7`.
const RETURN_7_SHA1: &str = "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9";

async fn create(cluster: &Cluster, name: &str, mode: &str) {
    let request = admin::KeyspaceCreateRequest {
        name: name.into(),
        mode: mode.into(),
        ..admin::KeyspaceCreateRequest::default()
    };
    cluster
        .admin(0)
        .await
        .keyspace_create(request)
        .await
        .unwrap();
}

async fn kv_client(cluster: &Cluster) -> Keyspace {
    let builder = KvClient::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    builder
        .timeout(TIMEOUT)
        .connect()
        .await
        .unwrap()
        .open_here()
}

#[tokio::test]
async fn counters_that_two_zones_initialize_and_increment_in_one_script_add_up() {
    let cluster = Cluster::start(&[1, 1], &["--allow-fault-injection"]);
    let mut clients = [0, 1].map(|node| RedisTestClient::connect(&cluster, node));
    let block = admin::FaultBlockRequest {
        from: "a".into(),
        to: "b".into(),
        one_way: false,
    };
    for (node, client) in clients.iter_mut().enumerate() {
        client.expect("exists used left h", ":0").await;
        cluster
            .admin(node)
            .await
            .fault_block(block.clone())
            .await
            .unwrap();
    }
    let script = "redis.call('set', 'used', 0, 'nx', 'ex', 600) redis.call('set', 'left', 100, 'nx') redis.call('hsetnx', 'h', 'n', 5)
        return {redis.call('incrby', 'used', ARGV[1]), redis.call('decrby', 'left', ARGV[1]), redis.call('hincrby', 'h', 'n', ARGV[1])}";
    assert_eq!(
        clients[0].call(&["EVAL", script, "0", "10"]),
        "[:10 :90 :15]"
    );
    assert_eq!(
        clients[1].call(&["EVAL", script, "0", "20"]),
        "[:20 :80 :25]"
    );
    for node in [0, 1] {
        let heal = admin::FaultHealRequest::default();
        cluster.admin(node).await.fault_heal(heal).await.unwrap();
    }
    for client in &mut clients {
        client.expect("mget used left", "[30 70]").await;
        client.expect("hget h n", "35").await;
        assert_ne!(client.request("ttl used"), ":-1");
    }
}

#[tokio::test]
async fn wait_in_an_isolated_zone_refers_to_the_last_write_after_select_and_reset() {
    let cluster = Cluster::prepare(&[1, 1], &["--allow-fault-injection"]);
    cluster.set_config(r#"redis_databases = ["default", "other"]"#);
    let cluster = cluster.start_all();
    create(&cluster, "other", "async").await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set order new", "+OK").await;
    client.expect("wait 1 1000", ":1").await;

    let block = admin::FaultBlockRequest {
        from: "a".into(),
        to: "b".into(),
        one_way: false,
    };
    cluster.admin(0).await.fault_block(block).await.unwrap();
    client.expect("set order paid", "+OK").await;

    for command in ["select 1", "select 0", "reset"] {
        assert!(client.request(command).starts_with('+'));
        assert_eq!(client.request("wait 1 200"), ":0", "{command}");
    }
}

#[tokio::test]
async fn writes_that_keep_a_ttl_keep_the_exact_deadline() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set a 1 pxat 4000000000123", "+OK").await;
    for write in [
        "set a 2 keepttl",
        "append a 0",
        "setrange a 0 3",
        r#"eval 'redis.call("set", "a", 1, "keepttl") return redis.call("incr", "a")' 0"#,
        r#"eval 'redis.call("incr", "a") return redis.call("pexpireat", "a", 4000000000123)' 0"#,
        "pexpireat a 4000000000123",
    ] {
        assert!(!client.request(write).starts_with('-'), "{write}");
        assert_eq!(client.request("pexpiretime a"), ":4000000000123", "{write}");
    }
}

#[tokio::test]
async fn exec_fails_after_a_watched_key_has_expired() {
    let cluster = start_with_long_timeout(&[1]);
    let (mut client, mut other) = (
        RedisTestClient::connect(&cluster, 0),
        RedisTestClient::connect(&cluster, 0),
    );
    client.expect("set a 1 px 1500", "+OK").await;
    assert_eq!(client.request("watch a"), "+OK");
    let was_live = client.request("exists a") == ":1";
    other.expect("exists a", ":0").await;
    assert_eq!(client.request("multi"), "+OK");
    assert_eq!(client.request("ping"), "+QUEUED");
    // On a machine so slow that the key expired before `WATCH`, either reply is correct.
    assert!(client.request("exec") == "[]" || !was_live);
}

#[tokio::test]
async fn scripts_of_one_transaction_get_distinct_times() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("multi", "+OK").await;
    for _ in 0..20 {
        let time = "return table.concat(redis.call('time'), '.')";
        assert_eq!(client.call(&["EVAL", time, "1", ""]), "+QUEUED");
    }
    let times = client.request("exec");
    let distinct: BTreeSet<&str> = times.trim_matches(['[', ']']).split(' ').collect();
    assert_eq!(distinct.len(), 20, "{times}");
}

#[tokio::test]
async fn key_listing_in_a_script_includes_its_own_changes() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("mset t:a 1 t:b 1 other 1", "+OK").await;
    let list = "redis.call('del', 't:a') redis.call('set', 't:c', 1)
        local keys = redis.call('keys', 't:*') table.sort(keys) return keys";
    assert_eq!(client.call(&["EVAL", list, "0"]), "[t:b t:c]");
    let fill = "for i = 1, 600 do redis.call('set', 't:' .. i, i) end";
    assert_eq!(client.call(&["EVAL", fill, "0"]), "nothing");
    let clear = "local cursor, n = '0', 0 repeat
        local page = redis.call('scan', cursor, 'match', 't:*') cursor = page[1]
        if #page[2] > 0 then n = n + redis.call('del', unpack(page[2])) end until cursor == '0' return n";
    assert_eq!(client.call(&["EVAL", clear, "0"]), ":602");
    assert_eq!(client.request("keys *"), "[other]");
    let invalid = client.call(&["EVAL", "return redis.call('scan', 12345)", "0"]);
    assert!(invalid.starts_with("-ERR invalid cursor"), "{invalid}");
}

#[tokio::test]
async fn script_that_reads_and_then_writes_in_a_mirror_zone_fails_with_readonly() {
    let cluster = Cluster::prepare(&[1, 1], &[]);
    cluster.set_config("redis_databases = [\"pages\"]");
    let cluster = cluster.start_all();
    create(&cluster, "pages", "snapshot").await;
    RedisTestClient::connect(&cluster, 0)
        .expect("set a 1", "+OK")
        .await;
    let mut mirror = RedisTestClient::connect(&cluster, 1);
    mirror.expect("exists a", ":1").await;
    let error = mirror.call(&[
        "EVAL",
        "redis.call('set', 'b', redis.call('get', 'a'))",
        "0",
    ]);
    assert!(error.starts_with("-READONLY "), "{error}");
}

#[tokio::test]
async fn scripts_load_without_a_quorum_and_reach_nodes_that_were_down() {
    let mut cluster = Cluster::start(&[3], &[]);
    cluster.kill(1);
    cluster.kill(2);
    let mut client = RedisTestClient::connect(&cluster, 0);
    for _ in 0..1100 {
        assert_eq!(load_script(&mut client, "return 7"), RETURN_7_SHA1);
    }
    cluster.kill(0);
    (0..3).for_each(|node| cluster.spawn(node));
    (0..3).for_each(|node| cluster.wait_ready(node));
    let call = format!("evalsha {RETURN_7_SHA1} 0");
    for node in [2, 0] {
        RedisTestClient::connect(&cluster, node)
            .expect(&call, ":7")
            .await;
    }
    assert!(kv_client(&cluster).await.scan("").next().await.is_none());
    RedisTestClient::connect(&cluster, 1)
        .expect(&call, ":7")
        .await;
    assert_eq!(
        RedisTestClient::connect(&cluster, 1).request("script flush"),
        "+OK"
    );
    let flushed = RedisTestClient::connect(&cluster, 1).request(&call);
    assert!(flushed.starts_with("-NOSCRIPT "), "{flushed}");
}

#[tokio::test]
async fn script_key_of_an_earlier_release_is_hidden_and_migrated() {
    let mut cluster = start_with_long_timeout(&[1]);
    let client = kv_client(&cluster).await;
    let key = [PREFIX, RETURN_7_SHA1.as_bytes()].concat();
    client.put(key.clone(), "return 7").await.unwrap();
    assert!(client.scan("").next().await.is_none());
    assert_eq!(
        RedisTestClient::connect(&cluster, 0).request("dbsize"),
        ":0"
    );
    assert!(cluster.terminate(0).success());
    cluster.spawn(0);
    cluster.wait_ready(0);
    let migrated = eventually(async || match client.get(key.clone()).await {
        Ok(entry) if entry.siblings.is_empty() => Ok(()),
        other => Err(other),
    });
    migrated.await.unwrap();
    assert_eq!(
        RedisTestClient::connect(&cluster, 0).request(&format!("evalsha {RETURN_7_SHA1} 0")),
        ":7"
    );
}

#[tokio::test]
async fn subscriber_of_a_removed_node_is_disconnected() {
    let cluster = Cluster::start(&[4], &[]);
    let mut subscriber = RedisTestClient::connect(&cluster, 3);
    subscriber
        .expect("subscribe news", "[subscribe news :1]")
        .await;
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let mut nodes = NodesClient::connect(address).await.unwrap();
    let drain = admin::NodeDrainRequest {
        name: "n4".into(),
        undo: false,
    };
    nodes.drain(drain).await.unwrap();
    let remove = admin::NodeRemoveRequest { name: "n4".into() };
    eventually(async || nodes.remove(remove.clone()).await)
        .await
        .unwrap();
    let notice = subscriber.reply().unwrap();
    assert!(
        notice.starts_with("-UNAVAILABLE node n4 was removed"),
        "{notice}"
    );
    assert_eq!(subscriber.reply(), None);
}
