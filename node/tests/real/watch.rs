//! Watches on real nodes deliver every change exactly once and in order, whichever node is killed.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, TIMEOUT, eventually};

/// A watch stream that the test resumes explicitly, without the client library's reconnection.
struct ResumableWatch {
    prefix: &'static str,
    revision: Bytes,
    stream: Streaming<kv::WatchResponse>,
}

impl ResumableWatch {
    async fn open(
        cluster: &Cluster,
        index: usize,
        prefix: &'static str,
        from: Bytes,
    ) -> Result<Self, Status> {
        let request = kv::WatchRequest {
            keyspace: String::new(),
            keys: Some(kv::watch_request::Keys::Prefix(prefix.into())),
            from,
            ..Default::default()
        };
        let mut client = cluster.kv(index).await;
        let mut stream = client.watch(request).await?.into_inner();
        let first = stream.message().await?.expect("a watch does not end");
        Ok(Self {
            prefix,
            revision: first.revision,
            stream,
        })
    }

    /// Starts a watch for changes from now on, retrying until the node accepts it.
    async fn start(cluster: &Cluster, index: usize, prefix: &'static str) -> Self {
        let opened = eventually(async || Self::open(cluster, index, prefix, Bytes::new()).await);
        opened.await.unwrap()
    }

    /// Resumes the watch at node `index`, from the revision that it last received.
    async fn resume(self, cluster: &Cluster, index: usize) -> Self {
        let (prefix, from) = (self.prefix, self.revision);
        let opened = eventually(async || Self::open(cluster, index, prefix, from.clone()).await);
        opened.await.unwrap()
    }

    /// Receives the next `count` events, and stores the position of the last one in `revision`,
    /// from which the watch can resume.
    async fn next_events(&mut self, count: usize) -> Result<Vec<kv::WatchEvent>, Status> {
        let mut events = Vec::new();
        while events.len() < count {
            let message = tokio::time::timeout(TIMEOUT, self.stream.message());
            let message = message.await.expect("changes come in time")?;
            let message = message.expect("a watch ends with an error only");
            self.revision = message.revision;
            events.extend(message.events);
        }
        // Surplus events from the last message are dropped. A watch that resumes from this revision
        // receives them again.
        if let Some(last) = events.get(count.saturating_sub(1)) {
            self.revision = last.revision.clone();
        }
        events.truncate(count);
        Ok(events)
    }
}

/// Retries a write until it is acknowledged. All attempts have the same op id, so it is applied
/// only once.
async fn put_once(cluster: &Cluster, index: usize, key: &str, value: &str) {
    let mut client = cluster.kv(index).await;
    let stamp = client.hello(kv::HelloRequest {}).await.unwrap();
    let id = blake3::hash(format!("{key} {value}").as_bytes());
    let request = kv::PutRequest {
        keyspace: String::new(),
        put: Some(kv::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            op_id: Some(kv::OpId {
                stamp_ms: stamp.into_inner().stamp_ms,
                id: Bytes::copy_from_slice(&id.as_bytes()[..16]),
            }),
            ..kv::Put::default()
        }),
    };
    let written = eventually(async || cluster.kv(index).await.put(request.clone()).await);
    written.await.unwrap();
}

fn by_key(events: &[kv::WatchEvent]) -> BTreeMap<String, Vec<String>> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let mut by_key: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for event in events {
        let values = by_key.entry(text(&event.key)).or_default();
        values.push(text(&event.value));
    }
    by_key
}

fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    let info = details.error_info().expect("a status says why");
    info.reason.clone()
}

#[tokio::test]
async fn watch_resumed_on_another_node_after_a_kill_sees_each_write_once_and_in_order() {
    let mut cluster = Cluster::start(&[3], &[]);
    let mut watcher = ResumableWatch::start(&cluster, 0, "k").await;
    let mut seen = Vec::new();
    for round in 0..3 {
        for n in 0..20 {
            let (key, value) = (format!("k{}", n % 5), format!("{round}.{n:02}"));
            let writer = if round == 1 { 2 } else { 1 };
            put_once(&cluster, writer, &key, &value).await;
            if round == 0 && n == 10 {
                // Consume fewer events than have arrived. The rest must be delivered again after
                // the watch resumes.
                seen.extend(watcher.next_events(7).await.unwrap());
            }
        }
        let node = [0, 1, 2][round];
        cluster.kill(node);
        watcher = watcher.resume(&cluster, (round + 1) % 3).await;
        let missing = 20 * (round + 1) - seen.len();
        seen.extend(watcher.next_events(missing).await.unwrap());
        cluster.spawn(node);
        cluster.wait_ready(node);
    }
    let expected = (0..5).map(|key| {
        let values = (0..3).flat_map(|round| {
            (0..20)
                .filter(move |n| n % 5 == key)
                .map(move |n| format!("{round}.{n:02}"))
        });
        (format!("k{key}"), values.collect::<Vec<_>>())
    });
    assert_eq!(by_key(&seen), expected.collect());
    cluster.expect_no_panic();
}

#[tokio::test]
async fn events_report_their_origin_zone_and_another_zone_continues_from_their_revision() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let mut watcher = ResumableWatch::start(&cluster, 0, "k").await;
    cluster.put(0, "k1", "here").await.unwrap();
    cluster.put(1, "k2", "there").await.unwrap();
    cluster.put(1, "other", "unwatched").await.unwrap();
    let mut events = watcher.next_events(2).await.unwrap();
    events.sort_by(|a, b| a.key.cmp(&b.key));
    let zones: Vec<&str> = events.iter().map(|event| event.zone.as_str()).collect();
    assert_eq!(zones, ["a", "b"]);
    assert!(events.iter().all(|event| {
        let dot = event.dot.as_ref().unwrap();
        !event.deleted && dot.zone == event.zone && !event.revision.is_empty()
    }));

    let mut moved = watcher.resume(&cluster, 1).await;
    cluster.put(0, "k3", "later").await.unwrap();
    assert_eq!(moved.next_events(1).await.unwrap()[0].key, "k3");

    let rejected = ResumableWatch::open(&cluster, 1, "k", moved.revision.slice(1..)).await;
    let status = rejected.err().unwrap();
    assert_eq!(
        (reason(&status).as_str(), status.code()),
        ("BAD_TOKEN", Code::InvalidArgument)
    );
    cluster.expect_no_panic();
}

#[tokio::test]
async fn watch_from_a_compacted_revision_fails_with_compacted() {
    let mut cluster = Cluster::prepare(&[1], &[]);
    let file = cluster.dir.path().join("node.toml");
    std::fs::write(file, "[bounds]\nwatch_bytes = 0\n").unwrap();
    cluster.spawn(0);
    cluster.wait_ready(0);
    let watcher = ResumableWatch::start(&cluster, 0, "").await;
    let old = watcher.revision.clone();
    drop(watcher);
    cluster.put_until_acknowledged(0, "k", "1").await;
    let compacted = eventually(async || {
        let mut resumed = ResumableWatch::open(&cluster, 0, "", old.clone()).await;
        let watched = match &mut resumed {
            Ok(watcher) => watcher.next_events(1).await.map(drop),
            Err(status) => Err(status.clone()),
        };
        match watched {
            Err(status) if reason(&status) == "COMPACTED" => Ok(status.code()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_eq!(compacted.await, Ok(Code::OutOfRange));
}

#[tokio::test]
async fn prefix_watch_in_a_zone_of_five_nodes_continues_when_another_node_is_killed() {
    let mut cluster = Cluster::start(&[5], &[]);
    let mut watcher = ResumableWatch::start(&cluster, 0, "k").await;
    for (round, killed) in [None, Some(2)].into_iter().enumerate() {
        if let Some(node) = killed {
            cluster.kill(node);
        }
        for n in 0..20 {
            put_once(&cluster, 1, &format!("k{n:02}"), &round.to_string()).await;
        }
        let expected = (0..20).map(|n| (format!("k{n:02}"), vec![round.to_string()]));
        assert_eq!(
            by_key(&watcher.next_events(20).await.unwrap()),
            expected.collect()
        );
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn watch_on_a_node_that_is_cut_off_ends_and_resumes_without_a_gap() {
    let mut cluster = Cluster::start(&[3], &[]);
    let mut watch = ResumableWatch::start(&cluster, 0, "k").await;
    cluster.kill(1);
    cluster.kill(2);

    let ended = tokio::time::timeout(TIMEOUT, watch.next_events(1)).await;
    let rejected = ResumableWatch::open(&cluster, 0, "k", Bytes::new()).await;
    for status in [ended.unwrap().unwrap_err(), rejected.err().unwrap()] {
        let details = status.get_error_details();
        assert_eq!(details.error_info().unwrap().reason, "NO_QUORUM");
    }

    cluster.spawn(1);
    put_once(&cluster, 0, "k", "v").await;
    let mut watch = watch.resume(&cluster, 1).await;
    assert_eq!(watch.next_events(1).await.unwrap()[0].key, "k");
}
