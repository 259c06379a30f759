//! Redis pub/sub on real nodes.

use meridian_proto::admin::v1 as pb;

use crate::cluster::Cluster;
use crate::grants::create_alice;
use crate::redis::RedisTestClient;

async fn subscribe(cluster: &Cluster, node: usize) -> RedisTestClient {
    let mut client = RedisTestClient::connect(cluster, node);
    client.expect("subscribe news", "[subscribe news :1]").await;
    client
}

#[tokio::test]
async fn subscribers_in_all_zones_receive_each_message_once_and_in_order() {
    let cluster = Cluster::start(&[2, 1], &[]);
    let mut subscribers = Vec::new();
    for node in 0..3 {
        subscribers.push(subscribe(&cluster, node).await);
    }
    let mut by_pattern = RedisTestClient::connect(&cluster, 2);
    assert_eq!(by_pattern.request("psubscribe n*"), "[psubscribe n* :1]");
    let mut client = RedisTestClient::connect(&cluster, 0);
    client
        .expect("pubsub numsub news x", "[news :3 x :0]")
        .await;
    client.expect("pubsub numpat", ":1").await;
    assert_eq!(client.request("pubsub channels"), "[news]");
    for number in 0..200 {
        assert_eq!(client.request("publish other x"), ":0");
        assert_eq!(client.request(&format!("publish news {number}")), ":1");
    }
    for number in 0..200 {
        for subscriber in &mut subscribers {
            assert_eq!(
                subscriber.reply().unwrap(),
                format!("[message news {number}]")
            );
        }
        assert_eq!(
            by_pattern.reply().unwrap(),
            format!("[pmessage n* news {number}]")
        );
    }
    drop(subscribers);
    client.expect("pubsub channels", "[]").await;
}

#[tokio::test]
async fn messages_are_published_only_on_commit_and_once_even_if_a_script_reruns() {
    let cluster = Cluster::start(&[1], &[]);
    let (mut subscriber, mut client) = (
        subscribe(&cluster, 0).await,
        RedisTestClient::connect(&cluster, 0),
    );
    client.expect("mset a b b 1", "+OK").await;
    for line in ["watch b", "set b 2", "multi", "publish news overtaken"] {
        client.request(line);
    }
    assert_eq!(client.request("exec"), "[]");
    let flood = "while true do redis.call('publish', 'news', 'flood') end";
    assert!(
        client
            .call(&["eval", flood, "0"])
            .contains("nothing was done")
    );
    let runs_thrice =
        "redis.call('publish', 'news', 'once') return redis.call('get', redis.call('get', 'a'))";
    assert_eq!(client.call(&["eval", runs_thrice, "0"]), "2");
    assert_eq!(subscriber.reply().unwrap(), "[message news once]");
    assert_eq!(subscriber.request("ping"), "[pong ]");
}

#[tokio::test]
async fn subscriber_can_run_other_commands_only_in_resp3() {
    let cluster = Cluster::start(&[1], &[]);
    let mut client = subscribe(&cluster, 0).await;
    assert!(
        client
            .request("get a")
            .starts_with("-ERR Can't execute 'get'")
    );
    let long = format!("subscribe short {}", "x".repeat(1025));
    assert!(
        client
            .request(&long)
            .starts_with("-ERR channel name or pattern is longer")
    );
    assert_eq!(client.request("punsubscribe"), "[punsubscribe nothing :1]");
    assert_eq!(client.request("unsubscribe"), "[unsubscribe news :0]");
    client.request("hello 3");
    assert_eq!(client.request("subscribe news"), ">[subscribe news :1]");
    client.expect("get a", "_").await;
    assert_eq!(client.request("reset"), "+RESET");
    assert_eq!(client.request("publish news x"), ":0");
}

#[tokio::test]
async fn subscriber_that_never_reads_is_disconnected_without_blocking_others() {
    let cluster = Cluster::start(&[1], &[]);
    let (_stalled, mut active) = (subscribe(&cluster, 0).await, subscribe(&cluster, 0).await);
    let (mut client, large) = (RedisTestClient::connect(&cluster, 0), "x".repeat(1 << 20));
    for _ in 0..100 {
        client.call(&["publish", "news", &large]);
        assert!(active.reply().unwrap().len() > large.len());
    }
    client.expect("pubsub numsub news", "[news :1]").await;
}

#[tokio::test]
async fn read_only_user_cannot_publish_and_stays_subscribed_until_deleted() {
    let cluster = Cluster::start(&[1], &[]);
    let mut root = create_alice(&cluster, &["reader"], "secret").await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("auth alice secret", "+OK").await;
    assert!(client.request("publish news x").starts_with("-NOPERM "));
    assert_eq!(client.request("subscribe news"), "[subscribe news :1]");
    let user = "alice".to_owned();
    root.users
        .user_delete(pb::UserDeleteRequest { user })
        .await
        .unwrap();
    assert!(client.reply().unwrap().starts_with("-NOPERM "));
    assert_eq!(client.reply(), None);
}
