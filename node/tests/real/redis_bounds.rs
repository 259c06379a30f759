//! Tests of `INCREX`. The expected replies are those of Redis 8.8.

use crate::cluster::Cluster;
use crate::redis::RedisTestClient;
use crate::redis_contention;
use crate::redis_scripts::start_with_long_timeout;

/// Commands with their replies. `K` is a key that does not exist at first.
const REPLIES: &[(&str, &str)] = &[
    ("increx K byint -1 lbound 0", "[:0 :0]"),
    ("exists K", ":0"),
    ("increx K", "[:1 :1]"),
    ("increx K byint 5 ubound 3", "[:1 :0]"),
    ("increx K byint 5 ubound 3 saturate", "[:3 :2]"),
    ("increx K byint -2 lbound 1", "[:1 :-2]"),
    ("increx K byint -9 lbound 0 saturate", "[:0 :-1]"),
    ("increx K lbound 10", "[:0 :0]"),
    ("increx K ubound 0 ex 100", "[:0 :0]"),
    ("ttl K", ":-1"),
    ("increx K ubound 9 exat 4000000000", "[:1 :1]"),
    ("increx K exat 4100000000 enx", "[:2 :1]"),
    ("increx K", "[:3 :1]"),
    ("expiretime K", ":4000000000"),
    ("increx K persist", "[:4 :1]"),
    ("ttl K", ":-1"),
    ("increx K pxat 4100000000000 enx", "[:5 :1]"),
    ("expiretime K", ":4100000000"),
    ("increx K pxat 1", "[:6 :1]"),
    ("exists K", ":0"),
    ("increx K byfloat 0.1", "[0.1 0.1]"),
    ("increx K byfloat 0.2 ubound 0.3", "[0.3 0.2]"),
    ("increx K byfloat 1 ubound 1.25", "[0.3 0]"),
    ("increx K byfloat 1 ubound 1.25 saturate", "[1.25 0.95]"),
    ("increx K", "-ERR value is not an integer or out of range"),
];

async fn connect(cluster: &Cluster, node: usize) -> RedisTestClient {
    let mut client = RedisTestClient::connect(cluster, node);
    client.expect("exists a b c d e f g h i j k l", ":0").await;
    client
}

/// Returns the reply to `line` in a transaction, as a list of one.
fn in_transaction(client: &mut RedisTestClient, line: &str) -> String {
    assert_eq!(client.request("multi"), "+OK");
    assert_eq!(client.request(line), "+QUEUED");
    client.request("exec")
}

#[tokio::test]
async fn increx_replies_as_redis_does_alone_and_in_a_transaction() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = connect(&cluster, 0).await;

    for (line, reply) in REPLIES {
        assert_eq!(client.request(&line.replace('K', "one")), *reply, "{line}");
        let replies = in_transaction(&mut client, &line.replace('K', "other"));
        assert_eq!(replies, format!("[{reply}]"), "{line}");
    }
}

#[tokio::test]
async fn increx_with_bad_arguments_writes_nothing() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = connect(&cluster, 0).await;

    for (options, error) in [
        ("byint", "syntax error"),
        ("more", "syntax error"),
        ("byint 1 byfloat 2", "syntax error"),
        ("lbound 1 lbound 1", "syntax error"),
        ("ex 10 persist", "syntax error"),
        ("enx persist", "syntax error"),
        ("enx", "ENX flag requires an expiration"),
        ("ex 0", "invalid expire time in 'increx' command"),
        ("byint x", "Increment is not an integer or out of range"),
        ("ubound 1.5", "UBOUND is not an integer or out of range"),
        ("byfloat 1 lbound x", "LBOUND is not a valid float"),
        ("byfloat inf", "BYFLOAT increment cannot be Infinity"),
        ("lbound 5 ubound 3", "LBOUND can't be greater than UBOUND"),
    ] {
        let reply = client.request(&format!("increx n {options}"));
        assert_eq!(reply, format!("-ERR {error}"), "{options}");
    }
    assert_eq!(client.request("exists n"), ":0");

    assert_eq!(client.request("rpush list a"), ":1");
    let reply = client.request("increx list lbound 0");
    assert!(reply.starts_with("-WRONGTYPE"), "{reply}");
}

#[tokio::test]
async fn buyers_in_three_zones_sell_exactly_the_stock() {
    const SALE: &str = "increx stock byint -1 lbound 0";
    let cluster = redis_contention::start(&[1, 1, 1], 30_000).await;
    let mut clients = [0, 0, 1, 1, 2, 2].map(|node| RedisTestClient::connect(&cluster, node));
    assert_eq!(clients[0].request("incrby stock 20"), ":20");

    let buy = |number: usize, client: &mut RedisTestClient| {
        let replies = (0..5).map(|_| match number % 2 {
            0 => client.request(SALE),
            _ => in_transaction(client, SALE),
        });
        replies.filter(|reply| reply.contains(" :-1]")).count()
    };
    let sold: usize = std::thread::scope(|scope| {
        let buyers = clients.iter_mut().enumerate();
        let buyers = buyers.map(|(number, client)| scope.spawn(move || buy(number, client)));
        let buyers: Vec<_> = buyers.collect();
        buyers.into_iter().map(|buyer| buyer.join().unwrap()).sum()
    });

    assert_eq!((sold, clients[5].request("get stock")), (20, "0".into()));
}

#[tokio::test]
async fn bound_that_several_zones_could_pass_is_rejected() {
    let cluster = start_with_long_timeout(&[1, 1]);
    let mut client = connect(&cluster, 0).await;

    for reply in [
        client.request("increx n ubound 5"),
        client.request("increx n ubound 5 ex 60 enx"),
        in_transaction(&mut client, "increx n ubound 5"),
    ] {
        assert!(reply.contains("INVALID_ARGUMENT"), "{reply}");
    }
    assert_eq!(client.request("increx n ex 60 enx"), "[:1 :1]");
}
