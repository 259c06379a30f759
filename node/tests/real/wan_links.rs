//! Tests of narrow and capped links between zones.

use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::SmallRng;
use tonic::Code;

use crate::bootstrap::nodes_client;
use crate::cluster::{Cluster, eventually};

const BITS_PER_S: u64 = 1_000_000;

/// The number of values of 40 kB that are written. They need a minute at `BITS_PER_S`.
const KEYS: usize = 250;

#[derive(Clone, Copy)]
enum Limit {
    Fault,
    Cap,
}

async fn status(cluster: &Cluster, node: usize) -> admin::StatusResponse {
    let status = cluster
        .admin(node)
        .await
        .status(admin::StatusRequest {})
        .await;
    status.unwrap().into_inner()
}

async fn set_limit(cluster: &Cluster, limit: Limit, bits_per_s: u64) -> Result<(), tonic::Status> {
    let (from, to) = (status(cluster, 0).await.zone, status(cluster, 1).await.zone);
    match limit {
        Limit::Fault => {
            let request = admin::FaultBandwidthRequest {
                from,
                to,
                bits_per_s,
                one_way: true,
            };
            cluster
                .admin(0)
                .await
                .fault_bandwidth(request)
                .await
                .map(drop)
        }
        Limit::Cap => {
            let request = admin::ZoneBandwidthRequest {
                zone: from,
                other_zone: to,
                bits_per_s,
            };
            nodes_client(cluster, 0)
                .await
                .set_bandwidth_cap(request)
                .await
                .map(drop)
        }
    }
}

async fn check_saturated_link(limit: Limit) {
    let cluster = Cluster::start(&[1, 1], &["--allow-fault-injection"]);
    eventually(async || set_limit(&cluster, limit, BITS_PER_S).await)
        .await
        .unwrap();
    assert_eq!(
        set_limit(&cluster, limit, 1).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    assert_eq!(status(&cluster, 0).await.saturated_links, []);
    let mut rng = SmallRng::seed_from_u64(1);
    let values: Vec<String> = (0..KEYS)
        .map(|_| Alphanumeric.sample_string(&mut rng, 40_000))
        .collect();
    for (key, value) in values.iter().enumerate() {
        cluster
            .put_until_acknowledged(0, &key.to_string(), value)
            .await;
    }
    let saturated = eventually(async || {
        status(&cluster, 0)
            .await
            .saturated_links
            .pop()
            .ok_or("not saturated")
    });
    assert_eq!(
        saturated.await.unwrap().zone,
        status(&cluster, 1).await.zone
    );
    eventually(async || set_limit(&cluster, limit, 0).await)
        .await
        .unwrap();
    for (key, value) in values.iter().enumerate() {
        cluster.expect(&[1], &key.to_string(), &[value]).await;
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn narrow_link_is_reported_as_saturated_and_delivers_everything() {
    check_saturated_link(Limit::Fault).await;
}

#[tokio::test]
async fn capped_link_is_reported_as_saturated_and_delivers_everything() {
    check_saturated_link(Limit::Cap).await;
}

/// Writes values of the given sizes to one key in one batch, and returns the size that is stored.
async fn write_batch(
    cluster: &Cluster,
    node: usize,
    sizes: &[usize],
) -> Result<usize, tonic::Status> {
    let write = |size: &usize| kv::Write {
        write: Some(kv::write::Write::Put(kv::Put {
            key: "key".into(),
            value: vec![b'x'; *size].into(),
            ..kv::Put::default()
        })),
    };
    let mut client = cluster.kv(node).await;
    let request = kv::BatchWriteRequest {
        keyspace: "ledger".into(),
        writes: sizes.iter().map(write).collect(),
    };
    for write in client.batch_write(request).await?.into_inner().outcomes {
        if let Some(kv::write_outcome::Outcome::Error(error)) = write.outcome {
            return Err(tonic::Status::unavailable(error.reason));
        }
    }
    let level = Some(kv::ReadLevel {
        kind: kv::read_level::Kind::Linearizable.into(),
        ..kv::ReadLevel::default()
    });
    let get = Some(kv::Get {
        key: "key".into(),
        level,
        ..kv::Get::default()
    });
    let response = client
        .get(kv::GetRequest {
            keyspace: "ledger".into(),
            get,
        })
        .await?;
    Ok(response.into_inner().siblings[0].value.len())
}

#[tokio::test]
async fn small_and_large_writes_of_a_batch_reach_another_zone_in_order() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let request = admin::KeyspaceCreateRequest {
        name: "ledger".into(),
        mode: "sync".into(),
        shards: 1,
        policy: None,
        ..admin::KeyspaceCreateRequest::default()
    };
    let created = eventually(async || {
        cluster
            .admin(0)
            .await
            .keyspace_create(request.clone())
            .await
    });
    created.await.unwrap();
    for node in [0, 1, 2].repeat(3) {
        for sizes in [[100_000, 1], [2, 100_001]] {
            let stored = eventually(async || write_batch(&cluster, node, &sizes).await);
            assert_eq!(stored.await.unwrap(), sizes[1]);
        }
    }
}
