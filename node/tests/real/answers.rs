//! Responses that exceed the message size limit.
//!
//! A client that declares a large enough limit can read any stored key. For other clients, only the
//! oversized read fails.

use bytes::Bytes;
use meridian_proto::MESSAGE_BYTES_MAX_KEY;
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_client::KvClient;
use prost::Message as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

/// Number of siblings of the large key. Together they exceed 16 MiB, the response limit for a
/// request that declares none.
const SIBLINGS: usize = 17;
const VALUE_BYTES: usize = 1_000_000;

const LARGE: &str = "large";

/// The default limit of gRPC libraries on the size of a received message.
const PLAIN_BYTES_MAX: usize = 4 << 20;

/// Starts a cluster at the feature level of the previous release, which did not limit the total
/// size of a key's siblings. Keys written at that level remain stored.
fn unbounded(zones: &[usize]) -> Cluster {
    // On a slow machine, a large response can take longer than the default election timeout.
    let patient = "[timing]\nelection_ticks = 40\n";
    Cluster::configured(zones, &format!("[upgrade]\nby_hand = true\n{patient}"))
}

fn taking<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert(MESSAGE_BYTES_MAX_KEY, "67108864".parse().unwrap());
    request
}

async fn client(cluster: &Cluster, node: usize) -> KvClient<Channel> {
    cluster.kv(node).await.max_decoding_message_size(64 << 20)
}

fn put(key: &str, intent: kv::Intent) -> kv::Put {
    kv::Put {
        key: key.to_owned().into(),
        value: vec![7; VALUE_BYTES].into(),
        intent: intent.into(),
        ..kv::Put::default()
    }
}

/// Runs a transaction. Retries it if it was aborted without effect because a shard was too slow,
/// which happens on a busy machine.
async fn transact(
    client: &mut KvClient<Channel>,
    request: impl Fn() -> Request<kv::TransactRequest>,
) -> Result<kv::TransactResponse, Status> {
    let answer = eventually(async || match client.transact(request()).await {
        Err(status) if status.code() == Code::Aborted => Err(status),
        answer => Ok(answer.map(Response::into_inner)),
    });
    answer.await.and_then(|answer| answer)
}

async fn write(cluster: &Cluster, put: kv::Put) {
    let written = eventually(async || {
        let request = kv::PutRequest {
            keyspace: String::new(),
            put: Some(put.clone()),
        };
        client(cluster, 0).await.put(request).await
    });
    written.await.unwrap();
}

/// Writes `SIBLINGS` concurrent versions of the key `LARGE`.
async fn write_large(cluster: &Cluster) {
    for sibling in (1..).take(SIBLINGS) {
        // The values must differ, because siblings with equal values are merged.
        let put = kv::Put {
            value: vec![sibling; VALUE_BYTES].into(),
            ..put(LARGE, kv::Intent::Context)
        };
        write(cluster, put).await;
    }
}

fn get(key: &str) -> kv::Get {
    kv::Get {
        key: key.to_owned().into(),
        ..kv::Get::default()
    }
}

async fn read(cluster: &Cluster, node: usize, get: kv::Get) -> Result<usize, Status> {
    let request = kv::GetRequest {
        keyspace: String::new(),
        get: Some(get),
    };
    let answer = client(cluster, node).await.get(taking(request)).await?;
    Ok(answer.into_inner().siblings.len())
}

/// Waits until each of `nodes` returns all siblings of the large key.
async fn expect_large(cluster: &Cluster, nodes: &[usize], get: kv::Get) {
    for node in nodes {
        let seen = eventually(async || match read(cluster, *node, get.clone()).await {
            Ok(SIBLINGS) => Ok(()),
            other => Err(format!("{other:?}")),
        });
        seen.await
            .unwrap_or_else(|last| panic!("at n{}: {last}", node + 1));
    }
}

fn reason(status: &Status) -> (String, String) {
    let details = status.get_error_details();
    let info = details.error_info().unwrap_or_else(|| panic!("{status:?}"));
    (info.reason.clone(), info.metadata["effect"].clone())
}

fn too_large(effect: &str) -> (String, String) {
    ("ANSWER_TOO_LARGE".into(), effect.into())
}

/// Reads `keys`, one per message, on an `Operate` stream that declares no size limit. Returns the
/// sibling count or the error reason for each key.
async fn on_a_stream(cluster: &Cluster, node: usize, keys: &[&str]) -> Vec<Result<usize, String>> {
    let (ask, asked) = tokio::sync::mpsc::channel(1);
    let asked = tokio_stream::wrappers::ReceiverStream::new(asked);
    let mut answers = client(cluster, node)
        .await
        .operate(asked)
        .await
        .unwrap()
        .into_inner();
    let mut seen = Vec::new();
    for key in keys {
        let operation = kv::Operation {
            operation: Some(kv::operation::Operation::Get(get(key))),
            ..kv::Operation::default()
        };
        let request = kv::OperateRequest {
            operations: vec![operation],
            ..kv::OperateRequest::default()
        };
        ask.send(request).await.unwrap();
        let mut answer = answers.message().await.unwrap().unwrap();
        seen.push(match answer.outcomes.remove(0).outcome.unwrap() {
            kv::outcome::Outcome::Get(get) => Ok(get.siblings.len()),
            kv::outcome::Outcome::Error(error) => Err(error.reason),
            other @ (kv::outcome::Outcome::Write(_)
            | kv::outcome::Outcome::Scan(_)
            | kv::outcome::Outcome::Transact(_)
            | kv::outcome::Outcome::Validate(_)) => panic!("{other:?}"),
        });
    }
    seen
}

#[tokio::test]
async fn a_key_larger_than_a_message_is_read_at_every_node_and_fails_alone_where_it_is_not_taken() {
    let cluster = unbounded(&[2]);
    write_large(&cluster).await;
    write(&cluster, put("small", kv::Intent::Blind)).await;
    // One node leads the shard. The other forwards the read and receives the response over a peer
    // link.
    expect_large(&cluster, &[0, 1], get(LARGE)).await;
    for node in [0, 1] {
        let request = kv::GetRequest {
            keyspace: String::new(),
            get: Some(get(LARGE)),
        };
        let refused = client(&cluster, node).await.get(request).await.unwrap_err();
        assert_eq!(reason(&refused), too_large("none"));
        let seen = on_a_stream(&cluster, node, &["small", LARGE, "small"]).await;
        assert_eq!(seen, [Ok(1), Err("ANSWER_TOO_LARGE".to_owned()), Ok(1)]);
    }
    let batch = kv::BatchGetRequest {
        keys: [LARGE, "small"].map(Bytes::from).into(),
        ..kv::BatchGetRequest::default()
    };
    let answer = client(&cluster, 0).await.batch_get(batch).await.unwrap();
    let outcomes = answer.into_inner().outcomes.into_iter();
    let read = outcomes.map(|one| matches!(one.outcome, Some(kv::get_outcome::Outcome::Get(_))));
    assert_eq!(read.collect::<Vec<_>>(), [false, true]);
}

#[tokio::test]
async fn pages_are_taken_by_every_client_and_a_larger_key_has_one_to_itself() {
    let cluster = unbounded(&[1]);
    for key in ["a", "b", "c", "d", "m", "n", "o", "p"] {
        write(&cluster, put(key, kv::Intent::Blind)).await;
    }
    write_large(&cluster).await;
    let (mut pages, mut page_token) = (Vec::new(), Bytes::new());
    loop {
        let scan = Some(kv::Scan {
            page_token,
            ..kv::Scan::default()
        });
        let request = kv::ScanRequest {
            keyspace: String::new(),
            scan,
        };
        let page = client(&cluster, 0)
            .await
            .scan(taking(request))
            .await
            .unwrap()
            .into_inner();
        assert!(page.entries.len() == 1 || page.encoded_len() < PLAIN_BYTES_MAX);
        page_token = page.next_page_token.clone();
        pages.push(page);
        if page_token.is_empty() {
            break;
        }
    }
    let keys: Vec<Bytes> = pages
        .into_iter()
        .flat_map(|page| page.entries)
        .map(|entry| entry.key)
        .collect();
    assert_eq!(keys, ["a", "b", "c", "d", LARGE, "m", "n", "o", "p"]);
}

#[tokio::test]
async fn a_transaction_that_reads_more_than_is_taken_says_whether_it_wrote() {
    let cluster = unbounded(&[2]);
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    for key in &keys {
        write(&cluster, put(key, kv::Intent::Blind)).await;
    }
    let action = |action| kv::Action {
        action: Some(action),
    };
    let reads: Vec<_> = keys
        .iter()
        .map(|key| action(kv::action::Action::Get(get(key))))
        .collect();
    let request = |then| kv::TransactRequest {
        transact: Some(kv::Transact {
            then,
            ..kv::Transact::default()
        }),
        ..kv::TransactRequest::default()
    };
    for node in [0, 1] {
        let mut client = client(&cluster, node).await;
        let done = transact(&mut client, || taking(request(reads.clone()))).await;
        assert_eq!(done.unwrap().results.len(), keys.len());
        let refused = transact(&mut client, || Request::new(request(reads.clone()))).await;
        let refused = refused.unwrap_err();
        assert_eq!(reason(&refused), too_large("none"));
        assert_eq!(refused.code(), Code::ResourceExhausted);
        let written = format!("written at {node}");
        let mut both = reads.clone();
        both.push(action(kv::action::Action::Put(put(
            &written,
            kv::Intent::IfAbsent,
        ))));
        let refused = transact(&mut client, || Request::new(request(both.clone()))).await;
        let refused = refused.unwrap_err();
        assert_eq!(reason(&refused), too_large("applied"));
        assert_eq!(read(&cluster, node, get(&written)).await.unwrap(), 1);
    }
}

async fn alter(cluster: &Cluster, mode: &str) {
    let request = || admin::KeyspaceAlterRequest {
        name: "default".into(),
        policy: Some(admin::Policy {
            mode: mode.into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    let altered = eventually(async || cluster.admin(0).await.keyspace_alter(request()).await);
    altered.await.unwrap();
    let in_force = eventually(async || {
        let name = "default".into();
        let request = admin::KeyspaceShowRequest { name };
        let shown = cluster.admin(0).await.keyspace_show(request).await;
        let now = shown.unwrap().into_inner().keyspace.unwrap();
        if now.mode == mode { Ok(()) } else { Err(now) }
    });
    in_force
        .await
        .unwrap_or_else(|last| panic!("never {mode}: {last:?}"));
}

#[tokio::test]
async fn a_key_larger_than_a_message_reaches_other_zones_and_goes_through_every_mode() {
    let cluster = unbounded(&[1, 1, 1]);
    write_large(&cluster).await;
    expect_large(&cluster, &[0, 1, 2], get(LARGE)).await;
    for mode in ["sync", "snapshot", "async"] {
        alter(&cluster, mode).await;
        let eventual = kv::ReadLevel {
            kind: kv::read_level::Kind::Eventual.into(),
            ..kv::ReadLevel::default()
        };
        let get = kv::Get {
            level: Some(eventual),
            ..get(LARGE)
        };
        expect_large(&cluster, &[0, 1, 2], get).await;
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn a_key_larger_than_a_message_reaches_a_replica_that_was_away() {
    let mut cluster = unbounded(&[3]);
    cluster.kill(2);
    write_large(&cluster).await;
    cluster.spawn(2);
    cluster.wait_ready(2);
    let eventual = kv::ReadLevel {
        kind: kv::read_level::Kind::Eventual.into(),
        ..kv::ReadLevel::default()
    };
    let get = kv::Get {
        level: Some(eventual),
        ..get(LARGE)
    };
    expect_large(&cluster, &[2], get).await;
    cluster.expect_no_panic();
}
