//! Tests of a node that receives more connections than its open-file limit allows.

use std::process::{Command, Stdio};

use meridian_proto::admin::v1::TopologyRequest;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_client::KvClient;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

/// The node's open-file limit: enough for the files that it reserves for itself, plus a few dozen
/// connections.
const OPEN_FILES: &str = "520";

/// Number of connections to attempt, which is more than the node accepts.
const CONNECTIONS: usize = 160;

/// Starts a one-node cluster with a low open-file limit. The limit applies only to the node's
/// process.
fn start_with_fd_limit() -> Cluster {
    let mut cluster = Cluster::prepare(&[1], &[]);
    let base = cluster.command(0);
    let mut command = Command::new("sh");
    command
        .args([
            "-c",
            &format!("ulimit -n {OPEN_FILES} && exec \"$0\" \"$@\""),
        ])
        .arg(base.get_program())
        .args(base.get_args())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    cluster.spawn_with(0, command);
    cluster.wait_ready(0);
    cluster
}

async fn hello(channel: &Channel) -> Result<kv::HelloResponse, Status> {
    let mut client = KvClient::new(channel.clone());
    Ok(client.hello(kv::HelloRequest {}).await?.into_inner())
}

#[tokio::test]
async fn connections_over_the_fd_limit_are_rejected_and_the_others_keep_working() {
    let cluster = start_with_fd_limit();
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let (mut open, mut rejected) = (Vec::new(), Vec::new());
    for _ in 0..CONNECTIONS {
        // The node may also reject a connection by closing it immediately.
        let Ok(channel) = Channel::from_shared(address.clone())
            .unwrap()
            .connect()
            .await
        else {
            continue;
        };
        match hello(&channel).await {
            Ok(_) => open.push(channel),
            Err(status) => rejected.push((channel, status)),
        }
    }
    assert!(
        open.len() > 16 && !rejected.is_empty(),
        "{} open",
        open.len()
    );
    let (channel, rejection) = rejected.first().unwrap();
    assert_eq!(rejection.code(), Code::Unavailable);
    let details = rejection.get_error_details();
    assert_eq!(details.error_info().unwrap().reason, "OVERLOADED");
    assert!(details.retry_info().is_some());
    let mut operator = meridian_proto::admin::v1::admin_client::AdminClient::new(channel.clone());
    drop(operator.topology(TopologyRequest {}).await);

    // The store must be able to open new files while all connections are still open.
    let mut client = KvClient::new(open[0].clone());
    for n in 0..64 {
        let put = kv::Put {
            key: format!("k{n}").into(),
            value: vec![7; 1 << 20].into(),
            ..kv::Put::default()
        };
        let keyspace = String::new();
        client
            .put(kv::PutRequest {
                keyspace,
                put: Some(put),
            })
            .await
            .unwrap();
    }
    drop((open, rejected));
    let recovered = eventually(async || {
        let connected = Channel::from_shared(address.clone())
            .unwrap()
            .connect()
            .await;
        let channel = connected.map_err(|error| Status::unavailable(error.to_string()))?;
        hello(&channel).await
    });
    recovered.await.unwrap();
    cluster.expect_no_panic();
}
