//! Tests of the consistency levels of reads and writes, and of the replication lag limit, in three
//! zones of one node each.

use bytes::Bytes;
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use tonic::Status;
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

const ALL: [usize; 3] = [0, 1, 2];

/// The session token that starts a new session.
const NEW_SESSION: Bytes = Bytes::from_static(&[0]);

pub(crate) fn three_zones() -> Cluster {
    Cluster::start(&[1, 1, 1], &["--allow-fault-injection"])
}

/// Partitions `zone` from the other two zones.
pub(crate) async fn isolate_zone(cluster: &Cluster, zone: &str) {
    for node in ALL {
        for other in ["a", "b", "c"].into_iter().filter(|other| *other != zone) {
            let block = admin::FaultBlockRequest {
                from: zone.into(),
                to: other.into(),
                one_way: false,
            };
            cluster.admin(node).await.fault_block(block).await.unwrap();
        }
    }
}

pub(crate) async fn heal(cluster: &Cluster) {
    for node in ALL {
        let heal = admin::FaultHealRequest::default();
        cluster.admin(node).await.fault_heal(heal).await.unwrap();
    }
}

/// Wraps `message` in a request with a timeout of `ms` milliseconds.
fn with_timeout<T>(ms: u64, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(std::time::Duration::from_millis(ms));
    request
}

fn read_level(kind: kv::read_level::Kind) -> kv::ReadLevel {
    kv::ReadLevel {
        kind: i32::from(kind),
        ..kv::ReadLevel::default()
    }
}

async fn get(
    cluster: &Cluster,
    node: usize,
    (level, session): (impl Into<Option<kv::ReadLevel>>, Bytes),
    timeout_ms: u64,
) -> Result<kv::GetResponse, Status> {
    let request = kv::GetRequest {
        keyspace: String::new(),
        get: Some(kv::Get {
            key: "k".into(),
            level: level.into(),
            session,
            ..kv::Get::default()
        }),
    };
    let response = cluster
        .kv(node)
        .await
        .get(with_timeout(timeout_ms, request))
        .await?;
    Ok(response.into_inner())
}

fn plain_put(value: &'static str) -> kv::Put {
    kv::Put {
        key: "k".into(),
        value: value.into(),
        ..kv::Put::default()
    }
}

async fn put_in(
    cluster: &Cluster,
    node: usize,
    keyspace: &str,
    put: kv::Put,
    timeout_ms: u64,
) -> Result<kv::WriteResponse, Status> {
    let request = kv::PutRequest {
        keyspace: keyspace.into(),
        put: Some(put),
    };
    let response = cluster
        .kv(node)
        .await
        .put(with_timeout(timeout_ms, request))
        .await?;
    Ok(response.into_inner())
}

async fn put(
    cluster: &Cluster,
    node: usize,
    put: kv::Put,
    timeout_ms: u64,
) -> Result<kv::WriteResponse, Status> {
    put_in(cluster, node, "", put, timeout_ms).await
}

fn error_field(status: &Status, name: &str) -> Option<String> {
    let details = status.get_error_details();
    let info = details.error_info().unwrap_or_else(|| panic!("{status:?}"));
    match name {
        "reason" => Some(info.reason.clone()),
        name => info.metadata.get(name).cloned(),
    }
}

#[tokio::test]
async fn session_reads_its_own_write_in_another_zone_or_fails_while_that_zone_is_behind() {
    let cluster = three_zones();
    cluster.put(1, "k", "old").await.unwrap();
    cluster.expect(&ALL, "k", &["old"]).await;
    isolate_zone(&cluster, "a").await;
    let session_put = kv::Put {
        session: NEW_SESSION,
        ..plain_put("new")
    };
    let written = put(&cluster, 0, session_put, 5_000).await.unwrap();
    assert!(!written.session.is_empty());

    let session = |behind: kv::OnBehind| {
        let level = kv::ReadLevel {
            on_behind: i32::from(behind),
            ..read_level(kv::read_level::Kind::Session)
        };
        (level, written.session.clone())
    };
    let rejected = get(&cluster, 1, session(kv::OnBehind::Fail), 5_000).await;
    assert_eq!(
        error_field(&rejected.unwrap_err(), "reason").unwrap(),
        "STALE"
    );
    let rejected = get(&cluster, 1, session(kv::OnBehind::Redirect), 5_000).await;
    assert_eq!(error_field(&rejected.unwrap_err(), "zone").unwrap(), "a");
    let timed_out = get(&cluster, 1, session(kv::OnBehind::Wait), 300).await;
    assert_eq!(
        error_field(&timed_out.unwrap_err(), "reason").unwrap(),
        "STALE"
    );
    let eventual = (read_level(kv::read_level::Kind::Eventual), Bytes::new());
    let old = get(&cluster, 1, eventual, 5_000).await.unwrap();
    assert_eq!(old.siblings[0].value, "old");

    heal(&cluster).await;
    let read = eventually(async || get(&cluster, 1, session(kv::OnBehind::Wait), 5_000).await);
    let read = read.await.unwrap();
    assert_eq!(read.siblings[0].value, "new");
    assert!(!read.session.is_empty());
    cluster.expect_no_panic();
}

#[tokio::test]
async fn read_without_a_level_respects_its_session_and_the_keyspace_default_level() {
    let cluster = three_zones();
    cluster.put(1, "k", "old").await.unwrap();
    cluster.expect(&ALL, "k", &["old"]).await;
    isolate_zone(&cluster, "a").await;
    let session_put = kv::Put {
        session: NEW_SESSION,
        ..plain_put("new")
    };
    let session = put(&cluster, 0, session_put, 5_000).await.unwrap().session;
    let timed_out = get(&cluster, 1, (None, session.clone()), 300).await;
    assert_eq!(
        error_field(&timed_out.unwrap_err(), "reason").unwrap(),
        "STALE"
    );
    let explicit = read_level(kv::read_level::Kind::Linearizable);
    for without_wait in [(Some(explicit), session.clone()), (None, NEW_SESSION)] {
        let read = get(&cluster, 1, without_wait, 5_000).await.unwrap();
        assert_eq!(read.siblings[0].value, "old");
    }

    heal(&cluster).await;
    let read = eventually(async || get(&cluster, 1, (None, session.clone()), 5_000).await);
    let read = read.await.unwrap();
    assert_eq!(read.siblings[0].value, "new");
    let level = read.level.unwrap().kind();
    assert_eq!(level, kv::read_level::Kind::Linearizable);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn forged_session_token_is_rejected() {
    let cluster = Cluster::start(&[1], &[]);
    let session_put = kv::Put {
        session: NEW_SESSION,
        ..plain_put("v")
    };
    let written = put(&cluster, 0, session_put, 5_000).await.unwrap();
    let mut forged = written.session.to_vec();
    *forged.last_mut().unwrap() ^= 1;
    let level = read_level(kv::read_level::Kind::Session);
    let rejected = get(&cluster, 0, (level, forged.into()), 5_000).await;
    assert_eq!(
        error_field(&rejected.unwrap_err(), "reason").unwrap(),
        "BAD_TOKEN"
    );
}

#[tokio::test]
async fn bounded_read_succeeds_within_the_bound_and_a_partitioned_zone_reports_its_staleness() {
    let cluster = three_zones();
    cluster.put(1, "k", "v").await.unwrap();
    let bounded = |max_age_ms| {
        let level = kv::ReadLevel {
            max_age_ms,
            ..read_level(kv::read_level::Kind::Bounded)
        };
        (level, Bytes::new())
    };
    let read = eventually(async || get(&cluster, 0, bounded(2_000), 5_000).await);
    let read = read.await.unwrap();
    assert!(
        !read.staleness_unknown && read.staleness_ms <= 2_000,
        "{read:?}"
    );
    isolate_zone(&cluster, "a").await;
    let stale = eventually(async || match get(&cluster, 0, bounded(50), 5_000).await {
        Ok(read) => Err(format!("{read:?}")),
        Err(status) => Ok(status),
    });
    let stale = stale.await.unwrap();
    assert_eq!(error_field(&stale, "reason").unwrap(), "STALE");
    let behind_ms: u64 = error_field(&stale, "behind_ms").unwrap().parse().unwrap();
    assert!(behind_ms > 50);
    heal(&cluster).await;
    // A read within the staleness bound may still miss the write, so retry until it appears.
    let read = eventually(async || {
        let read = get(&cluster, 0, bounded(2_000), 5_000).await;
        let read = read.map_err(|status| status.to_string())?;
        let first = read.siblings.first().map(|sibling| sibling.value.clone());
        first.ok_or_else(|| format!("{read:?}"))
    });
    assert_eq!(read.await.unwrap(), "v");
    cluster.expect_no_panic();
}

#[tokio::test]
async fn multi_zone_read_returns_every_sibling_and_the_zones_that_store_it() {
    let cluster = three_zones();
    isolate_zone(&cluster, "a").await;
    put(&cluster, 0, plain_put("left"), 5_000).await.unwrap();
    put(&cluster, 1, plain_put("right"), 5_000).await.unwrap();
    let zones = |zones| {
        let level = kv::ReadLevel {
            zones,
            ..read_level(kv::read_level::Kind::Zones)
        };
        (level, Bytes::new())
    };
    let too_few = get(&cluster, 0, zones(2), 1_000).await.unwrap_err();
    assert_eq!(error_field(&too_few, "reason").unwrap(), "ZONES_SHORT");
    assert_eq!(error_field(&too_few, "zones").unwrap(), "a");
    assert_eq!(error_field(&too_few, "effect").unwrap(), "none");
    heal(&cluster).await;
    let both = eventually(async || {
        let read = get(&cluster, 0, zones(3), 5_000).await;
        let read = read.map_err(|status| status.to_string())?;
        if read.siblings.len() == 2 {
            Ok(read)
        } else {
            Err(format!("{read:?}"))
        }
    });
    let both = both.await.unwrap();
    assert_eq!(both.zones, ["a", "b", "c"]);
    assert!(
        both.siblings
            .iter()
            .all(|sibling| !sibling.held_by.is_empty())
    );
    let too_many = get(&cluster, 0, zones(4), 1_000).await.unwrap_err();
    assert_eq!(
        error_field(&too_many, "reason").unwrap(),
        "INVALID_ARGUMENT"
    );
    cluster.expect_no_panic();
}

#[tokio::test]
async fn write_that_misses_its_level_stays_applied_and_reaches_it_after_healing() {
    let cluster = three_zones();
    cluster.put(0, "k", "old").await.unwrap();
    cluster.expect(&ALL, "k", &["old"]).await;
    isolate_zone(&cluster, "c").await;
    let level = |kind: kv::write_level::Kind, zones| {
        Some(kv::WriteLevel {
            kind: i32::from(kind),
            zones,
        })
    };
    let op_id = Some(kv::OpId {
        stamp_ms: cluster.stamp(0).await,
        id: Bytes::from_static(&[9; 16]),
    });
    let all = kv::Put {
        level: level(kv::write_level::Kind::All, 0),
        op_id,
        ..plain_put("v")
    };
    let missed = put(&cluster, 0, all.clone(), 1_500).await.unwrap_err();
    assert_eq!(error_field(&missed, "reason").unwrap(), "LEVEL_NOT_REACHED");
    assert_eq!(error_field(&missed, "effect").unwrap(), "applied");
    assert_eq!(error_field(&missed, "zones").unwrap(), "a,b");
    cluster.expect(&[0, 1], "k", &["v"]).await;
    let two = kv::Put {
        level: level(kv::write_level::Kind::Zones, 2),
        ..plain_put("w")
    };
    let receipt = put(&cluster, 0, two, 5_000).await.unwrap().receipt.unwrap();
    assert_eq!(receipt.zones, ["a", "b"]);
    assert_eq!(receipt.level.unwrap().zones, 2);

    heal(&cluster).await;
    let retried = eventually(async || put(&cluster, 0, all.clone(), 2_000).await);
    let receipt = retried.await.unwrap().receipt.unwrap();
    assert_eq!(receipt.zones, ["a", "b", "c"]);
    let four = kv::Put {
        level: level(kv::write_level::Kind::Zones, 4),
        ..plain_put("x")
    };
    let rejected = put(&cluster, 0, four, 5_000).await.unwrap_err();
    assert_eq!(
        error_field(&rejected, "reason").unwrap(),
        "INVALID_ARGUMENT"
    );
    cluster.expect_no_panic();
}

/// Checks that a keyspace rejects writes once a partitioned zone exceeds the keyspace's limit on
/// replication lag, and accepts them again after the zone has caught up.
async fn expect_bounded_lag(on_breach: &str) {
    let cluster = three_zones();
    let create = admin::KeyspaceCreateRequest {
        name: "bounded".into(),
        policy: Some(admin::Policy {
            mode: "async".into(),
            max_lag_ms: 300,
            on_breach: on_breach.into(),
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceCreateRequest::default()
    };
    cluster
        .admin(0)
        .await
        .keyspace_create(create)
        .await
        .unwrap();
    let write = async || put_in(&cluster, 0, "bounded", plain_put("v"), 1_000).await;
    eventually(write).await.unwrap();
    isolate_zone(&cluster, "c").await;
    let limited = eventually(async || match write().await {
        Err(status) if error_field(&status, "reason").as_deref() == Some("RATE_LIMITED") => {
            Ok(status)
        }
        other => Err(format!("{other:?}")),
    });
    let limited = limited.await.unwrap();
    assert_eq!(error_field(&limited, "effect").unwrap(), "none");
    assert!(limited.get_error_details().retry_info().is_some());
    let breach_ms = async || {
        let mut operator = cluster.admin(0).await;
        let status = operator.status(admin::StatusRequest {}).await.unwrap();
        let keyspaces = status.into_inner().keyspaces.into_iter();
        keyspaces.map(|keyspace| keyspace.breach_lag_ms).max()
    };
    assert!(breach_ms().await > Some(300), "status shows it");
    heal(&cluster).await;
    eventually(write).await.unwrap();
    let recovered = eventually(async || match breach_ms().await {
        Some(0) => Ok(()),
        other => Err(other),
    });
    recovered.await.unwrap();
    cluster.expect_no_panic();
}

#[tokio::test]
async fn reject_policy_blocks_writes_while_a_zone_exceeds_the_lag_limit() {
    expect_bounded_lag("reject").await;
}

#[tokio::test]
async fn throttle_policy_blocks_writes_while_a_zone_receives_nothing() {
    expect_bounded_lag("throttle").await;
}
