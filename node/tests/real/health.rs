//! Tests of what the `Status` RPC, the gRPC health service and the metrics report, on healthy
//! clusters and with nodes down.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, UNIX_EPOCH};

use meridian_client::{Client, Health, NodeAdmin};
use meridian_health_summary::{HealthSummary, Severity};
use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, TIMEOUT, eventually};

/// How long a test observes the cluster. It exceeds the grace period after which a node reports a
/// shard that rejects requests.
const OBSERVATION: Duration = Duration::from_secs(5);

/// The metrics that are zero in a healthy cluster: those that trigger an alert of
/// `deploy/prometheus/alerts.yml`, and the number of degraded Raft groups.
const ALERT_METRICS: [&str; 8] = [
    "meridian_shards_refusing",
    "meridian_copies_missing",
    "meridian_lag_untold_shards",
    "meridian_cores_silent_seconds",
    "meridian_silence_seconds",
    "meridian_disk_full",
    "meridian_reads_in_conflict_total",
    "meridian_groups_degraded",
];

fn policy(mode: &str, set: impl FnOnce(&mut admin::Policy)) -> admin::Policy {
    let mut policy = admin::Policy {
        mode: mode.into(),
        ..admin::Policy::default()
    };
    set(&mut policy);
    policy
}

/// Returns policies that together use every value of every keyspace option.
fn all_policies() -> Vec<admin::Policy> {
    let two_zones = || vec!["a".to_owned(), "b".to_owned()];
    vec![
        policy("sync", |p| p.read_level = "session".into()),
        policy("sync", |p| p.ack = "all".into()),
        policy("sync", |p| (p.ack, p.home) = ("all".into(), "b".into())),
        policy("sync", |p| {
            (p.ack, p.on_zone_loss) = ("all".into(), "degrade".into());
        }),
        policy("async", |p| {
            (p.zones, p.read_level) = (two_zones(), "eventual".into());
        }),
        policy("async", |p| {
            (p.max_lag_ms, p.on_breach) = (5_000, "reject".into());
        }),
        policy("async", |p| {
            (p.max_lag_ms, p.on_breach) = (5_000, "throttle".into());
        }),
        policy("async", |p| {
            (p.read_level, p.read_max_age_ms) = ("bounded".into(), 5_000);
        }),
        policy("async", |p| {
            (p.read_level, p.read_zones) = ("zones".into(), 2);
        }),
        policy("async", |p| {
            (p.conflicts, p.keep_losers_ms) = ("newest".into(), Some(1_000));
        }),
        policy("snapshot", |p| p.home = "a".into()),
        policy("snapshot", |p| {
            (p.home, p.zones, p.interval_ms) = ("a".into(), two_zones(), 60_000);
        }),
    ]
}

async fn create(cluster: &Cluster, name: &str, shards: u32, policy: admin::Policy) {
    let request = admin::KeyspaceCreateRequest {
        name: name.into(),
        mode: policy.mode.clone(),
        shards,
        policy: Some(policy),
        ..admin::KeyspaceCreateRequest::default()
    };
    let created = cluster.admin(0).await.keyspace_create(request).await;
    created.unwrap();
}

fn node(cluster: &Cluster, index: usize) -> NodeAdmin {
    NodeAdmin::at(&format!("{}:7400", cluster.nodes[index].ip), TIMEOUT).unwrap()
}

async fn status(cluster: &Cluster, index: usize) -> admin::StatusResponse {
    let node = node(cluster, index);
    node.status(admin::StatusRequest {}).await.unwrap()
}

/// Scrapes node `index`, and returns the sum over all series of each metric in `names`.
fn metrics<const N: usize>(cluster: &Cluster, index: usize, names: [&str; N]) -> [f64; N] {
    let mut stream = TcpStream::connect(format!("{}:7402", cluster.nodes[index].ip)).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    names.map(|name| {
        let series = page
            .lines()
            .filter(|line| line.split([' ', '{']).next() == Some(name));
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
        values.sum()
    })
}

/// Checks the `Status` RPC, the gRPC health service and the metrics of every node, and returns the
/// first problem that they report.
async fn check_healthy(cluster: &Cluster) -> Result<(), String> {
    let mut statuses = Vec::new();
    for index in 0..cluster.nodes.len() {
        let status = status(cluster, index).await;
        let health = node(cluster, index).health().await.unwrap();
        if !status.serving || health != Health::Serving {
            return Err(format!("{} is {health:?}: {}", status.node, status.reason));
        }
        let values = metrics(cluster, index, ALERT_METRICS);
        if let Some(alert) = ALERT_METRICS
            .iter()
            .zip(values)
            .find(|(_, value)| *value > 0.0)
        {
            return Err(format!("{}: {alert:?}", status.node));
        }
        statuses.push(status);
    }
    let topology = node(cluster, 0).topology(admin::TopologyRequest {}).await;
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let summary = HealthSummary::new(&topology.unwrap(), &statuses, now_ms);
    (summary.severity == Severity::Well)
        .then_some(())
        .ok_or(summary.text)
}

/// Waits until a node's status lists exactly the `expected` reasons for rejecting requests to a
/// keyspace, each with the affected shards.
async fn expect_rejections(
    cluster: &Cluster,
    index: usize,
    keyspace: &str,
    expected: &[(&str, &[u32])],
) {
    let reported = eventually(async || {
        let rejections = status(cluster, index).await.refused;
        let matching = rejections
            .iter()
            .filter(|rejection| rejection.keyspace == keyspace);
        let found: Vec<_> = matching
            .map(|rejection| (&*rejection.reason, &*rejection.shards))
            .collect();
        (found == expected)
            .then_some(())
            .ok_or(format!("{found:?}"))
    });
    assert_eq!(reported.await, Ok(()), "{keyspace} at node {index}");
}

#[tokio::test]
async fn healthy_cluster_reports_no_problem_with_any_keyspace_option() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let client = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    let client = client.timeout(TIMEOUT).connect().await.unwrap();
    for (number, policy) in all_policies().into_iter().enumerate() {
        let name = format!("k{number}");
        create(&cluster, &name, 1, policy).await;
        let keyspace = client.open(&name);
        eventually(async || keyspace.put("key", "value").await)
            .await
            .unwrap();
        eventually(async || keyspace.get("key").await)
            .await
            .unwrap();
    }
    let started = Instant::now();
    let healthy = eventually(async || {
        check_healthy(&cluster).await?;
        (started.elapsed() > OBSERVATION)
            .then_some(())
            .ok_or_else(String::new)
    });
    assert_eq!(healthy.await, Ok(()));
    cluster.expect_no_panic();
}

#[tokio::test]
async fn shards_without_a_live_replica_are_reported_by_the_remaining_nodes() {
    // Shard 0 is on the first node of each zone, and shard 1 on the second.
    let mut cluster = Cluster::start(&[2, 2, 2], &[]);
    create(&cluster, "orders", 2, policy("sync", |_| ())).await;
    create(
        &cluster,
        "strict",
        2,
        policy("sync", |p| p.ack = "all".into()),
    )
    .await;
    eventually(async || check_healthy(&cluster).await)
        .await
        .unwrap();

    cluster.kill(5);
    for index in 0..5 {
        expect_rejections(&cluster, index, "strict", &[("ZONES_SHORT", &[1])]).await;
        expect_rejections(&cluster, index, "orders", &[]).await;
    }

    cluster.kill(3);
    cluster.kill(1);
    for index in [0, 2, 4] {
        expect_rejections(&cluster, index, "orders", &[("NO_QUORUM", &[1])]).await;
        assert!(!status(&cluster, index).await.serving);
        assert_eq!(
            node(&cluster, index).health().await.unwrap(),
            Health::NotServing
        );
        let [rejecting] = metrics(&cluster, index, ["meridian_shards_refusing"]);
        assert!(rejecting >= 2.0, "{rejecting}");
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn broken_link_that_no_leader_uses_is_not_reported_as_a_missing_zone() {
    let cluster = Cluster::start(&[1, 1, 1], &["--allow-fault-injection"]);
    let led_in_c = policy("sync", |p| (p.ack, p.home) = ("all".into(), "c".into()));
    create(&cluster, "strict", 1, led_in_c).await;
    eventually(async || check_healthy(&cluster).await)
        .await
        .unwrap();
    for index in [0, 1] {
        let block = admin::FaultBlockRequest {
            from: "a".into(),
            to: "b".into(),
            one_way: false,
        };
        node(&cluster, index).fault_block(block).await.unwrap();
    }
    let serving = eventually(async || {
        let status = status(&cluster, 0).await;
        let unreachable_for = status
            .peers
            .iter()
            .map(|peer| Duration::from_millis(peer.silent_ms));
        let is_observed = unreachable_for.max() > Some(OBSERVATION + Duration::from_secs(1));
        (is_observed && status.serving)
            .then_some(())
            .ok_or(status.reason)
    });
    assert_eq!(serving.await, Ok(()));
}
