//! Starting a node from an old data directory that a newer one has already replaced.

use meridian_proto::admin::v1::{StatusRequest, StatusResponse};

use crate::cluster::{Cluster, eventually};

async fn status(cluster: &Cluster, node: usize) -> StatusResponse {
    let asked = cluster.admin(node).await.status(StatusRequest {}).await;
    asked.unwrap().into_inner()
}

/// Restarts a node with another data directory.
///
/// The current directory is saved under the extension `save_as`. The node starts with the directory
/// saved under `restore`, or with an empty one if `restore` is `None`.
fn change_disk(cluster: &mut Cluster, node: usize, keep: &str, take: Option<&str>) {
    assert!(cluster.terminate(node).success());
    let data = cluster.nodes[node].data.clone();
    std::fs::rename(&data, data.with_extension(keep)).unwrap();
    if let Some(take) = take {
        std::fs::rename(data.with_extension(take), &data).unwrap();
    }
    cluster.spawn(node);
}

#[tokio::test]
async fn a_data_directory_that_was_replaced_serves_nobody_and_says_why() {
    for zones in [&[1, 1, 1][..], &[3][..]] {
        let mut cluster = Cluster::start(zones, &[]);
        cluster.put_until_acknowledged(0, "k", "before").await;
        cluster.expect(&[0, 1, 2], "k", &["before"]).await;
        change_disk(&mut cluster, 0, "first", None);
        cluster.wait_ready(0);
        cluster.expect(&[0], "k", &["before"]).await;
        cluster.put_until_acknowledged(0, "again", "since").await;
        cluster.expect(&[0, 1, 2], "again", &["since"]).await;

        change_disk(&mut cluster, 0, "second", Some("first"));
        let addr = format!("{}:7400", cluster.nodes[0].ip);
        let listens = eventually(async || {
            let connected = std::net::TcpStream::connect(&addr);
            connected.map(drop).map_err(|error| error.to_string())
        });
        listens.await.unwrap();
        let told = eventually(async || {
            let read = cluster.get(0, "k").await;
            assert!(read.is_err(), "served from the old disk: {read:?}");
            let refused = read.unwrap_err().message().to_owned();
            let is_told = refused.contains("outdated data directory of node n1");
            is_told.then_some(()).ok_or(refused)
        });
        told.await.unwrap();
        let status = status(&cluster, 0).await;
        assert!(!status.serving);
        assert!(status.reason.contains("start with an empty one"));
        assert!(
            cluster
                .log(0)
                .contains("outdated data directory of node n1")
        );

        change_disk(&mut cluster, 0, "first", Some("second"));
        cluster.wait_ready(0);
        cluster.expect(&[0], "again", &["since"]).await;
        cluster.expect_no_panic();
    }
}
