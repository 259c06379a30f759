//! Tests of the RPCs `Lag` (replication lag) and `Digest` (a hash of a keyspace's data) in three
//! zones. Each zone reports on the keyspaces that it stores, regardless of any other keyspaces.

use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, eventually};

const ALL: [usize; 3] = [0, 1, 2];

async fn create(cluster: &Cluster, name: &str, mode: &str, zones: &[&str]) {
    let policy = admin::Policy {
        zones: zones.iter().map(|zone| (*zone).to_owned()).collect(),
        home: if mode == "snapshot" { "a" } else { "" }.to_owned(),
        ..admin::Policy::default()
    };
    let request = admin::KeyspaceCreateRequest {
        name: name.to_owned(),
        mode: mode.to_owned(),
        shards: 2,
        policy: Some(policy),
        ..admin::KeyspaceCreateRequest::default()
    };
    let created = cluster.admin(0).await.keyspace_create(request).await;
    created.unwrap();
}

/// Returns the replication paths whose lag `node` reports, each formatted as `from>to keyspace`.
async fn lag(cluster: &Cluster, node: usize, keyspace: &str) -> Result<Vec<String>, tonic::Status> {
    let keyspace = keyspace.to_owned();
    let request = admin::LagRequest { keyspace };
    let response = cluster.admin(node).await.lag(request).await?.into_inner();
    let row = |row: admin::LagRow| format!("{}>{} {}", row.from, row.to, row.keyspace);
    Ok(response.rows.into_iter().map(row).collect())
}

/// Returns the digest (a hash of the data) of each keyspace at `node`. Retries because the call
/// fails until a new mirror has data to serve.
async fn digests(cluster: &Cluster, node: usize) -> Vec<admin::DigestRow> {
    let response = eventually(async || {
        let request = admin::DigestRequest::default();
        cluster.admin(node).await.digest(request).await
    });
    response.await.unwrap().into_inner().rows
}

/// Returns the keyspaces for which `node` reports a digest (a hash of their data).
async fn digest_keyspaces(cluster: &Cluster, node: usize) -> Vec<String> {
    let rows = digests(cluster, node).await.into_iter();
    rows.map(|row| row.keyspace).collect()
}

/// Waits until every node knows the keyspace `name`, and therefore all earlier changes to the
/// cluster's metadata.
async fn expect_known(cluster: &Cluster, name: &str) {
    for node in ALL {
        let request = admin::KeyspaceShowRequest {
            name: name.to_owned(),
        };
        let response = eventually(async || {
            let mut operator = cluster.admin(node).await;
            operator.keyspace_show(request.clone()).await
        });
        response.await.unwrap();
    }
}

#[tokio::test]
async fn each_zone_reports_lag_and_digests_only_for_its_own_keyspaces() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, "own", "async", &["a"]).await;
    create(&cluster, "two", "async", &["a", "b"]).await;
    create(&cluster, "mirrored", "snapshot", &["a", "c"]).await;
    create(&cluster, "spans", "sync", &[]).await;
    expect_known(&cluster, "spans").await;

    let sync_row = |to: &str| format!("global>{to} spans");
    let rows = lag(&cluster, 0, "").await.unwrap();
    assert_eq!(rows[..3], ["a>b default", "a>c default", "a>b two"]);
    assert!(
        rows.contains(&sync_row("b")) || rows.contains(&sync_row("c")),
        "{rows:?}"
    );
    let rows = lag(&cluster, 2, "").await.unwrap();
    assert_eq!(rows[..2], ["c>a default", "c>b default"]);
    assert!(!rows.iter().any(|row| row.ends_with("two")), "{rows:?}");
    assert_eq!(lag(&cluster, 1, "own").await.unwrap(), [""; 0]);
    assert!(lag(&cluster, 1, "nobody's").await.is_err());

    let all = ["default", "own", "two", "mirrored", "spans"];
    assert_eq!(digest_keyspaces(&cluster, 0).await, all);
    assert_eq!(
        digest_keyspaces(&cluster, 1).await,
        ["default", "two", "spans"]
    );
    assert_eq!(
        digest_keyspaces(&cluster, 2).await,
        ["default", "mirrored", "spans"]
    );
    cluster.expect_no_panic();
}

#[tokio::test]
async fn lag_and_digest_succeed_while_keyspaces_are_created_and_deleted() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let changes = async {
        for mode in ["async", "snapshot", "sync", "async"] {
            create(&cluster, "brief", mode, &[]).await;
            let name = "brief".to_owned();
            let request = admin::KeyspaceDeleteRequest { name };
            let deleted = cluster.admin(1).await.keyspace_delete(request).await;
            deleted.unwrap();
        }
    };
    let measured = async {
        for node in ALL.into_iter().cycle().take(30) {
            let rows = lag(&cluster, node, "").await.unwrap();
            assert!(rows.len() >= 2, "{rows:?}");
            assert_eq!(digests(&cluster, node).await[0].keyspace, "default");
        }
    };
    tokio::join!(changes, measured);
    cluster.expect_no_panic();
}
