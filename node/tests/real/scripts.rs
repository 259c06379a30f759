//! Redis Lua scripts on real nodes: common application patterns, and the limits on a misbehaving
//! script.

use std::thread::scope;
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::redis::Client;

/// A script that releases a lock only if the caller still holds it.
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";

/// A rate-limiter script that counts a request and returns the number of requests in the current
/// window.
const LIMIT: &str = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return n";

/// Starts a cluster with a long timeout for Redis commands, because CI machines are slow.
pub(crate) fn patient(zones: &[usize]) -> Cluster {
    let cluster = Cluster::prepare(zones, &[]);
    cluster.set("redis_answer_ms = 30000");
    cluster.started()
}

pub(crate) fn loaded(client: &mut Client, script: &str) -> String {
    let name = client.call(&["SCRIPT", "LOAD", script]);
    assert_eq!(name.len(), 40, "{name}");
    name
}

#[tokio::test]
async fn a_lock_is_let_go_by_its_holder_alone() {
    let cluster = patient(&[1]);
    let mut client = Client::of(&cluster, 0);
    client.expect("set lock mine nx px 60000", "+OK").await;
    assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock", "other"]), ":0");
    assert_eq!(client.ask("get lock"), "mine");
    assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock", "mine"]), ":1");
    assert_eq!(client.ask("exists lock"), ":0");
    // The script runs atomically with the other commands of a transaction.
    assert_eq!(client.ask("multi"), "+OK");
    assert_eq!(client.ask("set lock mine"), "+QUEUED");
    assert_eq!(
        client.call(&["EVAL", RELEASE, "1", "lock", "mine"]),
        "+QUEUED"
    );
    assert_eq!(client.ask("exec"), "[+OK :1]");
}

#[tokio::test]
async fn what_one_node_knows_all_know_and_nobody_sees() {
    let cluster = patient(&[3]);
    let mut clients = [0, 1, 2].map(|node| Client::of(&cluster, node));
    clients[0].expect("incr a", ":1").await;
    let unknown = clients[0].call(&["EVALSHA", &"0".repeat(40), "0"]);
    assert!(unknown.starts_with("-NOSCRIPT "), "{unknown}");
    let name = loaded(&mut clients[0], LIMIT);
    assert_eq!(
        clients[1].call(&["EVALSHA", &name, "1", "hits", "60000"]),
        ":1"
    );
    assert_eq!(
        clients[2].call(&["EVALSHA", &name, "1", "hits", "60000"]),
        ":2"
    );
    assert_eq!(clients[2].call(&["EVAL", "return 7", "0"]), ":7");
    let seven = clients[2].call(&["EVAL", "return redis.sha1hex('return 7')", "0"]);
    assert_eq!(clients[0].call(&["EVALSHA", &seven, "0"]), ":7");
    assert_eq!(clients[1].ask("dbsize"), ":2");
    assert_eq!(clients[1].ask("keys *"), "[a hits]");
    assert_eq!(clients[1].ask("scan 0 count 100"), "[0 [a hits]]");
    assert_eq!(clients[1].ask("flushall"), "+OK");
    assert_eq!(
        clients[1].ask(&format!("script exists {name} x")),
        "[:1 :0]"
    );
    assert_eq!(clients[1].ask("script flush"), "+OK");
    assert_eq!(clients[1].ask(&format!("script exists {name}")), "[:0]");
}

#[tokio::test]
async fn keys_that_a_script_did_not_name_are_found_and_all_its_time_is_one() {
    let cluster = patient(&[1]);
    let mut client = Client::of(&cluster, 0);
    client.expect("incr b", ":1").await;
    assert_eq!(client.ask("mset next b b 5"), "+OK");
    let follow = "local t = redis.call('time') redis.call('incr', 'runs')
        local n = redis.call('incrby', redis.call('get', 'next'), 2)
        local u = redis.call('time') return {n, t[1] == u[1] and t[2] == u[2]}";
    assert_eq!(client.call(&["EVAL", follow, "0"]), "[:7 :1]");
    assert_eq!(client.ask("mget b runs"), "[7 1]");
}

#[tokio::test]
async fn whoever_comes_at_once_is_counted_by_all_nodes() {
    let cluster = patient(&[2, 1]);
    Client::of(&cluster, 0).expect("incr a", ":1").await;
    Client::of(&cluster, 2).expect("incr b", ":1").await;
    let started = Instant::now();
    scope(|scope| {
        for connection in 0..24 {
            let mut client = Client::of(&cluster, connection % 3);
            scope.spawn(move || {
                for _ in 0..5 {
                    let count = client.call(&["EVAL", LIMIT, "1", "hits", "60000"]);
                    assert!(count.starts_with(':'), "{count}");
                }
            });
        }
    });
    println!("120 calls: {:?}", started.elapsed());
    for node in 0..3 {
        Client::of(&cluster, node).expect("get hits", "120").await;
    }
    let left = Client::of(&cluster, 2).ask("pttl hits");
    assert!(
        left.trim_start_matches(':').parse::<i64>().unwrap() > 0,
        "{left}"
    );
}

#[tokio::test]
async fn no_script_holds_up_others_or_takes_the_node() {
    let cluster = patient(&[1]);
    let mut client = Client::of(&cluster, 0);
    client.expect("set a 1", "+OK").await;
    let bad = [
        "while true do pcall(function() while true do end end) end",
        "local t = {} while true do t[#t + 1] = string.rep('x', 100000) .. #t end",
        "return string.rep('a', 100000):find('.-.-.-.-b')",
        "redis.call('set', KEYS[1], 2) while true do end",
    ];
    scope(|scope| {
        for script in bad.into_iter().chain(bad) {
            let mut client = Client::of(&cluster, 0);
            scope.spawn(move || {
                let started = Instant::now();
                let refusal = client.call(&["EVAL", script, "1", "a"]);
                assert!(refusal.ends_with("nothing was done"), "{script}: {refusal}");
                assert!(started.elapsed() < Duration::from_secs(20));
                assert_eq!(client.ask("ping"), "+PONG");
            });
        }
        std::thread::sleep(Duration::from_millis(300));
        let started = Instant::now();
        assert_eq!(client.ask("get a"), "1");
        assert_eq!(client.ask("incr b"), ":1");
        assert!(started.elapsed() < Duration::from_secs(5));
    });
    assert_eq!(client.ask("get a"), "1");
    let long = format!("return 1 --{}", "x".repeat((1 << 20) - 11));
    assert_eq!(client.call(&["EVAL", &long, "0"]), ":1");
    let longer = client.call(&["EVAL", &format!("{long}x"), "0"]);
    assert!(longer.starts_with("-ERR "), "{longer}");
    let deep = client.call(&["EVAL", &"(".repeat(500_000), "0"]);
    assert!(deep.starts_with("-ERR Error compiling script"), "{deep}");
}
