//! The Redis front end, tested over sockets with a minimal client that sends commands and compares
//! the replies as text.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use meridian_proto::admin::v1 as pb;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::grants::create_alice;

/// A blocking connection to a node's Redis port.
pub(crate) struct RedisTestClient(BufReader<TcpStream>);

impl RedisTestClient {
    pub(crate) fn connect(cluster: &Cluster, node: usize) -> Self {
        let stream = TcpStream::connect((&*cluster.nodes[node].ip, 7403)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(BufReader::new(stream))
    }

    pub(crate) fn send(&mut self, line: &str) -> std::io::Result<()> {
        self.0.get_mut().write_all(format!("{line}\r\n").as_bytes())
    }

    /// Reads the next reply as text, or returns `None` if the connection is closed.
    ///
    /// A bulk string is returned unchanged, and a null bulk string as `nothing`. An array is
    /// returned in square brackets. Every other type keeps its RESP type prefix.
    pub(crate) fn reply(&mut self) -> Option<String> {
        let mut line = String::new();
        let bytes = self.0.read_line(&mut line).unwrap_or(0);
        let line = line.strip_suffix("\r\n").filter(|_| bytes > 0)?;
        let length = |text: &str| text.parse::<usize>().ok();
        match line.split_at(1) {
            ("$", bytes) => Some(length(bytes).map_or_else(
                || "nothing".to_owned(),
                |bytes| {
                    let mut text = vec![0; bytes + 2];
                    self.0.read_exact(&mut text).unwrap();
                    text.truncate(bytes);
                    String::from_utf8(text).unwrap()
                },
            )),
            (prefix @ ("*" | ">" | "%"), count) => {
                let count = length(count).unwrap_or(0) * if prefix == "%" { 2 } else { 1 };
                let parts = (0..count).map(|_| self.reply().unwrap());
                let prefix = prefix.trim_matches('*');
                Some(format!("{prefix}[{}]", parts.collect::<Vec<_>>().join(" ")))
            }
            _ => Some(line.to_owned()),
        }
    }

    pub(crate) fn request(&mut self, line: &str) -> String {
        self.send(line).unwrap();
        self.reply().unwrap()
    }

    /// Sends a command as an array of bulk strings, so that its arguments may contain any
    /// characters, and returns the reply.
    pub(crate) fn call(&mut self, args: &[&str]) -> String {
        let bulk = |arg: &&str| format!("${}\r\n{arg}\r\n", arg.len());
        let bulks: String = args.iter().map(bulk).collect();
        let command = format!("*{}\r\n{bulks}", args.len());
        self.0.get_mut().write_all(command.as_bytes()).unwrap();
        self.reply().unwrap()
    }

    /// Repeats the command `line` until its reply is `expected`.
    pub(crate) async fn expect(&mut self, line: &str, expected: &str) {
        let result = eventually(async || match self.request(line) {
            found if found == expected => Ok(()),
            other => Err(other),
        });
        result
            .await
            .unwrap_or_else(|last| panic!("{line}: {last}, not {expected}"));
    }
}

#[tokio::test]
async fn increments_from_all_zones_add_up_and_every_node_serves_every_key() {
    let cluster = Cluster::start(&[2, 1], &[]);
    let mut clients = [0, 1, 2].map(|node| RedisTestClient::connect(&cluster, node));
    clients[0].expect("incr likes", ":1").await;
    for client in &mut clients {
        for _ in 0..10 {
            let sum = client.request("incr likes");
            assert!(sum.starts_with(':'), "{sum}");
        }
    }
    for client in &mut clients {
        client.expect("get likes", "31").await;
    }
    assert_eq!(clients[0].request("set shared x"), "+OK");
    assert_eq!(clients[0].request("wait 1 30000"), ":1");
    clients[2].expect("get shared", "x").await;
    // A rate limiter increments a counter and sets its TTL in one transaction. The counter must
    // expire in all zones.
    assert_eq!(clients[0].request("multi"), "+OK");
    assert_eq!(clients[0].request("incr hits"), "+QUEUED");
    assert_eq!(clients[0].request("pexpire hits 1500"), "+QUEUED");
    assert_eq!(clients[0].request("exec"), "[:1 :1]");
    clients[2].expect("exists hits", ":0").await;
}

#[tokio::test]
async fn exec_aborts_when_another_client_changed_a_watched_key() {
    let cluster = Cluster::start(&[1], &[]);
    let (mut client, mut other) = (
        RedisTestClient::connect(&cluster, 0),
        RedisTestClient::connect(&cluster, 0),
    );
    client.expect("set a 1", "+OK").await;
    for (concurrent, expected) in [("get a", "[+OK]"), ("set a 5", "[]"), ("set a 5", "[]")] {
        assert_eq!(client.request("watch a"), "+OK");
        other.request(concurrent);
        assert_eq!(client.request("multi"), "+OK");
        assert_eq!(client.request("set a 2"), "+QUEUED");
        assert_eq!(client.request("exec"), expected, "after {concurrent}");
    }
    assert_eq!(client.request("get a"), "5");
}

#[tokio::test]
async fn pipelined_commands_take_effect_in_order() {
    let cluster = Cluster::start(&[3], &[]);
    let mut client = RedisTestClient::connect(&cluster, 2);
    client.expect("incr a", ":1").await;
    for round in 0..50 {
        let lines = [
            format!("set a {round}"),
            "get a".to_owned(),
            "incr a".to_owned(),
            "append a x".to_owned(),
            "del a".to_owned(),
            "exists a".to_owned(),
        ];
        client.send(&lines.join("\r\n")).unwrap();
        let replies: Vec<String> = lines.iter().map(|_| client.reply().unwrap()).collect();
        let (sum, length) = (format!(":{}", round + 1), (round + 1).to_string().len() + 1);
        let length = format!(":{length}");
        assert_eq!(
            replies,
            ["+OK", &round.to_string(), &sum, &length, ":1", ":0"]
        );
    }
}

#[tokio::test]
async fn slow_command_does_not_delay_replies_to_earlier_commands() {
    let mut cluster = Cluster::start(&[1, 1], &[]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("incr a", ":1").await;
    cluster.kill(1);
    // The other zone is down and cannot receive the write, so `WAIT` blocks until its timeout.
    let lines = "incr a\r\nwait 1 3000\r\necho last";
    client.send(lines).unwrap();
    let mut first = [0; 512];
    let bytes = client.0.get_mut().read(&mut first).unwrap();
    assert_eq!(String::from_utf8_lossy(&first[..bytes]), ":2\r\n");
    assert_eq!(client.reply().unwrap(), ":0");
    assert_eq!(client.reply().unwrap(), "last");
}

#[tokio::test]
async fn every_applied_command_gets_its_reply_during_shutdown() {
    let mut cluster = Cluster::start(&[1], &[]);
    RedisTestClient::connect(&cluster, 0)
        .expect("incr a", ":1")
        .await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    let socket = client.0.get_ref().try_clone().unwrap();
    let writer = std::thread::spawn(move || {
        let mut socket = socket;
        // Keep sending until the node closes the connection.
        while socket.write_all(&b"incr a\r\n".repeat(8)).is_ok() {}
    });
    let (sender, sums) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        let replies = std::iter::from_fn(|| client.reply());
        for sum in replies {
            assert!(sum.starts_with(':'), "{sum}");
            sender.send(sum).unwrap();
        }
    });
    let mut acked = sums.iter().take(500).count();
    assert!(cluster.terminate(0).success());
    writer.join().unwrap();
    reader.join().unwrap();
    acked += sums.iter().count();
    cluster.spawn(0);
    cluster.wait_ready(0);
    let sum = (acked + 1).to_string();
    RedisTestClient::connect(&cluster, 0)
        .expect("get a", &sum)
        .await;
}

#[tokio::test]
async fn users_log_in_and_are_limited_by_their_roles() {
    let cluster = Cluster::start(&[1], &[]);
    let mut root = create_alice(&cluster, &["reader"], "secret").await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set a 1", "+OK").await;
    let error = client.request("auth alice wrong");
    assert!(error.starts_with("-WRONGPASS "), "{error}");
    assert_eq!(client.request("auth alice secret"), "+OK");
    assert_eq!(client.request("get a"), "1");
    assert!(client.request("kv.get a").contains("value 1 "));
    for line in [
        "set a 2",
        "incr a",
        "append a 2",
        "del a",
        "flushdb",
        "kv.put a 2 context ''",
        "kv.del a context ''",
    ] {
        let denied = client.request(line);
        assert!(denied.starts_with("-NOPERM "), "{line}: {denied}");
    }
    let user = "alice".to_owned();
    let deleted = root.users.user_delete(pb::UserDeleteRequest { user });
    deleted.await.unwrap();
    client
        .expect("get a", "-NOAUTH Authentication required.")
        .await;
}

#[tokio::test]
async fn unauthenticated_client_is_rejected_and_limited_to_small_commands() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config("grants = \"required\"");
    let cluster = cluster.start_all();
    let mut client = RedisTestClient::connect(&cluster, 0);
    for line in ["ping", "get a", "set a 1", "nothing"] {
        assert_eq!(client.request(line), "-NOAUTH Authentication required.");
    }
    assert!(client.request("hello 3").starts_with("-NOAUTH "));
    let long = client.request("*2\r\n$4\r\nauth\r\n$20000");
    assert_eq!(long, "-ERR Protocol error: invalid bulk length");
    assert_eq!(client.reply(), None);
}

#[tokio::test]
async fn every_node_counts_the_keys_of_its_zone() {
    let cluster = Cluster::start(&[3], &[]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("incr a", ":1").await;
    for line in [
        "mset b 1 c 2 d 3",
        "setex e 3600 x",
        "del c",
        "eval return(1) 0",
    ] {
        assert!(!client.request(line).starts_with('-'), "{line}");
    }
    for node in 0..3 {
        let mut client = RedisTestClient::connect(&cluster, node);
        assert_eq!(client.request("dbsize"), ":4");
        client
            .expect(
                "info keyspace",
                "# Keyspace\r\ndb0:keys=4,expires=1,avg_ttl=0\r\n",
            )
            .await;
    }
    assert_eq!(client.request("flushdb"), "+OK");
    assert_eq!(client.request("dbsize"), ":0");
}

#[tokio::test]
async fn pipeline_pauses_while_replies_are_unread_but_its_input_is_still_read() {
    let cluster = Cluster::start(&[1], &[]);
    let (mut slow, mut other) = (
        RedisTestClient::connect(&cluster, 0),
        RedisTestClient::connect(&cluster, 0),
    );
    slow.expect("setrange large 999999 x", ":1000000").await;
    let echo = format!("echo {}", "x".repeat(50_000));
    let lines = [
        vec!["mget large large"; 40],
        vec!["set last 1"],
        vec![&*echo; 150],
    ]
    .concat();
    slow.0.get_ref().set_write_timeout(Some(TIMEOUT)).unwrap();
    slow.send(&lines.join("\r\n")).unwrap();
    assert_eq!(other.request("get last"), "nothing");
    for _ in &lines {
        assert!(!slow.reply().unwrap().starts_with('-'));
    }
    assert_eq!(other.request("get last"), "1");
}
