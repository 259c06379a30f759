//! Tests with invalid requests, connections and data directories. A node must reject each with the
//! right error, and a running node must keep serving.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::cluster::{Cluster, TIMEOUT, eventually, run_to_exit};
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use meridian_proto::peer::v1 as peer;
use meridian_proto::peer::v1::peer_client::PeerClient;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// Returns an error's gRPC code, its reason, and its `effect` field, which says whether the
/// operation was applied.
fn error_parts(status: &Status) -> (Code, String, String) {
    let details = status.get_error_details();
    let info = details
        .error_info()
        .unwrap_or_else(|| panic!("{status:?} has no facts"));
    (
        status.code(),
        info.reason.clone(),
        info.metadata.get("effect").cloned().unwrap_or_default(),
    )
}

async fn put_error(cluster: &Cluster, keyspace: &str, put: kv::Put) -> (Code, String, String) {
    let request = kv::PutRequest {
        keyspace: keyspace.into(),
        put: Some(put),
    };
    error_parts(&cluster.kv(0).await.put(request).await.unwrap_err())
}

fn no_effect(code: Code, reason: &str) -> (Code, String, String) {
    (code, reason.into(), "none".into())
}

fn plain_put() -> kv::Put {
    kv::Put {
        key: "k".into(),
        value: "v".into(),
        ..kv::Put::default()
    }
}

fn invalid(reason: &str) -> (Code, String, String) {
    no_effect(Code::InvalidArgument, reason)
}

fn unsupported(reason: &str) -> (Code, String, String) {
    no_effect(Code::FailedPrecondition, reason)
}

#[tokio::test]
async fn invalid_sizes_and_op_ids_are_rejected_without_effect() {
    let cluster = Cluster::start(&[1], &[]);
    let stamped = |stamp_ms, id: &'static [u8]| kv::Put {
        op_id: Some(kv::OpId {
            stamp_ms,
            id: id.into(),
        }),
        ..plain_put()
    };
    let cases = [
        (
            kv::Put {
                key: vec![b'k'; 4097].into(),
                ..plain_put()
            },
            invalid("KEY_TOO_LARGE"),
        ),
        (
            kv::Put {
                key: bytes::Bytes::new(),
                ..plain_put()
            },
            invalid("KEY_EMPTY"),
        ),
        (
            kv::Put {
                value: vec![0; (1 << 20) + 1].into(),
                ..plain_put()
            },
            invalid("VALUE_TOO_LARGE"),
        ),
        (stamped(u64::MAX, &[7; 16]), invalid("BAD_OP_ID")),
        (stamped(1, &[7; 3]), invalid("BAD_OP_ID")),
    ];
    for (put, expected) in cases {
        assert_eq!(put_error(&cluster, "", put).await, expected);
    }
    let not_found = no_effect(Code::NotFound, "KEYSPACE_NOT_FOUND");
    assert_eq!(put_error(&cluster, "nowhere", plain_put()).await, not_found);
    assert_eq!(cluster.get(0, "k").await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn node_reports_a_missing_keyspace_only_while_it_reaches_its_zone() {
    async fn await_error(cluster: &Cluster, code: Code, reason: &str) {
        let is_rejected = async || {
            let error = put_error(cluster, "nowhere", plain_put()).await;
            (error == no_effect(code, reason))
                .then_some(())
                .ok_or(error)
        };
        eventually(is_rejected).await.unwrap();

        let (mut admin, name) = (cluster.admin(0).await, || "nowhere".to_owned());
        let show = admin::KeyspaceShowRequest { name: name() };
        let mirror = admin::MirrorRequest {
            keyspace: name(),
            now: false,
        };
        let returned = admin::ReturnedRequest {
            keyspace: name(),
            ..Default::default()
        };
        let lag = admin::LagRequest { keyspace: name() };
        let digest = admin::DigestRequest { keyspace: name() };
        let errors = [
            admin.keyspace_show(show).await.unwrap_err(),
            admin.mirror(mirror).await.unwrap_err(),
            admin.returned(returned).await.unwrap_err(),
            admin.lag(lag).await.unwrap_err(),
            admin.digest(digest).await.unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error_parts(&error), no_effect(code, reason));
        }
    }

    let mut cluster = Cluster::start(&[3], &[]);
    cluster.kill(1);
    cluster.kill(2);
    await_error(&cluster, Code::Unavailable, "NO_QUORUM").await;

    cluster.spawn(1);
    await_error(&cluster, Code::NotFound, "KEYSPACE_NOT_FOUND").await;
}

#[tokio::test]
async fn invalid_contexts_and_unsupported_levels_are_rejected_without_effect() {
    let cluster = Cluster::start(&[1], &[]);
    let context = cluster.put(0, "other", "v").await.unwrap().context;
    let with_context = |context: bytes::Bytes| kv::Put {
        intent: i32::from(kv::Intent::Context),
        context,
        ..plain_put()
    };
    let level = |kind| kv::Put {
        level: Some(kv::WriteLevel { kind, zones: 2 }),
        ..plain_put()
    };
    let cases = [
        (with_context(context.clone()), invalid("BAD_TOKEN")),
        (with_context("forged".into()), invalid("BAD_TOKEN")),
        (with_context(vec![1; 70_000].into()), invalid("BAD_TOKEN")),
        (
            kv::Put {
                context,
                ..plain_put()
            },
            invalid("INVALID_ARGUMENT"),
        ),
        (level(1), invalid("INVALID_ARGUMENT")),
        (level(77), unsupported("LEVEL_UNSUPPORTED")),
    ];
    for (put, expected) in cases {
        assert_eq!(put_error(&cluster, "", put).await, expected);
    }
    assert_eq!(cluster.get(0, "k").await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn invalid_reads_are_rejected_with_a_specific_reason() {
    let cluster = Cluster::start(&[1], &[]);
    let mut client = cluster.kv(0).await;
    let keyspace = String::new();
    let zones = i32::from(kv::read_level::Kind::Zones);
    for (kind, count, expected) in [
        (zones, 0, invalid("INVALID_ARGUMENT")),
        (zones, 2, invalid("INVALID_ARGUMENT")),
        (77, 0, unsupported("LEVEL_UNSUPPORTED")),
    ] {
        let level = Some(kv::ReadLevel {
            kind,
            zones: count,
            ..kv::ReadLevel::default()
        });
        let get = Some(kv::Get {
            key: "k".into(),
            level,
            ..kv::Get::default()
        });
        let request = kv::GetRequest {
            keyspace: keyspace.clone(),
            get,
        };
        let error = client.get(request).await.unwrap_err();
        assert_eq!(error_parts(&error), expected);
    }
    let scan = Some(kv::Scan {
        page_token: "x".into(),
        ..kv::Scan::default()
    });
    let error = client
        .scan(kv::ScanRequest { keyspace, scan })
        .await
        .unwrap_err();
    assert_eq!(error_parts(&error), invalid("BAD_PAGE_TOKEN"));
}

#[tokio::test]
async fn invalid_admin_requests_are_rejected_with_a_specific_reason() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let mut operator = cluster.admin(0).await;
    let block = admin::FaultBlockRequest {
        from: "a".into(),
        to: "b".into(),
        one_way: false,
    };
    let error = operator.fault_block(block).await.unwrap_err();
    assert_eq!(error_parts(&error), unsupported("FAULTS_DISABLED"));
    let create = |name: &str, mode: &str| admin::KeyspaceCreateRequest {
        name: name.into(),
        mode: mode.into(),
        shards: 2,
        policy: None,
        ..admin::KeyspaceCreateRequest::default()
    };
    operator
        .keyspace_create(create("mine", "async"))
        .await
        .unwrap();
    let cases = [
        (create("no spaces", ""), invalid("INVALID_ARGUMENT")),
        // `sync` is invalid with two zones, because one zone would have half of the voters.
        (create("s", "sync"), invalid("INVALID_ARGUMENT")),
        (create("s", "quorum"), unsupported("MODE_UNSUPPORTED")),
        (
            create("mine", "async"),
            no_effect(Code::AlreadyExists, "KEYSPACE_EXISTS"),
        ),
    ];
    for (request, expected) in cases {
        let error = operator.keyspace_create(request).await.unwrap_err();
        assert_eq!(error_parts(&error), expected);
    }
}

#[tokio::test]
async fn node_keeps_serving_after_random_bytes_on_any_port() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let mut noise = vec![0; 4096];
    for round in 0..8 {
        getrandom::fill(&mut noise).unwrap();
        for port in [7400, 7401, 7402] {
            let mut socket = TcpStream::connect((cluster.nodes[0].ip.as_str(), port)).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            if round % 2 == 1 {
                socket.write_all(preface).unwrap();
            }
            // Ignore errors: the node may already have closed the socket, which is a valid
            // rejection.
            drop(socket.write_all(&noise));
            drop(socket.shutdown(std::net::Shutdown::Write));
            drop(socket.read_to_end(&mut Vec::new()));
        }
    }
    cluster.put(0, "k", "1").await.unwrap();
    cluster.expect(&[0, 1], "k", &["1"]).await;
    cluster.expect_no_panic();
}

fn handshake(cluster: &str, node: u64) -> peer::Frame {
    let handshake = peer::Handshake {
        protocol: 1,
        level: meridian_core::catalog::feature_level::FeatureLevel::FLOOR.0,
        cluster: cluster.into(),
        node,
        zone: "b".into(),
        to: 1,
        ..peer::Handshake::default()
    };
    peer::Frame {
        frame: Some(peer::frame::Frame::Handshake(handshake)),
    }
}

/// Opens a node-to-node stream to the first node, sends `frames`, and returns the status with which
/// the node closes the stream.
async fn link_status(cluster: &Cluster, frames: Vec<peer::Frame>) -> Status {
    let address = format!("http://{}:7401", cluster.nodes[0].ip);
    let mut client = PeerClient::connect(address).await.unwrap();
    // Keep the stream open after the last frame, so that only the node can close the link.
    let frames = futures::StreamExt::chain(tokio_stream::iter(frames), futures::stream::pending());
    let mut responses = match client.link(frames).await {
        Ok(responses) => responses.into_inner(),
        Err(status) => return status,
    };
    loop {
        match responses.message().await {
            Ok(Some(_welcome)) => {}
            Ok(None) => return Status::ok("ended"),
            Err(status) => return status,
        }
    }
}

#[tokio::test]
async fn mismatched_or_malformed_peer_link_is_closed_with_a_reason() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let error = link_status(&cluster, vec![handshake("prod", 2)]).await;
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert!(
        error
            .message()
            .contains("cluster \"prod\", not to cluster \"test\""),
        "{error:?}"
    );
    let error = link_status(&cluster, vec![handshake("test", 9)]).await;
    assert!(
        error.message().contains("node 9 is not a known member"),
        "{error:?}"
    );
    assert_eq!(
        link_status(&cluster, vec![peer::Frame::default()])
            .await
            .code(),
        Code::InvalidArgument
    );
    let batch = |message| peer::Frame {
        frame: Some(peer::frame::Frame::Batch(peer::Batch {
            messages: vec![peer::PeerMessage { message }],
            ..peer::Batch::default()
        })),
    };
    let malformed = batch(Some(peer::peer_message::Message::Forward(
        peer::Forward::default(),
    )));
    // The node skips frames and messages that only newer versions know, and processes the next
    // frame.
    let unknown = [batch(None), peer::Frame::default()];
    let frames = [handshake("test", 2)].into_iter().chain(unknown);
    let error = link_status(&cluster, frames.chain([malformed]).collect()).await;
    assert_eq!(
        (error.code(), error.message()),
        (Code::InvalidArgument, "request is missing")
    );
    cluster.put(0, "k", "1").await.unwrap();
    cluster.expect(&[1], "k", &["1"]).await;
    cluster.expect_no_panic();
}

#[tokio::test]
async fn node_exits_with_1_if_its_data_directory_is_in_use_foreign_or_of_unknown_format() {
    let mut cluster = Cluster::start(&[1, 1], &[]);
    let (code, stderr) = run_to_exit(cluster.command(0));
    assert_eq!(code, Some(1));
    assert!(stderr.contains("is in use by another process"), "{stderr}");
    assert!(cluster.terminate(1).success());
    cluster.nodes[1].name = "n1".into();
    let (code, stderr) = run_to_exit(cluster.command(1));
    assert_eq!(code, Some(1));
    assert!(
        stderr.contains("belongs to node id 2, but the configuration specifies node id 1"),
        "{stderr}"
    );
    std::fs::write(cluster.nodes[1].data.join("FORMAT"), "99\n").unwrap();
    let (code, stderr) = run_to_exit(cluster.command(1));
    assert_eq!(code, Some(1));
    assert!(stderr.contains("has format 99"), "{stderr}");
}

#[tokio::test]
async fn node_closes_open_streams_and_exits_with_0_on_sigterm() {
    let mut cluster = Cluster::start(&[1], &[]);
    cluster.put(0, "k", "1").await.unwrap();
    let (keep_open, requests) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    keep_open.send(kv::OperateRequest::default()).await.unwrap();
    let mut responses = cluster
        .kv(0)
        .await
        .operate(requests)
        .await
        .unwrap()
        .into_inner();
    assert!(responses.message().await.unwrap().is_some());
    let exited = tokio::task::spawn_blocking(move || cluster.terminate(0));
    while let Ok(Some(_)) = responses.message().await {}
    assert!(exited.await.unwrap().success());
}

#[tokio::test]
async fn stop_does_not_wait_for_connections_that_send_nothing() {
    let mut cluster = Cluster::start(&[1], &[]);
    let connect = || TcpStream::connect((cluster.nodes[0].ip.as_str(), 7400)).unwrap();
    let (_silent, mut frozen) = (connect(), connect());
    frozen
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .unwrap();
    // Connections are accepted in order, so the node now has both.
    cluster.put(0, "k", "1").await.unwrap();
    let stop = move || (cluster.terminate(0), cluster.log_until_exit(0));
    let (status, log) = tokio::task::spawn_blocking(stop).await.unwrap();
    assert!(status.success() && log.contains("stopped"), "{log}");
    assert!(!log.contains("shutdown timeout"), "{log}");
}
