//! Tests of responses that exceed the gRPC message size limit.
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

use crate::backups::retry_call;
use crate::cluster::{Cluster, eventually};

/// Number of siblings written to the key `LARGE`. Together they exceed 16 MiB, which is the
/// response size limit unless a request declares another.
const SIBLINGS: usize = 17;
const VALUE_BYTES: usize = 1_000_000;

const LARGE: &str = "large";

/// The default limit of gRPC libraries on the size of a received message.
const GRPC_DEFAULT_BYTES_MAX: usize = 4 << 20;

fn start(zones: &[usize]) -> Cluster {
    // On a slow machine, a large response can take longer than the default election timeout.
    Cluster::with_config(zones, "[timing]\nelection_ticks = 40\n")
}

fn large_limit<T>(message: T) -> Request<T> {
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

/// Runs a transaction. Retries it if it was aborted without effect because a shard was too slow or
/// changed its leader, which happens on a busy machine.
async fn transact(
    client: &mut KvClient<Channel>,
    request: impl Fn() -> Request<kv::TransactRequest>,
) -> Result<kv::TransactResponse, Status> {
    let response = eventually(async || match client.transact(request()).await {
        Err(status) if status.code() == Code::Aborted => Err(status),
        Err(status) if is_not_leader(&status) => Err(status),
        response => Ok(response.map(Response::into_inner)),
    });
    response.await.and_then(|response| response)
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

/// Replaces the keyspace `default` by one in zone `a` that has `SIBLINGS` concurrent versions of the key `LARGE`. A
/// client cannot write that many, but the backup of an early release can have them.
async fn write_large(cluster: &Cluster) {
    let name = || "default".to_owned();
    let delete = admin::KeyspaceDeleteRequest { name: name() };
    eventually(async || cluster.admin(0).await.keyspace_delete(delete.clone()).await)
        .await
        .unwrap();

    let policy = admin::Policy {
        zones: vec!["a".to_owned()],
        ..admin::Policy::default()
    };
    let begin = admin::RestoreBeginRequest {
        name: name(),
        shards: 1,
        policy: Some(policy),
        ..admin::RestoreBeginRequest::default()
    };
    let keyspace = retry_call(cluster, async |mut client| {
        client.restore_begin(begin.clone()).await
    })
    .await
    .keyspace;

    for sibling in (1..).take(SIBLINGS) {
        // The values must differ, because siblings with equal values are merged.
        let version = admin::BackupVersion {
            value: vec![sibling; VALUE_BYTES].into(),
            written_at_ms: 5,
            ..admin::BackupVersion::default()
        };
        let write = admin::RestoreWriteRequest {
            keyspace,
            zone: "a".to_owned(),
            nonce: 7,
            first: sibling.into(),
            versions: vec![admin::RestoreVersion {
                key: LARGE.into(),
                version: Some(version),
            }],
            ..admin::RestoreWriteRequest::default()
        };
        let stored = eventually(async || {
            let written = retry_call(cluster, async |mut client| {
                client.restore_write(write.clone()).await
            })
            .await;
            (written.received == write.first)
                .then_some(())
                .ok_or(written)
        });
        stored.await.unwrap();
    }

    let end = admin::RestoreEndRequest {
        keyspace,
        give_up: false,
    };
    retry_call(cluster, async |mut client| client.restore_end(end).await).await;
}

fn get(key: &str) -> kv::Get {
    kv::Get {
        key: key.to_owned().into(),
        ..kv::Get::default()
    }
}

async fn count_siblings(cluster: &Cluster, node: usize, get: kv::Get) -> Result<usize, Status> {
    let request = kv::GetRequest {
        keyspace: String::new(),
        get: Some(get),
    };
    let response = client(cluster, node)
        .await
        .get(large_limit(request))
        .await?;
    Ok(response.into_inner().siblings.len())
}

/// Waits until each of `nodes` returns all siblings of the key `LARGE`.
async fn expect_large(cluster: &Cluster, nodes: &[usize], get: kv::Get) {
    for node in nodes {
        let result = eventually(
            async || match count_siblings(cluster, *node, get.clone()).await {
                Ok(SIBLINGS) => Ok(()),
                other => Err(format!("{other:?}")),
            },
        );
        result
            .await
            .unwrap_or_else(|last| panic!("at n{}: {last}", node + 1));
    }
}

fn reason_and_effect(status: &Status) -> (String, String) {
    let details = status.get_error_details();
    let info = details.error_info().unwrap_or_else(|| panic!("{status:?}"));
    (info.reason.clone(), info.metadata["effect"].clone())
}

fn is_not_leader(status: &Status) -> bool {
    let details = status.get_error_details();
    details
        .error_info()
        .is_some_and(|info| info.reason == "NOT_LEADER")
}

fn too_large(effect: &str) -> (String, String) {
    ("ANSWER_TOO_LARGE".into(), effect.into())
}

/// Reads `keys`, one per message, over the streaming RPC `Operate`, without declaring a response
/// size limit. Returns the sibling count or the error reason for each key.
async fn read_on_stream(
    cluster: &Cluster,
    node: usize,
    keys: &[&str],
) -> Vec<Result<usize, String>> {
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    let mut responses = client(cluster, node)
        .await
        .operate(requests)
        .await
        .unwrap()
        .into_inner();
    let mut results = Vec::new();
    for key in keys {
        let operation = kv::Operation {
            operation: Some(kv::operation::Operation::Get(get(key))),
            ..kv::Operation::default()
        };
        let request = kv::OperateRequest {
            operations: vec![operation],
            ..kv::OperateRequest::default()
        };
        sender.send(request).await.unwrap();
        let mut response = responses.message().await.unwrap().unwrap();
        results.push(match response.outcomes.remove(0).outcome.unwrap() {
            kv::outcome::Outcome::Get(get) => Ok(get.siblings.len()),
            kv::outcome::Outcome::Error(error) => Err(error.reason),
            other @ (kv::outcome::Outcome::Write(_)
            | kv::outcome::Outcome::Scan(_)
            | kv::outcome::Outcome::Transact(_)
            | kv::outcome::Outcome::Validate(_)) => panic!("{other:?}"),
        });
    }
    results
}

#[tokio::test]
async fn oversized_key_is_readable_at_every_node_and_only_its_read_fails_at_the_default_limit() {
    let cluster = start(&[2]);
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
        let error = client(&cluster, node).await.get(request).await.unwrap_err();
        assert_eq!(reason_and_effect(&error), too_large("none"));
        let seen = read_on_stream(&cluster, node, &["small", LARGE, "small"]).await;
        assert_eq!(seen, [Ok(1), Err("ANSWER_TOO_LARGE".to_owned()), Ok(1)]);
    }
    let batch = kv::BatchGetRequest {
        keys: [LARGE, "small"].map(Bytes::from).into(),
        ..kv::BatchGetRequest::default()
    };
    let response = client(&cluster, 0).await.batch_get(batch).await.unwrap();
    let outcomes = response.into_inner().outcomes.into_iter();
    let read =
        outcomes.map(|outcome| matches!(outcome.outcome, Some(kv::get_outcome::Outcome::Get(_))));
    assert_eq!(read.collect::<Vec<_>>(), [false, true]);
}

#[tokio::test]
async fn scan_pages_fit_the_grpc_default_limit_and_an_oversized_key_gets_its_own_page() {
    let cluster = start(&[1]);
    write_large(&cluster).await;
    for key in ["a", "b", "c", "d", "m", "n", "o", "p"] {
        write(&cluster, put(key, kv::Intent::Blind)).await;
    }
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
            .scan(large_limit(request))
            .await
            .unwrap()
            .into_inner();
        assert!(page.entries.len() == 1 || page.encoded_len() < GRPC_DEFAULT_BYTES_MAX);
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
async fn transaction_with_an_oversized_response_reports_whether_it_wrote() {
    let cluster = start(&[2]);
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
        let done = transact(&mut client, || large_limit(request(reads.clone()))).await;
        assert_eq!(done.unwrap().results.len(), keys.len());
        let error = transact(&mut client, || Request::new(request(reads.clone()))).await;
        let error = error.unwrap_err();
        assert_eq!(reason_and_effect(&error), too_large("none"));
        assert_eq!(error.code(), Code::ResourceExhausted);
        let written = format!("written at {node}");
        let mut both = reads.clone();
        both.push(action(kv::action::Action::Put(put(
            &written,
            kv::Intent::IfAbsent,
        ))));
        let error = transact(&mut client, || Request::new(request(both.clone()))).await;
        let error = error.unwrap_err();
        assert_eq!(reason_and_effect(&error), too_large("applied"));
        assert_eq!(
            count_siblings(&cluster, node, get(&written)).await.unwrap(),
            1
        );
    }
}

async fn alter(cluster: &Cluster, mode: &str) {
    let request = || admin::KeyspaceAlterRequest {
        name: "default".into(),
        policy: Some(admin::Policy {
            mode: mode.into(),
            zones: ["a", "b", "c"].map(str::to_owned).into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    let altered = eventually(async || cluster.admin(0).await.keyspace_alter(request()).await);
    altered.await.unwrap();
    let applied = eventually(async || {
        let name = "default".into();
        let request = admin::KeyspaceShowRequest { name };
        let response = cluster.admin(0).await.keyspace_show(request).await;
        let keyspace = response.unwrap().into_inner().keyspace.unwrap();
        if keyspace.mode == mode {
            Ok(())
        } else {
            Err(keyspace)
        }
    });
    applied
        .await
        .unwrap_or_else(|last| panic!("never {mode}: {last:?}"));
}

#[tokio::test]
async fn oversized_key_replicates_to_other_zones_and_survives_every_mode_change() {
    let cluster = start(&[1, 1, 1]);
    write_large(&cluster).await;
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
async fn oversized_key_reaches_a_replica_that_was_down() {
    let mut cluster = start(&[3]);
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
