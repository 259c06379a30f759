//! What other clients can see of a pipeline whose commands share rounds.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::cluster::Cluster;
use crate::redis::RedisTestClient;

fn pipeline(client: &mut RedisTestClient, lines: &[String]) -> Vec<String> {
    client.send(&lines.join("\r\n")).unwrap();
    lines.iter().map(|_| client.reply().unwrap()).collect()
}

#[tokio::test]
async fn worker_finds_the_job_of_every_id_that_it_is_told_of() {
    const JOBS: usize = 200;
    let cluster = Cluster::start(&[3], &[]);
    let [mut producer, mut worker, mut listener] =
        [0, 1, 2].map(|node| RedisTestClient::connect(&cluster, node));
    producer.expect("incr ready", ":1").await;
    let mut subscriber = RedisTestClient::connect(&cluster, 0);
    subscriber.request("subscribe news");

    std::thread::scope(|scope| {
        scope.spawn(move || {
            for _ in 0..JOBS {
                let popped = worker.request("blpop queue 30");
                let id = popped.trim_start_matches("[queue ").trim_end_matches(']');
                assert_eq!(
                    worker.request(&format!("hget job{id} state")),
                    "new",
                    "{popped}"
                );
            }
        });
        scope.spawn(move || {
            for id in 0..JOBS {
                assert_eq!(subscriber.reply().unwrap(), format!("[message news {id}]"));
                assert_eq!(listener.request(&format!("exists job{id}")), ":1");
            }
        });

        let job = |id| {
            [
                format!("hset job{id} state new"),
                format!("rpush queue {id}"),
                format!("publish news {id}"),
            ]
        };
        let lines: Vec<String> = (0..JOBS).flat_map(job).collect();
        for lines in lines.chunks(30) {
            let replies = pipeline(&mut producer, lines);
            assert!(
                replies.iter().all(|reply| reply.starts_with(':')),
                "{replies:?}"
            );
        }
    });
}

#[tokio::test]
async fn reads_on_every_node_are_current_and_never_go_back() {
    let cluster = Cluster::start(&[3], &[]);
    let mut writer = RedisTestClient::connect(&cluster, 0);
    writer.expect("mset a 0 b 0 c 0", "+OK").await;
    let (acknowledged, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));

    let read = |mut client: RedisTestClient| {
        let lines = ["get a", "get a", "mget a b c"].map(str::to_owned);
        while !is_done.load(Ordering::SeqCst) {
            let oldest = acknowledged.load(Ordering::SeqCst);
            let replies = [&lines[..2], &lines[2..]]
                .map(|lines| pipeline(&mut client, lines))
                .concat()
                .join(" ");
            let numbers = replies
                .split(' ')
                .map(|word| word.trim_matches(['[', ']']).parse().expect(&replies));
            let seen: Vec<usize> = std::iter::once(oldest).chain(numbers).collect();
            assert!(seen.is_sorted() && seen[3] == seen[5], "{seen:?}");
        }
    };
    std::thread::scope(|scope| {
        for client in [0, 1, 2].map(|node| RedisTestClient::connect(&cluster, node)) {
            scope.spawn(|| read(client));
        }
        let mut write = |number| {
            let is_written =
                writer.request(&format!("mset a {number} b {number} c {number}")) == "+OK";
            acknowledged.fetch_add(is_written.into(), Ordering::SeqCst);
            is_written
        };
        let are_written = (1..=40).all(&mut write);
        is_done.store(true, Ordering::SeqCst);
        assert!(are_written);
    });
}

#[tokio::test]
async fn command_that_cannot_run_fails_alone() {
    let cluster = Cluster::start(&[1], &[]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    let lines = [
        "eval \"return redis.call('incr', 'n')\" 0",
        "eval \"redis.call('incr', 'n') redis.call('nope')\" 0",
        "multi",
        "incr n",
        "lpush n x",
        "exec",
        "get n",
    ];
    client.expect("del n", ":0").await;

    let replies = pipeline(&mut client, &lines.map(str::to_owned));
    let starts = [
        ":1",
        "-ERR",
        "+OK",
        "+QUEUED",
        "+QUEUED",
        "[:2 -WRONGTYPE",
        "2",
    ];
    assert!(
        replies
            .iter()
            .zip(starts)
            .all(|(reply, start)| reply.starts_with(start)),
        "{replies:?}"
    );
}

#[tokio::test]
async fn large_replies_after_small_ones_arrive_complete_and_in_order() {
    let cluster = Cluster::start(&[1], &[]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("get absent", "nothing").await;
    let fill: Vec<String> = (0..40)
        .map(|n| format!("setrange large{n} 499999 x"))
        .collect();
    pipeline(&mut client, &fill);

    let use_key = |n| [format!("get large{n}"), format!("del large{n}")];
    let replies = pipeline(&mut client, &(0..40).flat_map(use_key).collect::<Vec<_>>());
    let lengths: Vec<usize> = replies.iter().map(String::len).collect();
    assert_eq!(lengths, [500_000, 2].repeat(40));
}
