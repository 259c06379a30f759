//! Redis Lua scripts on real nodes: common application patterns, and the limits on a misbehaving
//! script.

use std::thread::scope;
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::redis::RedisTestClient;

/// A script that releases a lock only if the caller still holds it.
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";

/// A rate-limiter script that counts a request and returns the number of requests in the current
/// window.
const RATE_LIMIT: &str = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return n";

/// Starts a cluster with a long timeout for Redis commands, because CI machines are slow.
pub(crate) fn start_with_long_timeout(zones: &[usize]) -> Cluster {
    let cluster = Cluster::prepare(zones, &[]);
    cluster.set_config("redis_answer_ms = 30000");
    cluster.start_all()
}

pub(crate) fn load_script(client: &mut RedisTestClient, script: &str) -> String {
    let sha = client.call(&["SCRIPT", "LOAD", script]);
    assert_eq!(sha.len(), 40, "{sha}");
    sha
}

#[tokio::test]
async fn only_the_holder_can_release_a_lock() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set lock mine nx px 60000", "+OK").await;
    assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock", "other"]), ":0");
    assert_eq!(client.request("get lock"), "mine");
    assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock", "mine"]), ":1");
    assert_eq!(client.request("exists lock"), ":0");
    // The script runs atomically with the other commands of a transaction.
    assert_eq!(client.request("multi"), "+OK");
    assert_eq!(client.request("set lock mine"), "+QUEUED");
    assert_eq!(
        client.call(&["EVAL", RELEASE, "1", "lock", "mine"]),
        "+QUEUED"
    );
    assert_eq!(client.request("exec"), "[+OK :1]");
}

#[tokio::test]
async fn scripts_are_shared_by_all_nodes_and_not_visible_as_keys() {
    let cluster = start_with_long_timeout(&[3]);
    let mut clients = [0, 1, 2].map(|node| RedisTestClient::connect(&cluster, node));
    clients[0].expect("incr a", ":1").await;
    let unknown = clients[0].call(&["EVALSHA", &"0".repeat(40), "0"]);
    assert!(unknown.starts_with("-NOSCRIPT "), "{unknown}");
    let sha = load_script(&mut clients[0], RATE_LIMIT);
    assert_eq!(
        clients[1].call(&["EVALSHA", &sha, "1", "hits", "60000"]),
        ":1"
    );
    assert_eq!(
        clients[2].call(&["EVALSHA", &sha, "1", "hits", "60000"]),
        ":2"
    );
    assert_eq!(clients[2].call(&["EVAL", "return 7", "0"]), ":7");
    let seven = clients[2].call(&["EVAL", "return redis.sha1hex('return 7')", "0"]);
    assert_eq!(clients[0].call(&["EVALSHA", &seven, "0"]), ":7");
    assert_eq!(clients[1].request("dbsize"), ":2");
    assert_eq!(clients[1].request("keys *"), "[a hits]");
    assert_eq!(clients[1].request("scan 0 count 100"), "[0 [a hits]]");
    assert_eq!(clients[1].request("flushall"), "+OK");
    assert_eq!(
        clients[1].request(&format!("script exists {sha} x")),
        "[:1 :0]"
    );
    assert_eq!(clients[1].request("script flush"), "+OK");
    assert_eq!(clients[1].request(&format!("script exists {sha}")), "[:0]");
}

#[tokio::test]
async fn script_can_use_undeclared_keys_and_sees_a_constant_time() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("incr b", ":1").await;
    assert_eq!(client.request("mset next b b 5"), "+OK");
    let script = "local t = redis.call('time') redis.call('incr', 'runs')
        local n = redis.call('incrby', redis.call('get', 'next'), 2)
        local u = redis.call('time') return {n, t[1] == u[1] and t[2] == u[2]}";
    assert_eq!(client.call(&["EVAL", script, "0"]), "[:7 :1]");
    assert_eq!(client.request("mget b runs"), "[7 1]");
}

#[tokio::test]
async fn concurrent_rate_limit_calls_on_all_nodes_are_all_counted() {
    let cluster = start_with_long_timeout(&[2, 1]);
    RedisTestClient::connect(&cluster, 0)
        .expect("incr a", ":1")
        .await;
    RedisTestClient::connect(&cluster, 2)
        .expect("incr b", ":1")
        .await;
    let started = Instant::now();
    scope(|scope| {
        for connection in 0..24 {
            let mut client = RedisTestClient::connect(&cluster, connection % 3);
            scope.spawn(move || {
                for _ in 0..5 {
                    let count = client.call(&["EVAL", RATE_LIMIT, "1", "hits", "60000"]);
                    assert!(count.starts_with(':'), "{count}");
                }
            });
        }
    });
    println!("120 calls: {:?}", started.elapsed());
    for node in 0..3 {
        RedisTestClient::connect(&cluster, node)
            .expect("get hits", "120")
            .await;
    }
    let ttl = RedisTestClient::connect(&cluster, 2).request("pttl hits");
    assert!(
        ttl.trim_start_matches(':').parse::<i64>().unwrap() > 0,
        "{ttl}"
    );
}

#[tokio::test]
async fn runaway_scripts_neither_block_other_clients_nor_crash_the_node() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set a 1", "+OK").await;
    let runaway = [
        "while true do pcall(function() while true do end end) end",
        "local t = {} while true do t[#t + 1] = string.rep('x', 100000) .. #t end",
        "return string.rep('a', 100000):find('.-.-.-.-b')",
        "redis.call('set', KEYS[1], 2) while true do end",
    ];
    scope(|scope| {
        for script in runaway.into_iter().chain(runaway) {
            let mut client = RedisTestClient::connect(&cluster, 0);
            scope.spawn(move || {
                let started = Instant::now();
                let error = client.call(&["EVAL", script, "1", "a"]);
                assert!(error.contains("nothing was done"), "{script}: {error}");
                assert!(started.elapsed() < Duration::from_secs(20));
                assert_eq!(client.request("ping"), "+PONG");
            });
        }
        std::thread::sleep(Duration::from_millis(300));
        let started = Instant::now();
        assert_eq!(client.request("get a"), "1");
        assert_eq!(client.request("incr b"), ":1");
        assert!(started.elapsed() < Duration::from_secs(5));
    });
    assert_eq!(client.request("get a"), "1");
    let long = format!("return 1 --{}", "x".repeat((1 << 20) - 11));
    assert_eq!(client.call(&["EVAL", &long, "0"]), ":1");
    let longer = client.call(&["EVAL", &format!("{long}x"), "0"]);
    assert!(longer.starts_with("-ERR "), "{longer}");
    let deep = client.call(&["EVAL", &"(".repeat(500_000), "0"]);
    assert!(deep.starts_with("-ERR Error compiling script"), "{deep}");
}
