//! Redis transactions from several zones on the same keys of a `sync` keyspace.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, eventually};
use crate::grants::create_alice;
use crate::redis::RedisTestClient;

const READ: &str = "return redis.call('get', KEYS[1])";
const INCREMENT: &str =
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";

/// Starts `zones`, whose first Redis database is a `sync` keyspace.
pub(crate) async fn start(zones: &[usize], answer_ms: u32) -> Cluster {
    let config = format!("redis_databases = ['ledger']\nredis_answer_ms = {answer_ms}");
    let cluster = Cluster::prepare(zones, &["--allow-fault-injection"]);
    cluster.set_config(&config);
    let cluster = cluster.start_all();
    let request = admin::KeyspaceCreateRequest {
        name: "ledger".into(),
        mode: "sync".into(),
        shards: 3,
        policy: None,
        ..admin::KeyspaceCreateRequest::default()
    };
    cluster
        .admin(0)
        .await
        .keyspace_create(request)
        .await
        .unwrap();

    for node in 0..cluster.nodes.len() {
        let mut client = RedisTestClient::connect(&cluster, node);
        client.expect("exists a b c d e f g h i j k l", ":0").await;
    }
    cluster
}

/// Starts three zones of one node, of which the last is 60 ms away from the others.
async fn start_with_distant_zone() -> Cluster {
    let cluster = start(&[1, 1, 1], 10_000).await;
    for (node, (from, to)) in (0..3).flat_map(|node| [(node, ("a", "c")), (node, ("b", "c"))]) {
        let request = admin::FaultDelayRequest {
            from: from.to_owned(),
            to: to.to_owned(),
            delay_ms: 30,
            one_way: false,
        };
        let mut admin = cluster.admin(node).await;
        admin.fault_delay(request).await.unwrap();
    }

    cluster
}

/// Runs `command` ten times on each of three connections to every node, and returns all replies.
fn run_everywhere(
    cluster: &Cluster,
    command: impl Fn(&mut RedisTestClient) -> String + Sync,
) -> Vec<String> {
    let nodes = cluster.nodes.len();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for index in 0..3 * nodes {
            let (mut client, command) =
                (RedisTestClient::connect(cluster, index % nodes), &command);
            threads.push(scope.spawn(move || [(); 10].map(|()| command(&mut client))));
        }
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    })
}

fn assert_each_once(replies: &[String], expected: impl Fn(usize) -> String) {
    let expected: BTreeSet<String> = (1..=replies.len()).map(expected).collect();
    assert_eq!(replies.iter().cloned().collect::<BTreeSet<_>>(), expected);
}

#[tokio::test]
async fn contended_scripts_and_moves_of_all_nodes_each_take_effect_once() {
    let cluster = start(&[2, 1, 1], 10_000).await;
    let replies = run_everywhere(&cluster, |client| {
        client.call(&["eval", INCREMENT, "1", "n"])
    });
    assert_each_once(&replies, |number| format!(":{number}"));

    let undeclared = INCREMENT.replace("KEYS[1]", "'hidden'");
    let replies = run_everywhere(&cluster, |client| client.call(&["eval", &undeclared, "0"]));
    assert_each_once(&replies, |number| format!(":{number}"));

    let jobs: Vec<String> = (1..=replies.len()).map(|job| job.to_string()).collect();
    let mut producer = RedisTestClient::connect(&cluster, 0);
    producer.request(&format!("rpush jobs {}", jobs.join(" ")));
    let replies = run_everywhere(&cluster, |client| {
        client.request("lmove jobs taken left right")
    });
    assert_each_once(&replies, |job| job.to_string());
    assert_eq!(
        producer.request("lrange taken 0 -1"),
        format!("[{}]", jobs.join(" "))
    );
}

#[tokio::test]
async fn distant_scripts_are_not_starved_by_writers_that_never_have_a_conflict() {
    let cluster = start_with_distant_zone().await;
    let commands: [&[&str]; 2] = [&["eval", INCREMENT, "1", "n"], &["incr", "m"]];
    for (command, key) in commands.into_iter().zip(["n", "m"]) {
        let is_done = AtomicBool::new(false);
        let write = |mut client: RedisTestClient| {
            let next = || (!is_done.load(Ordering::Relaxed)).then(|| client.call(command));
            std::iter::from_fn(next).collect::<Vec<_>>()
        };

        let replies = std::thread::scope(|scope| {
            let writers = [0, 0, 1].map(|node| RedisTestClient::connect(&cluster, node));
            let writers = writers.map(|client| scope.spawn(move || write(client)));
            let mut distant = RedisTestClient::connect(&cluster, 2);
            let replies = [(); 5].map(|()| distant.call(&["eval", INCREMENT, "1", key]));
            is_done.store(true, Ordering::Relaxed);
            let others = writers.into_iter().flat_map(|one| one.join().unwrap());
            others.chain(replies).collect::<Vec<_>>()
        });
        assert_each_once(&replies, |number| format!(":{number}"));
    }
}

#[tokio::test]
async fn distant_reader_of_several_lists_is_not_starved_by_pushes_and_pops() {
    let cluster = start_with_distant_zone().await;
    let is_done = AtomicBool::new(false);
    let work = |mut client: RedisTestClient| {
        while !is_done.load(Ordering::Relaxed) {
            assert!(client.request("lpush jobs a").starts_with(':'));
            assert_eq!(client.request("brpop jobs other 0"), "[jobs a]");
        }
    };

    let mut reader = RedisTestClient::connect(&cluster, 2);
    let replies = std::thread::scope(|scope| {
        for client in [0, 0, 1, 1].map(|node| RedisTestClient::connect(&cluster, node)) {
            scope.spawn(move || work(client));
        }
        let replies = [(); 5].map(|()| {
            let commands = ["multi", "exists jobs", "llen other", "llen third"];
            drop(commands.map(|command| reader.request(command)));
            reader.request("exec")
        });
        is_done.store(true, Ordering::Relaxed);
        replies
    });
    assert!(
        replies.iter().all(|reply| reply.ends_with(" :0 :0]")),
        "{replies:?}"
    );
}

#[tokio::test]
async fn script_that_is_rejected_does_not_fail_the_others_of_its_batch() {
    let cluster = start(&[1, 1, 1], 10_000).await;
    let unsupported = format!("(function() {INCREMENT} end)() redis.call('xadd', 's')");

    let replies = run_everywhere(&cluster, |client| {
        let rejected = client.call(&["eval", &unsupported, "1", "n"]);
        assert!(rejected.contains("nothing was done"), "{rejected}");
        client.call(&["eval", INCREMENT, "1", "n"])
    });
    assert_each_once(&replies, |number| format!(":{number}"));
}

#[tokio::test]
async fn contended_script_keeps_the_permissions_of_its_own_client() {
    let cluster = start(&[1, 1, 1], 10_000).await;
    create_alice(&cluster, &["reader"], "secret").await;
    let mut readers = [0, 1, 2].map(|node| RedisTestClient::connect(&cluster, node));
    for reader in &mut readers {
        reader.expect("auth alice secret", "+OK").await;
    }

    let replies = std::thread::scope(|scope| {
        for mut reader in readers {
            scope.spawn(move || {
                for _ in 0..10 {
                    let denied = reader.call(&["eval", INCREMENT, "1", "n"]);
                    assert!(denied.starts_with("-NOPERM"), "{denied}");
                }
            });
        }
        run_everywhere(&cluster, |client| {
            client.call(&["eval", INCREMENT, "1", "n"])
        })
    });
    assert_each_once(&replies, |number| format!(":{number}"));
}

#[tokio::test]
async fn contended_script_publishes_once_however_often_it_runs() {
    let cluster = start(&[1, 1, 1], 10_000).await;
    let mut subscriber = RedisTestClient::connect(&cluster, 0);
    subscriber
        .expect("subscribe news", "[subscribe news :1]")
        .await;
    for node in 0..3 {
        let mut client = RedisTestClient::connect(&cluster, node);
        client.expect("pubsub numsub news", "[news :1]").await;
    }

    let script = INCREMENT.replace("return n", "redis.call('publish', 'news', n) return n");
    let replies = run_everywhere(&cluster, |client| client.call(&["eval", &script, "1", "n"]));
    let messages = replies
        .iter()
        .map(|_| subscriber.reply().unwrap())
        .collect::<Vec<_>>();
    assert_each_once(&messages, |number| format!("[message news {number}]"));
}

#[tokio::test]
async fn commands_on_one_collection_keep_the_rules_of_multi() {
    let cluster = start(&[1, 1, 1], 10_000).await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    let mut multi = |commands: &[&str]| {
        client.request("multi");
        for command in commands {
            assert_eq!(client.request(command), "+QUEUED");
        }
        client.request("exec")
    };

    assert_eq!(
        multi(&["zadd z 2 a", "zincrby z 3 b", "zrevrank z a"]),
        "[:1 3 :1]"
    );
    assert_eq!(
        multi(&["rpush l a", "lset l 5 b", "llen l"]),
        "[:1 -ERR index out of range :1]"
    );
    assert_eq!(multi(&["expire l 1000"]), "[:1]");
    assert_eq!(multi(&["lpop l", "rpush l b"]), "[a :1]");
    assert_eq!(multi(&["ttl l"]), "[:-1]");
}

#[tokio::test]
async fn transaction_that_only_reads_waits_through_an_election() {
    let mut cluster = start(&[1, 1, 1], 20_000).await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("mset a 1 b 2 c 3 d 4", "+OK").await;
    let script = "return redis.call('mget', 'a', 'b', 'c', 'd')";

    for killed in 0..3 {
        let mut reader = RedisTestClient::connect(&cluster, (killed + 1) % 3);
        reader.expect("mget a b c d", "[1 2 3 4]").await;
        cluster.kill(killed);
        assert_eq!(reader.call(&["eval", script, "0"]), "[1 2 3 4]");
        cluster.spawn(killed);
        cluster.wait_ready(killed);
        let mut restarted = RedisTestClient::connect(&cluster, killed);
        restarted.expect("mget a b c d", "[1 2 3 4]").await;
    }
}

#[tokio::test]
async fn without_a_quorum_scripts_return_no_local_data_and_blocked_pops_wait() {
    let mut cluster = start(&[1, 1, 1], 500).await;
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set k v", "+OK").await;
    let mut worker = RedisTestClient::connect(&cluster, 0);
    cluster.kill(1);
    cluster.kill(2);

    worker.send("blpop jobs 0").unwrap();
    for script in [READ, "redis.call('get', KEYS[1]) redis.call('xadd', 's')"] {
        let reply = client.call(&["eval", script, "1", "k"]);
        assert!(reply.starts_with("-UNAVAILABLE"), "{reply}");
    }

    cluster.spawn(1);
    let push = async || {
        Some(client.request("rpush jobs a"))
            .filter(|reply| reply.starts_with(':'))
            .ok_or(())
    };
    eventually(push).await.unwrap();
    assert_eq!(worker.reply().unwrap(), "[jobs a]");
}
