//! Tests of nodes whose value files (the files that hold large values) are damaged or missing.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use meridian_proto::admin::v1::{StatusRequest, StatusResponse};
use meridian_proto::kv::v1 as kv;
use tonic::Code;

use crate::cluster::{Cluster, eventually, run_to_exit};

/// Returns a value that is large enough to be stored in a separate value file instead of in
/// RocksDB.
fn document() -> String {
    "a".repeat(300_000)
}

fn values_directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].data.join("store/values")
}

/// Starts a cluster without automatic rebuilds, writes the key `doc` and waits until every node stores it.
async fn start_with_document(zones: &[usize]) -> Cluster {
    let cluster = Cluster::with_config(zones, "[scrub]\nrebuild = false");
    cluster.put_until_acknowledged(0, "doc", &document()).await;
    for node in 0..cluster.nodes.len() {
        cluster.expect_local(node, "doc", &[&document()]).await;
    }
    cluster
}

fn flip_byte(cluster: &Cluster, node: usize) {
    let path = values_directory(cluster, node).join("000000.values");
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"c", 1_000).unwrap();
}

async fn status(cluster: &Cluster, node: usize) -> StatusResponse {
    let response = cluster.admin(node).await.status(StatusRequest {}).await;
    response.unwrap().into_inner()
}

async fn expect_status(cluster: &Cluster, node: usize, matches: impl Fn(&StatusResponse) -> bool) {
    let matched = eventually(async || {
        let status = status(cluster, node).await;
        if matches(&status) {
            Ok(())
        } else {
            Err(status)
        }
    });
    matched.await.unwrap();
}

/// Returns the index of the leader of the shard with the key `doc`, which is the node that serves
/// its linearizable reads.
async fn leader(cluster: &Cluster) -> usize {
    let get = kv::Get {
        key: "doc".into(),
        ..kv::Get::default()
    };
    let request = kv::GetRequest {
        keyspace: String::new(),
        get: Some(get),
    };
    let response = eventually(async || cluster.kv(0).await.get(request.clone()).await).await;
    let name = response.unwrap().into_inner().served_by.unwrap().node;
    let leader = cluster.nodes.iter().position(|node| node.name == name);
    leader.unwrap()
}

/// Sets a TTL on the key `doc`. To apply this write, each replica must read the key's current
/// value.
async fn expire(cluster: &Cluster, node: usize) -> Result<(), tonic::Status> {
    let expire = kv::Expire {
        key: "doc".into(),
        ttl_ms: 3_600_000,
        ..kv::Expire::default()
    };
    let request = kv::ExpireRequest {
        keyspace: String::new(),
        expire: Some(expire),
    };
    cluster.kv(node).await.expire(request).await.map(drop)
}

#[tokio::test]
async fn node_without_its_value_files_fails_to_start_and_loses_nothing() {
    let mut cluster = start_with_document(&[1]).await;
    assert!(cluster.terminate(0).success());
    let (values, moved) = (
        values_directory(&cluster, 0),
        cluster.dir.path().join("aside"),
    );
    std::fs::rename(&values, &moved).unwrap();
    let (code, message) = run_to_exit(cluster.command(0));
    assert_eq!(code, Some(1));
    assert!(
        message.contains("missing value files: 000000.values"),
        "{message}"
    );
    assert!(!values.exists());

    std::fs::rename(&moved, &values).unwrap();
    cluster.spawn(0);
    cluster.wait_ready(0);
    cluster.expect(&[0], "doc", &[&document()]).await;
}

#[tokio::test]
async fn single_replica_reports_a_damaged_value_until_a_write_repairs_the_key() {
    let cluster = start_with_document(&[1]).await;
    flip_byte(&cluster, 0);
    assert_eq!(
        cluster.get(0, "doc").await.unwrap_err().code(),
        Code::DataLoss
    );
    assert_eq!(
        expire(&cluster, 0).await.unwrap_err().code(),
        Code::DataLoss
    );
    expect_status(&cluster, 0, |status| status.damaged_records > 0).await;
    let logged = eventually(async || {
        let log = cluster.log(0);
        log.contains("a stored value is damaged")
            .then_some(log)
            .ok_or(())
    });
    assert!(logged.await.unwrap().contains("doc"));

    cluster.put(0, "doc", "new").await.unwrap();
    assert_eq!(cluster.get(0, "doc").await.unwrap(), ["new"]);
    expect_status(&cluster, 0, |status| status.damaged_records == 0).await;
}

#[tokio::test]
async fn damaged_leader_transfers_leadership_and_restarts_with_the_value_in_its_log() {
    let mut cluster = start_with_document(&[3]).await;
    let damaged = leader(&cluster).await;
    flip_byte(&cluster, damaged);
    let read = eventually(async || match cluster.get(damaged, "doc").await {
        Err(error) if error.code() == Code::DataLoss => panic!("{error}"),
        read => read,
    });
    assert!(read.await.unwrap() == [document()]);
    let leads_nothing = |status: &StatusResponse| {
        status.damaged_records > 0 && status.keyspaces.iter().all(|keyspace| keyspace.led == 0)
    };
    expect_status(&cluster, damaged, leads_nothing).await;

    assert!(cluster.terminate(damaged).success());
    cluster.spawn(damaged);
    cluster.wait_ready(damaged);
    cluster.expect_local(damaged, "doc", &[&document()]).await;
    cluster.expect_no_panic();
}

#[tokio::test]
async fn follower_that_needs_a_damaged_value_to_apply_an_entry_installs_a_snapshot() {
    let cluster = start_with_document(&[3]).await;
    let leader = leader(&cluster).await;
    let follower = (leader + 1) % 3;
    flip_byte(&cluster, follower);
    eventually(async || expire(&cluster, leader).await)
        .await
        .unwrap();
    let installed = eventually(async || {
        let log = cluster.log(follower);
        log.contains("installed a Raft snapshot")
            .then_some(())
            .ok_or(log)
    });
    installed.await.unwrap();
    expect_status(&cluster, follower, |status| status.damaged_records == 0).await;
    cluster.put(leader, "doc", "new").await.unwrap();
    cluster.expect_local(follower, "doc", &["new"]).await;
}

#[tokio::test]
async fn value_damaged_on_every_replica_is_an_error_until_it_is_overwritten() {
    let cluster = start_with_document(&[3]).await;
    (0..3).for_each(|node| flip_byte(&cluster, node));
    let failed = eventually(async || match cluster.get(0, "doc").await {
        Err(error) if error.code() == Code::DataLoss => Ok(()),
        other => Err(other.map(drop)),
    });
    failed.await.unwrap();
    eventually(async || cluster.put(0, "doc", "new").await)
        .await
        .unwrap();
    cluster.expect(&[0, 1, 2], "doc", &["new"]).await;
}
