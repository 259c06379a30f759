//! The reports of Redis commands that are rejected although Redis would run them.

use crate::cluster::Cluster;
use crate::redis::RedisTestClient;

/// Returns the reason, the last command and the count of each rejection in the first node's status.
async fn reported(cluster: &Cluster) -> Vec<String> {
    let request = meridian_proto::admin::v1::StatusRequest::default();
    let status = cluster.admin(0).await.status(request).await.unwrap();
    let rejections = status.into_inner().redis_rejections.into_iter();
    let mut lines: Vec<String> = rejections
        .map(|one| format!("{} {} {}", one.reason, one.command, one.count))
        .collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn rejections_reach_the_status_and_the_log_but_errors_of_redis_do_not() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("exists a b c d e f g h i j k l", ":0").await;

    client.request("rpush jobs a");
    for command in [
        "get jobs",
        "nonsense",
        "set k",
        "select 99",
        "client nonsense",
    ] {
        assert!(client.request(command).starts_with('-'), "{command}");
    }
    client.call(&["eval", "return redis.error_reply('ERR mine (MINE)')", "0"]);
    for own_error in ["CONFLICT secret", "ERR secret (SCRIPT_LIMIT)"] {
        let reply = client.call(&["eval", "return redis.error_reply(ARGV[1])", "0", own_error]);
        assert_eq!(reply, format!("-{own_error}"));
    }
    assert_eq!(reported(&cluster).await, [""; 0]);

    for command in [
        "lpop jobs",
        "brpop jobs 1",
        "xadd stream * a secret",
        "select 3",
    ] {
        assert!(client.request(command).starts_with("-ERR"), "{command}");
    }
    client.call(&["eval", "return redis.pcall('lpop', KEYS[1])", "1", "jobs"]);
    client.call(&["eval", "while true do end", "0"]);
    for command in ["multi", "copy a b db 1", "exec"] {
        client.request(command);
    }
    client.request("psubscribe __keyevent@0__:*");

    let expected = [
        "COMMAND_UNSUPPORTED EXEC 2",
        "DATABASE_NOT_CONFIGURED SELECT 1",
        "NOTIFICATIONS_UNSUPPORTED PSUBSCRIBE 1",
        "POP_NOT_ALLOWED EVAL 3",
        "SCRIPT_LIMIT EVAL 1",
    ];
    assert_eq!(reported(&cluster).await, expected);

    let mut cluster = cluster;
    drop(client);
    assert!(cluster.terminate(0).success());
    let log = cluster.log(0);
    assert!(log.contains("alter default --mode sync"), "{log}");
    assert!(log.contains("xadd") && !log.contains("secret"), "{log}");
}
