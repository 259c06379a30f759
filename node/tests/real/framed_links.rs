//! Tests of the framed connections that carry the batches of links within a zone.

use std::time::Duration;

use meridian_proto::peer::v1 as peer;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_tls::Role;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::certs::{TestCa, connect};
use crate::cluster::{Cluster, eventually};

const TICKET: [u8; 16] = [7; 16];

/// Waits until the log of node `index` reports `count` more switches to a framed connection.
async fn wait_for_switches(cluster: &Cluster, index: usize, count: usize) {
    let mut log = String::new();
    let has_switched = async || {
        log.push_str(&cluster.log(index));
        let switches = log.matches("switched the link to a framed").count();
        (switches >= count).then_some(()).ok_or(log.clone())
    };
    eventually(has_switched).await.unwrap();
}

fn peer_address(cluster: &Cluster) -> String {
    format!("{}:7401", cluster.nodes[0].ip)
}

/// Opens a framed connection without TLS to the first node, and presents `TICKET`.
async fn open_framed(cluster: &Cluster) -> TcpStream {
    let mut stream = TcpStream::connect(peer_address(cluster)).await.unwrap();
    stream.write_all(b"framed/1").await.unwrap();
    stream.write_all(&TICKET).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 1);
    stream
}

/// Opens a link to the first node as node 2, claims `TICKET`, and returns the error that ends the link.
async fn claim_error(channel: Channel) -> Status {
    let handshake = peer::Handshake {
        protocol: 1,
        level: meridian_core::catalog::feature_level::FeatureLevel::FLOOR.0,
        cluster: "test".into(),
        node: 2,
        zone: "a".into(),
        to: 1,
        ..peer::Handshake::default()
    };
    let frames = [
        Body::Handshake(handshake),
        Body::FramedTicket(TICKET.to_vec().into()),
    ];
    let frames = tokio_stream::iter(frames.map(|frame| peer::Frame { frame: Some(frame) }));
    let frames = futures::StreamExt::chain(frames, futures::stream::pending());
    let link = PeerClient::new(channel).link(frames).await;
    let mut responses = link.unwrap().into_inner();
    responses.message().await.unwrap().unwrap();
    responses.message().await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn links_within_a_zone_become_framed_again_after_a_restart_and_carry_values_of_any_size() {
    let mut cluster = Cluster::start(&[3], &[]);
    for index in 0..3 {
        wait_for_switches(&cluster, index, 2).await;
    }
    cluster.kill(2);
    cluster.spawn(2);
    cluster.wait_ready(2);
    for index in 0..2 {
        wait_for_switches(&cluster, index, 1).await;
    }
    for (index, bytes) in [1, 100_000, 1 << 20].into_iter().enumerate() {
        let (key, value) = (format!("k{bytes}"), "v".repeat(bytes));
        cluster.put_until_acknowledged(index, &key, &value).await;
        cluster.expect(&[0, 1, 2], &key, &[&value]).await;
    }
    cluster.expect_no_panic();
}

#[tokio::test(flavor = "multi_thread")]
async fn links_use_tls_and_cannot_claim_a_connection_without_their_certificate() {
    let cluster = Cluster::prepare(&[2], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(2);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    for index in 0..2 {
        wait_for_switches(&cluster, index, 1).await;
    }
    let mut without_tls = open_framed(&cluster).await;
    let node = certs.issue(Role::Node, "n2", Duration::ZERO);
    let error = claim_error(connect(&peer_address(&cluster), node)).await;
    assert!(error.message().contains("no framed connection"), "{error}");
    assert!(without_tls.read_u8().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_preface_unknown_ticket_and_malformed_frame_close_only_their_connection() {
    let cluster = Cluster::start(&[2], &[]);
    let mut stream = TcpStream::connect(peer_address(&cluster)).await.unwrap();
    stream.write_all(b"framed/2").await.unwrap();
    assert!(stream.read_u8().await.is_err());

    let endpoint = Channel::from_shared(format!("http://{}", peer_address(&cluster)));
    let channel = endpoint.unwrap().connect().await.unwrap();
    let error = claim_error(channel.clone()).await;
    assert!(error.message().contains("no framed connection"), "{error}");

    let mut stream = open_framed(&cluster).await;
    stream.write_all(&[0, 0, 0, 1, 0xff]).await.unwrap();
    let error = claim_error(channel).await;
    assert_eq!(error.code(), Code::InvalidArgument);
    assert!(error.message().contains("failed to decode"), "{error}");

    cluster.put_until_acknowledged(0, "k", "1").await;
    cluster.expect(&[0, 1], "k", &["1"]).await;
    cluster.expect_no_panic();
}
