//! Redis pub/sub on real nodes.

use meridian_proto::admin::v1 as pb;

use crate::cluster::Cluster;
use crate::grants::with_user;
use crate::redis::Client;

async fn listener(cluster: &Cluster, node: usize) -> Client {
    let mut client = Client::of(cluster, node);
    client.expect("subscribe news", "[subscribe news :1]").await;
    client
}

#[tokio::test]
async fn subscribers_of_all_zones_hear_each_message_once_and_in_order() {
    let cluster = Cluster::start(&[2, 1], &[]);
    let mut listeners = Vec::new();
    for node in 0..3 {
        listeners.push(listener(&cluster, node).await);
    }
    let mut by_pattern = Client::of(&cluster, 2);
    assert_eq!(by_pattern.ask("psubscribe n*"), "[psubscribe n* :1]");
    let mut client = Client::of(&cluster, 0);
    client
        .expect("pubsub numsub news x", "[news :3 x :0]")
        .await;
    client.expect("pubsub numpat", ":1").await;
    assert_eq!(client.ask("pubsub channels"), "[news]");
    for number in 0..200 {
        assert_eq!(client.ask("publish other x"), ":0");
        assert_eq!(client.ask(&format!("publish news {number}")), ":1");
    }
    for number in 0..200 {
        for listener in &mut listeners {
            assert_eq!(
                listener.reply().unwrap(),
                format!("[message news {number}]")
            );
        }
        assert_eq!(
            by_pattern.reply().unwrap(),
            format!("[pmessage n* news {number}]")
        );
    }
    drop(listeners);
    client.expect("pubsub channels", "[]").await;
}

#[tokio::test]
async fn only_what_was_done_is_published_and_once_however_often_it_ran() {
    let cluster = Cluster::start(&[1], &[]);
    let (mut listener, mut client) = (listener(&cluster, 0).await, Client::of(&cluster, 0));
    client.expect("mset a b b 1", "+OK").await;
    for line in ["watch b", "set b 2", "multi", "publish news overtaken"] {
        client.ask(line);
    }
    assert_eq!(client.ask("exec"), "[]");
    let flood = "while true do redis.call('publish', 'news', 'flood') end";
    assert!(
        client
            .call(&["eval", flood, "0"])
            .ends_with("nothing was done")
    );
    let thrice =
        "redis.call('publish', 'news', 'once') return redis.call('get', redis.call('get', 'a'))";
    assert_eq!(client.call(&["eval", thrice, "0"]), "2");
    assert_eq!(listener.reply().unwrap(), "[message news once]");
    assert_eq!(listener.ask("ping"), "[pong ]");
}

#[tokio::test]
async fn a_subscriber_gives_other_commands_in_the_newer_protocol_alone() {
    let cluster = Cluster::start(&[1], &[]);
    let mut client = listener(&cluster, 0).await;
    assert!(client.ask("get a").starts_with("-ERR Can't execute 'get'"));
    let long = format!("subscribe short {}", "x".repeat(1025));
    assert!(
        client
            .ask(&long)
            .starts_with("-ERR channel name or pattern is longer")
    );
    assert_eq!(client.ask("punsubscribe"), "[punsubscribe nothing :1]");
    assert_eq!(client.ask("unsubscribe"), "[unsubscribe news :0]");
    client.ask("hello 3");
    assert_eq!(client.ask("subscribe news"), ">[subscribe news :1]");
    client.expect("get a", "_").await;
    assert_eq!(client.ask("reset"), "+RESET");
    assert_eq!(client.ask("publish news x"), ":0");
}

#[tokio::test]
async fn a_subscriber_that_reads_nothing_loses_its_connection_and_holds_up_nobody() {
    let cluster = Cluster::start(&[1], &[]);
    let (_deaf, mut eager) = (listener(&cluster, 0).await, listener(&cluster, 0).await);
    let (mut client, large) = (Client::of(&cluster, 0), "x".repeat(1 << 20));
    for _ in 0..100 {
        client.call(&["publish", "news", &large]);
        assert!(eager.reply().unwrap().len() > large.len());
    }
    client.expect("pubsub numsub news", "[news :1]").await;
}

#[tokio::test]
async fn a_reader_listens_for_as_long_as_it_may_and_publishes_nothing() {
    let cluster = Cluster::start(&[1], &[]);
    let mut root = with_user(&cluster, &["reader"], "secret").await;
    let mut client = Client::of(&cluster, 0);
    client.expect("auth alice secret", "+OK").await;
    assert!(client.ask("publish news x").starts_with("-NOPERM "));
    assert_eq!(client.ask("subscribe news"), "[subscribe news :1]");
    let user = "alice".to_owned();
    root.users
        .user_delete(pb::UserDeleteRequest { user })
        .await
        .unwrap();
    assert!(client.reply().unwrap().starts_with("-NOPERM "));
    assert_eq!(client.reply(), None);
}
