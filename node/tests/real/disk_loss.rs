//! A single-node zone that loses its disk must not apply a retried increment twice, or grant a lock
//! that is still held.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use tonic::{Request, Status};
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    details
        .error_info()
        .map_or_else(String::new, |info| info.reason.clone())
}

async fn lock(cluster: &Cluster, owner: u8) -> Result<(), Status> {
    let mut request = Request::new(kv::LeaseAcquireRequest {
        name: "job".into(),
        ttl_ms: 60_000,
        op_id: Some(kv::OpId {
            stamp_ms: 1,
            id: vec![owner; 16].into(),
        }),
        ..kv::LeaseAcquireRequest::default()
    });
    request.set_timeout(Duration::from_secs(5));
    cluster.kv(0).await.lease_acquire(request).await.map(drop)
}

/// Tries to acquire the lock `job` for `owner`. Retries while the error is `Unavailable`, and
/// returns the first other result.
async fn lock_once_available(cluster: &Cluster, owner: u8) -> Result<(), Status> {
    let response = eventually(async || match lock(cluster, owner).await {
        Err(status) if status.code() == tonic::Code::Unavailable => Err(status),
        response => Ok(response),
    });
    response.await.unwrap()
}

async fn add(cluster: &Cluster, op_id: &kv::OpId) -> Result<kv::WriteResponse, Status> {
    let add = kv::Add {
        key: "count".into(),
        by: 1,
        op_id: Some(op_id.clone()),
        ..kv::Add::default()
    };
    let request = kv::AddRequest {
        keyspace: String::new(),
        add: Some(add),
    };
    let response = cluster.kv(0).await.add(request).await?;
    Ok(response.into_inner())
}

async fn stamp_ms(cluster: &Cluster) -> u64 {
    let hello = cluster.kv(0).await.hello(kv::HelloRequest {}).await;
    hello.unwrap().into_inner().stamp_ms
}

async fn locks_from_ms(cluster: &Cluster) -> u64 {
    let status = cluster.admin(0).await.status(admin::StatusRequest {}).await;
    let keyspaces = status.unwrap().into_inner().keyspaces;
    keyspaces[0].locks_from_ms
}

/// Checks that a zone that lost its disk refuses to grant a lock, because it no longer knows who
/// holds it. The error must explain this, and the zone must grant the lock after an operator
/// unlocks the keyspace.
async fn expect_lease_grace_period(cluster: &Cluster) {
    let error = lock_once_available(cluster, 2).await.unwrap_err();
    assert_eq!(reason(&error), "LEASE_HELD", "{error}");
    let message = error.message();
    assert!(message.contains("kv keyspace unlock default"), "{message}");
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let until_ms = u128::from(locks_from_ms(cluster).await);
    assert!(until_ms > now_ms.as_millis(), "until when is told");
    let unlock = admin::KeyspaceUnlockRequest {
        name: "default".to_owned(),
        zone: String::new(),
    };
    let unlocked = eventually(async || {
        let mut admin = cluster.admin(1).await;
        let unlocked = admin.keyspace_unlock(unlock.clone()).await;
        unlocked.map(tonic::Response::into_inner)
    });
    assert_eq!(unlocked.await.unwrap().zones.len(), 1);
    let locked = eventually(async || lock(cluster, 2).await);
    locked.await.unwrap();
    assert_eq!(locks_from_ms(cluster).await, 0);
}

#[tokio::test]
async fn zone_that_lost_its_disk_applies_no_retry_twice_and_grants_no_held_lock() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;
    let op_id = kv::OpId {
        stamp_ms: stamp_ms(&cluster).await,
        id: vec![7; 16].into(),
    };
    let added = eventually(async || add(&cluster, &op_id).await);
    assert_eq!(added.await.unwrap().number, Some(1));
    crate::keyspace_options::allow_locks(&cluster, "default").await;
    let locked = eventually(async || lock(&cluster, 1).await);
    locked.await.unwrap();
    cluster.expect(&[0, 1, 2], "count", &["1"]).await;
    cluster.kill(0);
    cluster.wipe(0);
    cluster.spawn(0);
    cluster.wait_ready(0);
    let retried = eventually(async || match add(&cluster, &op_id).await {
        Err(status) if reason(&status) == "OUTCOME_UNKNOWN" => Ok(None),
        Err(status) => Err(status),
        Ok(written) => Ok(written.number),
    });
    assert!(matches!(retried.await.unwrap(), None | Some(1)));
    cluster.expect(&[0, 1, 2], "count", &["1"]).await;
    expect_lease_grace_period(&cluster).await;
    cluster.expect_no_panic();
}
