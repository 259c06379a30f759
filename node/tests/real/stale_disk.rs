//! Tests of starting a node from an old data directory after it has already run with a newer one.

use meridian_proto::admin::v1::{StatusRequest, StatusResponse};

use crate::cluster::{Cluster, eventually};

async fn status(cluster: &Cluster, node: usize) -> StatusResponse {
    let response = cluster.admin(node).await.status(StatusRequest {}).await;
    response.unwrap().into_inner()
}

/// Restarts a node with another data directory.
///
/// The current directory is saved under the extension `save_as`. The node starts with the directory
/// saved under `restore`, or with an empty one if `restore` is `None`.
fn swap_data_dir(cluster: &mut Cluster, node: usize, save_as: &str, restore: Option<&str>) {
    assert!(cluster.terminate(node).success());
    let data = cluster.nodes[node].data.clone();
    std::fs::rename(&data, data.with_extension(save_as)).unwrap();
    if let Some(restore) = restore {
        std::fs::rename(data.with_extension(restore), &data).unwrap();
    }
    cluster.spawn(node);
}

#[tokio::test]
async fn node_with_an_outdated_data_directory_rejects_requests_and_reports_why() {
    for zones in [&[1, 1, 1][..], &[3][..]] {
        let mut cluster = Cluster::start(zones, &[]);
        cluster.put_until_acknowledged(0, "k", "before").await;
        cluster.expect(&[0, 1, 2], "k", &["before"]).await;
        swap_data_dir(&mut cluster, 0, "first", None);
        cluster.wait_ready(0);
        cluster.expect(&[0], "k", &["before"]).await;
        cluster.put_until_acknowledged(0, "again", "since").await;
        cluster.expect(&[0, 1, 2], "again", &["since"]).await;

        swap_data_dir(&mut cluster, 0, "second", Some("first"));
        let addr = format!("{}:7400", cluster.nodes[0].ip);
        let listening = eventually(async || {
            let connected = std::net::TcpStream::connect(&addr);
            connected.map(drop).map_err(|error| error.to_string())
        });
        listening.await.unwrap();
        let rejected = eventually(async || {
            let read = cluster.get(0, "k").await;
            assert!(read.is_err(), "served from the old disk: {read:?}");
            let message = read.unwrap_err().message().to_owned();
            let is_expected = message.contains("outdated data directory of node n1");
            is_expected.then_some(()).ok_or(message)
        });
        rejected.await.unwrap();
        let status = status(&cluster, 0).await;
        assert!(!status.serving);
        assert!(status.reason.contains("start with an empty one"));
        assert!(
            cluster
                .log(0)
                .contains("outdated data directory of node n1")
        );

        swap_data_dir(&mut cluster, 0, "first", Some("second"));
        cluster.wait_ready(0);
        cluster.expect(&[0], "again", &["since"]).await;
        cluster.expect_no_panic();
    }
}
