//! Tests of a `snapshot` keyspace in three zones of one node each: writes in the home zone, reads
//! from the mirror zones, and mirrors that are killed while they receive a snapshot.

use std::time::Duration;

use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

const KEYSPACE: &str = "s";
const HOME: usize = 0;
const MIRROR: usize = 1;

/// Number of keys that a test writes, or overwrites in each round of writes. They are spread over
/// all shards.
const KEYS: usize = 64;

/// Number of times that a test kills the mirror zone's node while it receives snapshots.
const KILLS: usize = 5;

/// A mirror interval that never elapses during a test, so that snapshots are sent to the mirror
/// zones only on request.
const NEVER_MS: u64 = 3_600_000;

async fn create(cluster: &Cluster, interval_ms: u64) {
    let policy = admin::Policy {
        home: "a".into(),
        interval_ms,
        ..admin::Policy::default()
    };
    create_with_policy(cluster, policy).await;
}

async fn create_with_policy(cluster: &Cluster, policy: admin::Policy) {
    let request = admin::KeyspaceCreateRequest {
        name: KEYSPACE.into(),
        mode: "snapshot".into(),
        shards: 4,
        policy: Some(policy),
        ..admin::KeyspaceCreateRequest::default()
    };
    let mut operator = cluster.admin(HOME).await;
    operator.keyspace_create(request).await.unwrap();
}

async fn put(cluster: &Cluster, node: usize, key: &str, value: &str) -> Result<(), tonic::Status> {
    let put = kv::Put {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..kv::Put::default()
    };
    let request = kv::PutRequest {
        keyspace: KEYSPACE.into(),
        put: Some(put),
    };
    cluster.kv(node).await.put(request).await.map(|_| ())
}

async fn put_at_home(cluster: &Cluster, key: &str, value: &str) {
    let put = eventually(async || put(cluster, HOME, key, value).await);
    put.await.unwrap();
}

fn level(kind: kv::read_level::Kind, max_age_ms: u64) -> kv::ReadLevel {
    kv::ReadLevel {
        kind: kind.into(),
        max_age_ms,
        ..kv::ReadLevel::default()
    }
}

async fn get(
    cluster: &Cluster,
    key: &str,
    level: Option<kv::ReadLevel>,
) -> Result<kv::GetResponse, tonic::Status> {
    get_from(cluster, MIRROR, key, level).await
}

async fn get_from(
    cluster: &Cluster,
    node: usize,
    key: &str,
    level: Option<kv::ReadLevel>,
) -> Result<kv::GetResponse, tonic::Status> {
    let get = kv::Get {
        key: key.to_owned().into(),
        level,
        ..kv::Get::default()
    };
    let request = kv::GetRequest {
        keyspace: KEYSPACE.into(),
        get: Some(get),
    };
    let response = cluster.kv(node).await.get(request).await?;
    Ok(response.into_inner())
}

/// Makes the home zone take a consistent snapshot now, and waits until every mirror zone serves it.
async fn mirror_now(cluster: &Cluster) -> admin::MirrorResponse {
    let report = eventually(async || {
        let request = admin::MirrorRequest {
            keyspace: KEYSPACE.into(),
            now: true,
        };
        let mut call = tonic::Request::new(request);
        call.set_timeout(Duration::from_secs(20));
        cluster.admin(HOME).await.mirror(call).await
    });
    report.await.unwrap().into_inner()
}

/// Scans the mirror zone, and returns its generation and all values. The page size is small, so
/// that the scan takes several pages.
async fn scan(cluster: &Cluster) -> Result<(u64, Vec<String>), tonic::Status> {
    let mut values = Vec::new();
    let mut generation = None;
    let mut page_token = bytes::Bytes::new();
    loop {
        let scan = kv::Scan {
            level: Some(level(kv::read_level::Kind::Eventual, 0)),
            limit: 20,
            page_token,
            ..kv::Scan::default()
        };
        let request = kv::ScanRequest {
            keyspace: KEYSPACE.into(),
            scan: Some(scan),
        };
        let page = cluster.kv(MIRROR).await.scan(request).await?.into_inner();
        let current = page.mirror.unwrap().generation;
        assert_eq!(
            *generation.get_or_insert(current),
            current,
            "pages of one scan"
        );
        for entry in &page.entries {
            let value = entry.siblings[0].value.to_vec();
            values.push(String::from_utf8(value).unwrap());
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok((current, values));
        }
    }
}

fn error_info(status: &tonic::Status) -> (String, std::collections::HashMap<String, String>) {
    let info = status.get_error_details().error_info().unwrap().clone();
    (info.reason, info.metadata)
}

#[tokio::test]
async fn mirror_serves_the_last_cut_and_rejects_requests_that_need_the_home_zone() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, NEVER_MS).await;
    put_at_home(&cluster, "k", "1").await;
    let report = mirror_now(&cluster).await;
    assert_eq!(report.home, "a");
    assert!(report.zones.len() == 2 && report.zones.iter().all(|zone| zone.generation > 0));

    let eventual = Some(level(kv::read_level::Kind::Eventual, 0));
    let read = get(&cluster, "k", eventual).await.unwrap();
    assert_eq!(read.siblings[0].value, "1");
    assert!(read.mirror.unwrap().cut_time_ms > 0);

    put_at_home(&cluster, "k", "2").await;
    let read = get(&cluster, "k", eventual).await.unwrap();
    assert_eq!(read.siblings[0].value, "1", "not before the next cut");
    let report = mirror_now(&cluster).await;
    assert!(report.zones.iter().all(|zone| zone.keys == 1), "{report:?}");
    let read = get(&cluster, "k", eventual).await.unwrap();
    assert_eq!(read.siblings[0].value, "2");

    let wide = Some(level(kv::read_level::Kind::Bounded, 600_000));
    assert!(get(&cluster, "k", wide).await.is_ok());
    let narrow = Some(level(kv::read_level::Kind::Bounded, 0));
    let error = get(&cluster, "k", narrow).await.unwrap_err();
    assert_eq!(error_info(&error).0, "STALE");
    for error in [
        put(&cluster, MIRROR, "k", "3").await.unwrap_err(),
        get(&cluster, "k", None).await.unwrap_err(),
    ] {
        let (reason, metadata) = error_info(&error);
        assert_eq!(reason, "NOT_HOME_ZONE");
        assert_eq!(metadata["home_zone"], "a");
        assert_eq!(metadata["effect"], "none");
        assert_eq!(
            metadata["home_addr"],
            format!("{}:7400", cluster.nodes[HOME].ip)
        );
    }
    cluster.expect_no_panic();
}

/// Returns the reason for which a scan of the mirror with this staleness bound fails, if it does.
async fn bounded_scan_error(cluster: &Cluster, max_age_ms: u64) -> Option<String> {
    let scan = kv::Scan {
        level: Some(level(kv::read_level::Kind::Bounded, max_age_ms)),
        ..kv::Scan::default()
    };
    let request = kv::ScanRequest {
        keyspace: KEYSPACE.into(),
        scan: Some(scan),
    };
    let result = cluster.kv(MIRROR).await.scan(request).await;
    result.err().map(|status| error_info(&status).0)
}

#[tokio::test]
async fn bounded_scan_of_a_mirror_succeeds_only_if_its_measured_age_is_within_the_bound() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, NEVER_MS).await;
    put_at_home(&cluster, "k", "1").await;
    mirror_now(&cluster).await;
    assert_eq!(bounded_scan_error(&cluster, NEVER_MS).await, None);
    assert_eq!(bounded_scan_error(&cluster, 0).await.unwrap(), "STALE");

    // After the restart, only a comparison of wall clocks could give the age.
    cluster.kill(HOME);
    cluster.kill(MIRROR);
    cluster.spawn(MIRROR);
    cluster.wait_ready(MIRROR);
    let (_, values) = eventually(async || scan(&cluster).await).await.unwrap();
    assert_eq!(values, ["1"]);

    let error = bounded_scan_error(&cluster, NEVER_MS).await;
    assert_eq!(error.as_deref(), Some("STALE"));
    cluster.expect_no_panic();
}

#[tokio::test]
async fn every_node_of_a_mirror_zone_serves_a_cut_once_mirror_now_returns() {
    let cluster = Cluster::start(&[1, 3], &[]);
    create(&cluster, NEVER_MS).await;
    let eventual = Some(level(kv::read_level::Kind::Eventual, 0));
    for round in 0..5 {
        let value = round.to_string();
        put_at_home(&cluster, "k", &value).await;
        mirror_now(&cluster).await;
        for node in 1..=3 {
            let read = get_from(&cluster, node, "k", eventual).await.unwrap();
            assert_eq!(read.siblings[0].value, value, "at n{}", node + 1);
        }
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn mirror_killed_during_a_transfer_never_serves_a_mix_of_cuts() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, 100).await;
    let padding = "x".repeat(20_000);
    let mut last = 0;
    for round in 0..=KILLS {
        // Each round writes every key before the next round starts, so a cut contains at most two
        // rounds, in key order.
        for key in 0..KEYS {
            put_at_home(
                &cluster,
                &format!("k{key:03}"),
                &format!("{round:03}{padding}"),
            )
            .await;
            if round > 0 && key == KEYS / 2 {
                cluster.kill(MIRROR);
                cluster.spawn(MIRROR);
                cluster.wait_ready(MIRROR);
            }
            if key % 8 == 0
                && let Ok((generation, values)) = scan(&cluster).await
            {
                assert!(
                    generation >= last,
                    "a mirror goes back to generation {generation}"
                );
                last = generation;
                expect_one_cut(&values);
            }
        }
    }
    mirror_now(&cluster).await;
    let (_, values) = eventually(async || scan(&cluster).await).await.unwrap();
    assert_eq!(values.len(), KEYS);
    assert!(values.iter().all(|value| value.starts_with("005")));
    cluster.expect_no_panic();
}

/// Asserts that `values` come from a single point in time.
///
/// The test overwrites all keys in rounds, in key order, and each value is the number of its round.
/// A consistent snapshot therefore has one round up to some key, the previous round from there on,
/// and nothing else.
fn expect_one_cut(values: &[String]) {
    let rounds: Vec<u64> = values
        .iter()
        .map(|value| value.trim_end_matches('x').parse().unwrap())
        .collect();
    assert!(rounds.is_sorted_by(|a, b| a >= b), "{rounds:?}");
    if let (Some(first), Some(last)) = (rounds.first(), rounds.last()) {
        assert!(first - last <= 1, "{rounds:?}");
        assert!(*first == 0 || values.len() == KEYS, "{rounds:?}");
    }
}

#[tokio::test]
async fn reads_without_a_level_use_the_keyspace_default_which_can_be_altered_online() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let policy = admin::Policy {
        home: "a".into(),
        interval_ms: NEVER_MS,
        read_level: "eventual".into(),
        ..admin::Policy::default()
    };
    create_with_policy(&cluster, policy).await;
    put_at_home(&cluster, "k", "1").await;
    mirror_now(&cluster).await;
    let implicit = get(&cluster, "k", None).await.unwrap();
    assert_eq!(implicit.siblings[0].value, "1");
    let served = implicit.level.unwrap();
    assert_eq!(served.kind(), kv::read_level::Kind::Eventual);
    let explicit = Some(level(kv::read_level::Kind::Linearizable, 0));
    let error = get(&cluster, "k", explicit).await.unwrap_err();
    assert_eq!(error_info(&error).0, "NOT_HOME_ZONE", "it is named");

    let alter = |read_level: &str, read_zones| admin::KeyspaceAlterRequest {
        name: KEYSPACE.into(),
        policy: Some(admin::Policy {
            read_level: read_level.into(),
            read_zones,
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceAlterRequest::default()
    };
    let mut operator = cluster.admin(HOME).await;
    let too_many = operator.keyspace_alter(alter("zones", 4)).await;
    assert_eq!(error_info(&too_many.unwrap_err()).0, "INVALID_ARGUMENT");
    let altered = operator.keyspace_alter(alter("linearizable", 0)).await;
    let altered = altered.unwrap().into_inner().keyspace.unwrap();
    assert!(altered.altering.is_none(), "no group moves for it");
    assert_eq!(altered.policy.unwrap().read_level, "linearizable");
    let error = eventually(async || match get(&cluster, "k", None).await {
        Err(error) => Ok(error),
        Ok(read) => Err(format!("{read:?}")),
    });
    assert_eq!(error_info(&error.await.unwrap()).0, "NOT_HOME_ZONE");
    cluster.expect_no_panic();
}

#[tokio::test]
async fn multi_zone_read_reports_the_zones_of_each_version_and_the_mirror_generations() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, NEVER_MS).await;
    put_at_home(&cluster, "k", "old").await;
    let report = mirror_now(&cluster).await;
    put_at_home(&cluster, "k", "new").await;
    let zones = Some(kv::ReadLevel {
        zones: 3,
        ..level(kv::read_level::Kind::Zones, 0)
    });
    let read = eventually(async || get(&cluster, "k", zones).await);
    let read = read.await.unwrap();
    assert_eq!(read.zones, ["a", "b", "c"]);
    assert_eq!(read.siblings.len(), 1, "{read:?}");
    assert_eq!(read.siblings[0].value, "new");
    assert_eq!(read.siblings[0].held_by, ["a"]);
    for mirror in &read.mirrors {
        let zone = report.zones.iter().find(|zone| zone.zone == mirror.zone);
        let generation = mirror.mirror.unwrap().generation;
        assert_eq!(generation, zone.unwrap().generation);
    }
    assert_eq!(read.mirrors.len(), 2);
    mirror_now(&cluster).await;
    let read = get(&cluster, "k", zones).await.unwrap();
    assert_eq!(read.siblings[0].held_by, ["a", "b", "c"]);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn write_level_may_require_the_home_zone_but_not_mirrors() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, NEVER_MS).await;
    put_at_home(&cluster, "k", "1").await;
    let put = async |zones| {
        let put = kv::Put {
            key: "k".into(),
            value: "2".into(),
            level: Some(kv::WriteLevel {
                kind: kv::write_level::Kind::Zones.into(),
                zones,
            }),
            ..kv::Put::default()
        };
        let request = kv::PutRequest {
            keyspace: KEYSPACE.into(),
            put: Some(put),
        };
        cluster.kv(HOME).await.put(request).await
    };
    let receipt = put(1).await.unwrap().into_inner().receipt.unwrap();
    assert_eq!(receipt.zones, ["a"]);
    let error = put(2).await.unwrap_err();
    assert_eq!(error_info(&error).0, "LEVEL_UNSUPPORTED");
    assert!(error.message().contains("kv mirror now"), "{error}");
}

#[tokio::test]
async fn mirror_reports_the_number_of_bytes_received() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    create(&cluster, NEVER_MS).await;
    mirror_now(&cluster).await;
    for key in 0..KEYS {
        put_at_home(&cluster, &format!("key-{key:012}"), &"v".repeat(64)).await;
    }
    let report = mirror_now(&cluster).await;
    let changed = u64::try_from(KEYS * (16 + 64)).unwrap();
    for zone in &report.zones {
        assert_eq!(zone.keys, u64::try_from(KEYS).unwrap());
        assert!(zone.bytes >= u64::try_from(KEYS * 64).unwrap(), "{zone:?}");
        assert!(zone.bytes <= changed * 12 / 10 + (64 << 10), "{zone:?}");
    }
}
