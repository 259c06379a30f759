//! Tests of cluster bootstrap. Even the first request to a new cluster may use the newest feature
//! that its nodes support.

use std::time::Instant;

use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use tonic::Status;
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::redis::RedisTestClient;

pub(crate) async fn nodes_client(cluster: &Cluster, index: usize) -> NodesClient<Channel> {
    let address = format!("http://{}:7400", cluster.nodes[index].ip);
    let connected = eventually(async || NodesClient::connect(address.clone()).await);
    connected.await.unwrap()
}

async fn add_witness(nodes: &mut NodesClient<Channel>) -> Result<(), Status> {
    let add = admin::ZoneAddRequest { name: "w".into() };
    nodes.add_witness(add).await.map(drop)
}

fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    details.error_info().unwrap().reason.clone()
}

#[tokio::test]
async fn ready_initial_member_supports_its_newest_features() {
    let cluster = Cluster::start(&[1, 1], &[]);
    for index in [0, 1] {
        let mut redis = RedisTestClient::connect(&cluster, index);
        assert_eq!(redis.request("PUBLISH news first"), ":0");
        assert_eq!(redis.request(&format!("HSET cart{index} item 1")), ":1");
    }
    add_witness(&mut nodes_client(&cluster, 0).await)
        .await
        .unwrap();
}

#[tokio::test]
async fn request_during_bootstrap_gets_not_admitted_and_never_an_upgrade_error() {
    let mut cluster = Cluster::prepare(&[1, 1], &[]);
    cluster.spawn(0);
    let mut nodes = nodes_client(&cluster, 0).await;
    let early_error = add_witness(&mut nodes).await.unwrap_err();
    assert_eq!(reason(&early_error), "NOT_ADMITTED");
    cluster.spawn(1);

    let started = Instant::now();
    while let Err(error) = add_witness(&mut nodes).await {
        assert_eq!(reason(&error), "NOT_ADMITTED", "{error}");
        assert!(started.elapsed() < TIMEOUT, "{error}");
    }
}

#[tokio::test]
async fn new_cluster_with_manual_upgrades_starts_at_the_newest_level() {
    let cluster = Cluster::with_config(&[1, 1], "[upgrade]\nby_hand = true\n");
    let status = cluster
        .admin(0)
        .await
        .status(admin::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(status.level, status.level_known);
}

#[tokio::test]
async fn catalog_survives_losing_the_zone_that_had_most_nodes_at_bootstrap() {
    let mut cluster = Cluster::start(&[3, 1, 1], &[]);
    (0..3).for_each(|index| cluster.kill(index));
    let mut nodes = nodes_client(&cluster, 3).await;
    let added = eventually(async || add_witness(&mut nodes).await);
    added.await.unwrap();
}
