//! Tests of changing a keyspace's replication mode while a client writes to it and a node is
//! killed.

use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;

use crate::cluster::{Cluster, eventually};

const ALL: [usize; 3] = [0, 1, 2];
const VICTIM: usize = 2;
/// Maximum number of writes before a mode change must have finished. A change normally takes far
/// fewer.
const WRITES_MAX: usize = 5_000;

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
}

/// Returns the keyspace's mode as reported by each node.
pub(crate) async fn modes(cluster: &Cluster) -> Vec<String> {
    let mut modes = Vec::new();
    for node in ALL {
        let name = "default".into();
        let request = admin::KeyspaceShowRequest { name };
        let response = cluster.admin(node).await.keyspace_show(request).await;
        let keyspace = response.unwrap().into_inner().keyspace.unwrap();
        modes.push(keyspace.mode);
    }
    modes
}

/// Attempts one write and returns whether it was acknowledged.
async fn try_put(cluster: &Cluster, key: &str) -> bool {
    let put = kv::Put {
        key: key.to_owned().into(),
        value: key.to_owned().into(),
        ..kv::Put::default()
    };
    let request = kv::PutRequest {
        keyspace: String::new(),
        put: Some(put),
    };
    cluster.kv(0).await.put(request).await.is_ok()
}

/// Writes keys until every node reports `mode`, and kills and restarts one node meanwhile. Appends
/// the acknowledged keys to `acknowledged`.
async fn write_during_alter(cluster: &mut Cluster, mode: &str, acknowledged: &mut Vec<String>) {
    for n in 0..WRITES_MAX {
        let key = format!("{mode}-{n}");
        if try_put(cluster, &key).await {
            acknowledged.push(key);
        }
        if n == 3 {
            cluster.kill(VICTIM);
            cluster.spawn(VICTIM);
            cluster.wait_ready(VICTIM);
        }
        if n > 3 && modes(cluster).await.iter().all(|reported| reported == mode) {
            return;
        }
    }
    panic!("never {mode}: {:?}", modes(cluster).await);
}

#[tokio::test]
async fn writes_acknowledged_during_an_alter_survive_a_node_kill() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    let mut acknowledged = Vec::new();
    for n in 0..20 {
        let key = format!("before-{n}");
        cluster.put_until_acknowledged(0, &key, &key).await;
        acknowledged.push(key);
    }
    for mode in ["sync", "snapshot", "async"] {
        alter(&cluster, mode).await;
        write_during_alter(&mut cluster, mode, &mut acknowledged).await;
    }
    for key in &acknowledged {
        cluster.expect(&ALL, key, &[key]).await;
    }
    assert!(acknowledged.len() > 30, "{}", acknowledged.len());
    cluster.expect_no_panic();
}

#[tokio::test]
async fn invalid_alter_is_rejected_and_changes_nothing() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let request = |mode: &str| admin::KeyspaceAlterRequest {
        name: "default".into(),
        policy: Some(admin::Policy {
            mode: mode.into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    // `sync` is invalid with two zones, because one zone would have half of the voters.
    let sync = cluster.admin(0).await.keyspace_alter(request("sync")).await;
    assert_eq!(sync.unwrap_err().code(), tonic::Code::InvalidArgument);
    let cancel = admin::KeyspaceAlterRequest {
        cancel: true,
        ..request("")
    };
    let cancelled = cluster.admin(0).await.keyspace_alter(cancel).await;
    assert_eq!(cancelled.unwrap_err().code(), tonic::Code::InvalidArgument);
    cluster.put_until_acknowledged(0, "k", "v").await;
    cluster.expect(&[0, 1], "k", &["v"]).await;
}
