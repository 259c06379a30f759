//! Redis commands, transactions and scripts that change tens of thousands of members or keys.

use crate::cluster::Cluster;
use crate::redis::RedisTestClient;

const COUNT: usize = 20_000;

/// Starts one node. A slow test machine is not the subject, so commands have more time than by default.
async fn start() -> (Cluster, RedisTestClient) {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config("redis_answer_ms = 20000");
    let cluster = cluster.start_all();
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("exists a b c d e f g h i j k l", ":0").await;
    (cluster, client)
}

/// Sends `command`, followed by the arguments that `words` returns for each number below `count`.
fn call_with(
    client: &mut RedisTestClient,
    command: &str,
    count: usize,
    words: impl Fn(usize) -> String,
) -> String {
    let line = (0..count).map(words).collect::<Vec<_>>().join(" ");
    client.call(
        &command
            .split(' ')
            .chain(line.split(' '))
            .collect::<Vec<_>>(),
    )
}

#[tokio::test]
async fn commands_change_twenty_thousand_members_or_keys() {
    let (_cluster, mut client) = start().await;
    let (count, pair) = (format!(":{COUNT}"), |number| format!("{number} m{number}"));

    assert_eq!(call_with(&mut client, "zadd z", COUNT, pair), count);
    assert_eq!(call_with(&mut client, "hset h", COUNT, pair), count);
    assert_eq!(call_with(&mut client, "mset", COUNT, pair), "+OK");
    assert_eq!(client.request("get 19999"), "m19999");
    assert_eq!(client.request("rename z y"), "+OK");
    assert_eq!(client.request("zrank y m19999"), ":19999");
}

#[tokio::test]
async fn script_moves_a_backlog_of_due_jobs() {
    let (_cluster, mut client) = start().await;
    call_with(&mut client, "zadd due", COUNT, |job| {
        format!("{job} j{job}")
    });

    let migrate = "local jobs = redis.call('zrangebyscore', KEYS[1], '-inf', '+inf')
        redis.call('zremrangebyrank', KEYS[1], 0, #jobs - 1)
        for i = 1, #jobs, 100 do redis.call('rpush', KEYS[2], unpack(jobs, i, i + 99)) end
        return redis.call('llen', KEYS[2])";
    let moved = client.call(&["eval", migrate, "2", "due", "ready"]);
    assert_eq!(moved, format!(":{COUNT}"));
    assert_eq!(client.request("exists due"), ":0");
    assert_eq!(client.request("lrange ready -2 -1"), "[j19998 j19999]");
}

#[tokio::test]
async fn write_beyond_the_limit_has_no_effect() {
    let (_cluster, mut client) = start().await;

    for command in ["sadd k", "rpush k"] {
        let reply = call_with(&mut client, command, 32_769, |number| number.to_string());
        assert!(
            reply.contains("32768") && reply.ends_with("(TOO_LARGE)"),
            "{reply}"
        );
    }
    let reply = call_with(&mut client, "mset", 60_000, |key| format!("k{key} value"));
    assert!(reply.ends_with("TOO_LARGE)"), "{reply}");
    assert_eq!(client.request("dbsize"), ":0");
}
