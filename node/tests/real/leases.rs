//! Tests of leases (on which locks are built) and TTLs over gRPC, mostly in a zone of three nodes.

use std::time::Duration;

use futures::FutureExt as _;
use meridian_client::{Client, LeaseOptions};
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

/// A TTL that is long enough that it never expires during a test.
const LONG_TTL_MS: u64 = 600_000;

fn lease_request(name: &str, ttl_ms: u64, owner: u8, wait: bool) -> kv::LeaseAcquireRequest {
    kv::LeaseAcquireRequest {
        keyspace: String::new(),
        name: name.to_owned().into(),
        ttl_ms,
        op_id: Some(kv::OpId {
            stamp_ms: 1,
            id: vec![owner; 16].into(),
        }),
        wait,
    }
}

impl Cluster {
    async fn acquire(
        &self,
        index: usize,
        message: kv::LeaseAcquireRequest,
    ) -> Result<kv::LeaseRef, Status> {
        let mut request = Request::new(message);
        request.set_timeout(Duration::from_secs(20));
        let response = self.kv(index).await.lease_acquire(request).await?;
        Ok(response.into_inner().lease.unwrap())
    }

    /// Repeats a request for a lease, with the same op id, until the lease is granted.
    async fn must_acquire(&self, index: usize, message: &kv::LeaseAcquireRequest) -> kv::LeaseRef {
        let granted = eventually(async || self.acquire(index, message.clone()).await);
        granted
            .await
            .unwrap_or_else(|last| panic!("at n{}: {last}", index + 1))
    }

    async fn renew(&self, index: usize, lease: &kv::LeaseRef) -> Result<(), Status> {
        let request = kv::LeaseRenewRequest {
            keyspace: String::new(),
            lease: Some(lease.clone()),
        };
        self.kv(index).await.lease_renew(request).await.map(drop)
    }

    async fn end_lease(&self, index: usize, lease: &kv::LeaseRef) -> Result<(), Status> {
        let request = kv::LeaseEndRequest {
            keyspace: String::new(),
            lease: Some(lease.clone()),
        };
        self.kv(index).await.lease_end(request).await.map(drop)
    }

    async fn put_with(&self, index: usize, put: kv::Put) -> Result<(), Status> {
        let request = kv::PutRequest {
            keyspace: String::new(),
            put: Some(put),
        };
        self.kv(index).await.put(request).await.map(drop)
    }
}

fn reason(status: &Status) -> String {
    status
        .get_error_details()
        .error_info()
        .unwrap()
        .reason
        .clone()
}

fn put(key: &str) -> kv::Put {
    kv::Put {
        key: key.to_owned().into(),
        value: "1".into(),
        ..kv::Put::default()
    }
}

/// Changes the keyspace `default` to `snapshot` mode with the zone of node `home` as its home zone,
/// and waits until every node reports the new home.
async fn move_home(cluster: &Cluster, home: usize) {
    let status = cluster
        .admin(home)
        .await
        .status(admin::StatusRequest::default())
        .await;
    let zone = status.unwrap().into_inner().zone;
    let request = admin::KeyspaceAlterRequest {
        name: "default".into(),
        policy: Some(admin::Policy {
            mode: "snapshot".into(),
            home: zone.clone(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    let altered = eventually(async || cluster.admin(0).await.keyspace_alter(request.clone()).await);
    altered.await.unwrap();
    for node in 0..3 {
        let moved = eventually(async || {
            let request = admin::KeyspaceShowRequest {
                name: "default".into(),
            };
            let response = cluster.admin(node).await.keyspace_show(request).await;
            let policy = response
                .unwrap()
                .into_inner()
                .keyspace
                .unwrap()
                .policy
                .unwrap();
            if policy.home == zone {
                Ok(())
            } else {
                Err(policy)
            }
        });
        moved.await.unwrap();
    }
}

#[tokio::test]
async fn holder_in_the_former_home_zone_keeps_its_lease_after_a_failover() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    move_home(&cluster, 0).await;
    let lease = cluster
        .must_acquire(0, &lease_request("l", LONG_TTL_MS, 1, false))
        .await;
    move_home(&cluster, 1).await;
    eventually(async || cluster.renew(0, &lease).await)
        .await
        .unwrap();
    let second = lease_request("l", LONG_TTL_MS, 2, false);
    let rejected = cluster.acquire(1, second.clone()).await.unwrap_err();
    assert_eq!(reason(&rejected), "LEASE_HELD");
    cluster.end_lease(0, &lease).await.unwrap();
    assert!(cluster.must_acquire(1, &second).await.token > lease.token);
    assert_eq!(
        reason(&cluster.renew(0, &lease).await.unwrap_err()),
        "LEASE_LOST"
    );
}

#[tokio::test]
async fn lease_has_one_holder_across_nodes_and_each_holder_gets_a_greater_token() {
    let cluster = Cluster::start(&[3], &[]);
    let first = cluster
        .must_acquire(0, &lease_request("l", LONG_TTL_MS, 1, false))
        .await;
    // The same owner gets the same token from another node. A different owner is rejected.
    let again = cluster
        .must_acquire(1, &lease_request("l", LONG_TTL_MS, 1, false))
        .await;
    assert_eq!(again, first);
    let rejected = eventually(async || {
        match cluster
            .acquire(2, lease_request("l", LONG_TTL_MS, 2, false))
            .await
        {
            Err(status) if status.code() == Code::Aborted => Ok(reason(&status)),
            other => Err(other),
        }
    });
    assert_eq!(rejected.await.unwrap(), "LEASE_HELD");
    let response = cluster
        .kv(2)
        .await
        .lease_get(kv::LeaseGetRequest {
            keyspace: String::new(),
            name: "l".into(),
        })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (response.lease, response.ttl_ms),
        (Some(first.clone()), LONG_TTL_MS)
    );
    eventually(async || cluster.renew(1, &first).await)
        .await
        .unwrap();

    // A client waits at another node until the holder releases the lease.
    let waiting = cluster.acquire(2, lease_request("l", LONG_TTL_MS, 3, true));
    let ending = async { eventually(async || cluster.end_lease(0, &first).await).await };
    let (next, ended) = tokio::join!(waiting, ending);
    ended.unwrap();
    let next = next.unwrap();
    assert!(next.token > first.token, "{next:?} after {first:?}");
    let lost = cluster.renew(0, &first).await.unwrap_err();
    assert_eq!(reason(&lost), "LEASE_LOST");
    cluster.expect_no_panic();
}

#[tokio::test]
async fn lease_becomes_free_when_its_next_waiter_has_cancelled() {
    let cluster = Cluster::start(&[3], &[]);
    for node in 0..3 {
        let lease = cluster
            .must_acquire(node, &lease_request("l", LONG_TTL_MS, 1, false))
            .await;
        let waiting = cluster.acquire(node, lease_request("l", LONG_TTL_MS, 2, true));
        let timed_out = tokio::time::timeout(Duration::from_millis(300), waiting).await;
        assert!(
            timed_out.is_err(),
            "it has got what another holds: {timed_out:?}"
        );
        eventually(async || cluster.end_lease(0, &lease).await)
            .await
            .unwrap();
        let next = cluster
            .must_acquire(node, &lease_request("l", LONG_TTL_MS, 3, false))
            .await;
        assert!(next.token > lease.token);
        eventually(async || cluster.end_lease(0, &next).await)
            .await
            .unwrap();
    }
    cluster.expect_no_panic();
}

async fn connect(cluster: &Cluster) -> Client {
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    eventually(async || builder.clone().connect().await)
        .await
        .unwrap()
}

#[tokio::test]
async fn lease_becomes_free_when_a_call_is_cancelled_after_its_grant_was_sent() {
    let cluster = Cluster::start(&[1], &[]);
    let client = connect(&cluster).await;
    let options = LeaseOptions {
        ttl: Duration::from_millis(LONG_TTL_MS),
        ..LeaseOptions::default()
    };

    // The call is polled only while the lease is free. If it completes all the same, start again.
    let cancelled = eventually(async || {
        let mut call = Box::pin(client.lease("l", &options));
        while client.lease_show("l").await?.is_none() {
            if let Some(lease) = call.as_mut().now_or_never() {
                lease?.end().await?;
                return Err("the call completed".into());
            }
            // Gives the node the time of one write to grant the lease.
            client.open_here().put("l", "1").await?;
        }
        Ok::<_, Box<dyn std::error::Error>>(())
    });
    cancelled.await.unwrap();

    let free = eventually(async || match client.lease_show("l").await {
        Ok(None) => Ok(()),
        held => Err(held),
    });
    free.await.unwrap();
}

#[tokio::test]
async fn cancelled_waiter_does_not_release_the_lease_of_another_holder() {
    let cluster = Cluster::start(&[1], &[]);
    let holder = lease_request("l", LONG_TTL_MS, 1, false);
    let lease = cluster.must_acquire(0, &holder).await;
    let client = connect(&cluster).await;
    let options = LeaseOptions {
        wait: Duration::from_mins(10),
        ..LeaseOptions::default()
    };

    for _ in 0..3 {
        let waiting = tokio::time::timeout(Duration::from_millis(300), client.lease("l", &options));
        assert!(waiting.await.is_err());
    }
    cluster.renew(0, &lease).await.unwrap();
}

#[tokio::test]
async fn lease_survives_leader_loss_and_expires_without_renewal() {
    let mut cluster = Cluster::start(&[3], &[]);
    let lease = cluster
        .must_acquire(0, &lease_request("l", 2_000, 1, false))
        .await;
    for victim in 0..3 {
        cluster.kill(victim);
        let other = (victim + 1) % 3;
        // This waits until the previous holder's lease expires, because it is never renewed.
        let next = cluster
            .must_acquire(
                other,
                &lease_request("l", 2_000, u8::try_from(victim).unwrap() + 2, true),
            )
            .await;
        assert!(next.token > lease.token);
        cluster.spawn(victim);
        cluster.wait_ready(victim);
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn attached_keys_in_all_shards_are_deleted_when_their_lease_ends() {
    let cluster = Cluster::start(&[3], &[]);
    let lease = cluster
        .must_acquire(0, &lease_request("l", LONG_TTL_MS, 1, false))
        .await;
    let keys: Vec<String> = (0..16).map(|key| format!("k{key}")).collect();
    for key in &keys {
        let leased = || kv::Put {
            lease: Some(lease.clone()),
            ..put(key)
        };
        eventually(async || cluster.put_with(0, leased()).await)
            .await
            .unwrap();
    }
    cluster.expect(&[0, 1, 2], "k0", &["1"]).await;
    cluster.end_lease(1, &lease).await.unwrap();
    for key in &keys {
        cluster.expect(&[0], key, &[]).await;
    }
    // A key with the same name as the lease hashes to the lease's shard, which can reject the write
    // immediately.
    let late = kv::Put {
        lease: Some(lease.clone()),
        ..put("l")
    };
    let rejected = cluster.put_with(0, late).await.unwrap_err();
    assert_eq!(
        (rejected.code(), reason(&rejected).as_str()),
        (Code::FailedPrecondition, "LEASE_NOT_FOUND")
    );
    cluster.expect_no_panic();
}

#[tokio::test]
async fn value_with_a_ttl_expires_in_every_zone() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let short_lived = kv::Put {
        ttl_ms: 1,
        ..put("passing")
    };
    let long_lived = kv::Put {
        ttl_ms: LONG_TTL_MS,
        ..put("lasting")
    };
    cluster.put_with(0, long_lived).await.unwrap();
    cluster.put_with(0, short_lived).await.unwrap();
    cluster.expect(&[0, 1], "lasting", &["1"]).await;
    cluster.expect(&[0, 1], "passing", &[]).await;
    cluster.expect(&[0, 1], "lasting", &["1"]).await;
    cluster.expect_no_panic();
}

#[tokio::test]
async fn lease_with_an_empty_name_or_invalid_ttl_is_rejected() {
    let cluster = Cluster::start(&[1], &[]);
    for (name, ttl_ms) in [("", 1_000), ("l", 0), ("l", u64::MAX)] {
        let rejected = cluster
            .acquire(0, lease_request(name, ttl_ms, 1, false))
            .await;
        assert_eq!(
            rejected.unwrap_err().code(),
            Code::InvalidArgument,
            "{name:?} {ttl_ms}"
        );
    }
    cluster.expect_no_panic();
}
