//! The Redis front end, tested over sockets with a minimal client that sends commands and compares
//! the replies as text.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use meridian_proto::admin::v1 as pb;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::grants::with_user;

/// A blocking connection to a node's Redis port.
pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn of(cluster: &Cluster, node: usize) -> Self {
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
            (mark @ ("*" | ">" | "%"), count) => {
                let count = length(count).unwrap_or(0) * if mark == "%" { 2 } else { 1 };
                let parts = (0..count).map(|_| self.reply().unwrap());
                let mark = mark.trim_matches('*');
                Some(format!("{mark}[{}]", parts.collect::<Vec<_>>().join(" ")))
            }
            _ => Some(line.to_owned()),
        }
    }

    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.send(line).unwrap();
        self.reply().unwrap()
    }

    /// Sends a command as an array of bulk strings, so that its arguments may contain any
    /// characters, and returns the reply.
    pub(crate) fn call(&mut self, words: &[&str]) -> String {
        let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
        let bulks: String = words.iter().map(bulk).collect();
        let command = format!("*{}\r\n{bulks}", words.len());
        self.0.get_mut().write_all(command.as_bytes()).unwrap();
        self.reply().unwrap()
    }

    /// Repeats the command `line` until its reply is `expected`.
    pub(crate) async fn expect(&mut self, line: &str, expected: &str) {
        let seen = eventually(async || match self.ask(line) {
            found if found == expected => Ok(()),
            other => Err(other),
        });
        seen.await
            .unwrap_or_else(|last| panic!("{line}: {last}, not {expected}"));
    }
}

#[tokio::test]
async fn all_zones_add_to_one_number_and_each_takes_every_key() {
    let cluster = Cluster::start(&[2, 1], &[]);
    let mut clients = [0, 1, 2].map(|node| Client::of(&cluster, node));
    clients[0].expect("incr likes", ":1").await;
    for client in &mut clients {
        for _ in 0..10 {
            let sum = client.ask("incr likes");
            assert!(sum.starts_with(':'), "{sum}");
        }
    }
    for client in &mut clients {
        client.expect("get likes", "31").await;
    }
    assert_eq!(clients[0].ask("set shared x"), "+OK");
    assert_eq!(clients[0].ask("wait 1 30000"), ":1");
    clients[2].expect("get shared", "x").await;
    // A rate limiter increments a counter and sets its TTL in one transaction. The counter must
    // expire in all zones.
    assert_eq!(clients[0].ask("multi"), "+OK");
    assert_eq!(clients[0].ask("incr hits"), "+QUEUED");
    assert_eq!(clients[0].ask("pexpire hits 1500"), "+QUEUED");
    assert_eq!(clients[0].ask("exec"), "[:1 :1]");
    clients[2].expect("exists hits", ":0").await;
}

#[tokio::test]
async fn a_watched_key_that_another_has_changed_ends_the_transaction() {
    let cluster = Cluster::start(&[1], &[]);
    let (mut one, mut other) = (Client::of(&cluster, 0), Client::of(&cluster, 0));
    one.expect("set a 1", "+OK").await;
    for (meanwhile, done) in [("get a", "[+OK]"), ("set a 5", "[]"), ("set a 5", "[]")] {
        assert_eq!(one.ask("watch a"), "+OK");
        other.ask(meanwhile);
        assert_eq!(one.ask("multi"), "+OK");
        assert_eq!(one.ask("set a 2"), "+QUEUED");
        assert_eq!(one.ask("exec"), done, "after {meanwhile}");
    }
    assert_eq!(one.ask("get a"), "5");
}

#[tokio::test]
async fn commands_that_are_sent_together_take_effect_in_their_order() {
    let cluster = Cluster::start(&[3], &[]);
    let mut client = Client::of(&cluster, 2);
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
async fn a_slow_command_holds_back_no_reply_to_those_before_it() {
    let mut cluster = Cluster::start(&[1, 1], &[]);
    let mut client = Client::of(&cluster, 0);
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
async fn what_took_effect_is_answered_though_the_node_stops() {
    let mut cluster = Cluster::start(&[1], &[]);
    Client::of(&cluster, 0).expect("incr a", ":1").await;
    let mut client = Client::of(&cluster, 0);
    let writing = client.0.get_ref().try_clone().unwrap();
    let sending = std::thread::spawn(move || {
        let mut writing = writing;
        // Keep sending until the node closes the connection.
        while writing.write_all(&b"incr a\r\n".repeat(8)).is_ok() {}
    });
    let (added, sums) = std::sync::mpsc::channel();
    let reading = std::thread::spawn(move || {
        let replies = std::iter::from_fn(|| client.reply());
        for sum in replies.filter(|reply| reply.starts_with(':')) {
            added.send(sum).unwrap();
        }
    });
    let mut answered = sums.iter().take(500).count();
    assert!(cluster.terminate(0).success());
    sending.join().unwrap();
    reading.join().unwrap();
    answered += sums.iter().count();
    cluster.spawn(0);
    cluster.wait_ready(0);
    let sum = (answered + 1).to_string();
    Client::of(&cluster, 0).expect("get a", &sum).await;
}

#[tokio::test]
async fn users_log_in_and_do_what_their_roles_allow() {
    let cluster = Cluster::start(&[1], &[]);
    let mut root = with_user(&cluster, &["reader"], "secret").await;
    let mut client = Client::of(&cluster, 0);
    client.expect("set a 1", "+OK").await;
    let refused = client.ask("auth alice wrong");
    assert!(refused.starts_with("-WRONGPASS "), "{refused}");
    assert_eq!(client.ask("auth alice secret"), "+OK");
    assert_eq!(client.ask("get a"), "1");
    for line in ["set a 2", "incr a", "append a 2", "del a", "flushdb"] {
        let denied = client.ask(line);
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
async fn whoever_is_not_known_is_refused_and_may_say_little() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set("grants = \"required\"");
    let cluster = cluster.started();
    let mut client = Client::of(&cluster, 0);
    for line in ["ping", "get a", "set a 1", "nothing"] {
        assert_eq!(client.ask(line), "-NOAUTH Authentication required.");
    }
    assert!(client.ask("hello 3").starts_with("-NOAUTH "));
    let long = client.ask("*2\r\n$4\r\nauth\r\n$20000");
    assert_eq!(long, "-ERR Protocol error: invalid bulk length");
    assert_eq!(client.reply(), None);
}

#[tokio::test]
async fn every_node_counts_the_keys_of_its_zone() {
    let cluster = Cluster::start(&[3], &[]);
    let mut client = Client::of(&cluster, 0);
    client.expect("incr a", ":1").await;
    for line in [
        "mset b 1 c 2 d 3",
        "setex e 3600 x",
        "del c",
        "eval return(1) 0",
    ] {
        assert!(!client.ask(line).starts_with('-'), "{line}");
    }
    for node in 0..3 {
        let mut client = Client::of(&cluster, node);
        assert_eq!(client.ask("dbsize"), ":4");
        client
            .expect(
                "info keyspace",
                "# Keyspace\r\ndb0:keys=4,expires=1,avg_ttl=0\r\n",
            )
            .await;
    }
    assert_eq!(client.ask("flushdb"), "+OK");
    assert_eq!(client.ask("dbsize"), ":0");
}

#[tokio::test]
async fn a_pipeline_waits_while_its_replies_do_and_is_read_all_the_same() {
    let cluster = Cluster::start(&[1], &[]);
    let (mut late, mut other) = (Client::of(&cluster, 0), Client::of(&cluster, 0));
    late.expect("setrange large 999999 x", ":1000000").await;
    let echo = format!("echo {}", "x".repeat(50_000));
    let lines = [
        vec!["mget large large"; 40],
        vec!["set last 1"],
        vec![&*echo; 150],
    ]
    .concat();
    late.0.get_ref().set_write_timeout(Some(TIMEOUT)).unwrap();
    late.send(&lines.join("\r\n")).unwrap();
    assert_eq!(other.ask("get last"), "nothing");
    for _ in &lines {
        assert!(!late.reply().unwrap().starts_with('-'));
    }
    assert_eq!(other.ask("get last"), "1");
}
