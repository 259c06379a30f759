//! Tests of the limits on the memory that Redis commands and scripts use on a real node.

use crate::redis::RedisTestClient;
use crate::redis_scripts::start_with_long_timeout;

/// How much a node's peak memory may grow during a test. It allows for a script's memory limit, one
/// batch of values that are read together, and the allocator's overhead.
const GROWTH_MIB_MAX: u64 = 128;

#[tokio::test]
async fn scripts_that_copy_a_large_string_many_times_stay_within_their_budget() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set a 1", "+OK").await;
    let before = cluster.peak_memory_mib(0);
    let setup = "local s, t = string.rep('x', 1e6), {} for i = 1, 800 do t[i] = s end";
    for copy in [
        "struct.pack(string.rep('s', 800), unpack(t))",
        "struct.size(string.rep('b', 15e6))",
        "redis.call('mget', unpack(t))",
        "redis.log(0, unpack(t)) error('logged')",
        "cmsgpack.unpack(string.rep('a', 15e6))",
        "for i = 1, 800 do t[i] = {ok = s} end return t",
    ] {
        let reply = client.call(&["EVAL", &format!("{setup} {copy}"), "0"]);
        assert!(reply.starts_with("-ERR "), "{copy}: {reply:.100}");
        let growth = cluster.peak_memory_mib(0) - before;
        assert!(growth < GROWTH_MIB_MAX, "{copy}: {growth} MiB");
    }
}

#[tokio::test]
async fn commands_that_need_no_value_do_not_load_large_values() {
    let mut cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set a 1", "+OK").await;
    let keys: Vec<String> = (0..300).map(|key| format!("k{key}")).collect();
    let filler = "x".repeat(1_000_000);
    for key in &keys {
        assert_eq!(client.call(&["SET", key, &format!("{key}{filler}")]), "+OK");
    }
    let all = keys.join(" ");
    // Restart the node to reset its peak memory.
    assert!(cluster.terminate(0).success());
    cluster.spawn(0);
    cluster.wait_ready(0);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("strlen k0", ":1000002").await;
    let before = cluster.peak_memory_mib(0);
    assert_eq!(client.request(&format!("exists {all}")), ":300");
    assert_eq!(client.request(&format!("watch {all}")), "+OK");
    assert_eq!(client.request("unwatch"), "+OK");
    let mut sum_over_keys = |body: &str| {
        let script =
            format!("'local n = 0 for _, k in ipairs(KEYS) do n = n + {body} end return n'");
        client.request(&format!("eval {script} 300 {all}"))
    };
    assert_eq!(sum_over_keys(r#"redis.call("exists", k)"#), ":300");
    let error = sum_over_keys(r#"#redis.call("get", k)"#);
    assert!(error.contains("memory limit"), "{error}");
    assert_eq!(client.request(&format!("del {all}")), ":300");
    assert_eq!(client.request(&format!("exists {all}")), ":0");
    let growth = cluster.peak_memory_mib(0) - before;
    assert!(growth < GROWTH_MIB_MAX, "{growth} MiB");
}
