//! A node that receives more connections than its open-file limit allows.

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
fn confined() -> Cluster {
    let mut cluster = Cluster::prepare(&[1], &[]);
    let usual = cluster.command(0);
    let mut command = Command::new("sh");
    command
        .args([
            "-c",
            &format!("ulimit -n {OPEN_FILES} && exec \"$0\" \"$@\""),
        ])
        .arg(usual.get_program())
        .args(usual.get_args())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    cluster.spawn_as(0, command);
    cluster.wait_ready(0);
    cluster
}

async fn hello(channel: &Channel) -> Result<kv::HelloResponse, Status> {
    let mut client = KvClient::new(channel.clone());
    Ok(client.hello(kv::HelloRequest {}).await?.into_inner())
}

#[tokio::test]
async fn connections_beyond_what_files_allow_are_told_so_and_the_others_go_on() {
    let cluster = confined();
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let (mut open, mut told) = (Vec::new(), Vec::new());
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
            Err(status) => told.push((channel, status)),
        }
    }
    assert!(open.len() > 16 && !told.is_empty(), "{} open", open.len());
    let (channel, refused) = told.first().unwrap();
    assert_eq!(refused.code(), Code::Unavailable);
    let details = refused.get_error_details();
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
    drop((open, told));
    let after = eventually(async || {
        let connected = Channel::from_shared(address.clone())
            .unwrap()
            .connect()
            .await;
        let channel = connected.map_err(|error| Status::unavailable(error.to_string()))?;
        hello(&channel).await
    });
    after.await.unwrap();
    cluster.expect_no_panic();
}
