//! Compares `docs/reference/metrics.md` with the metrics registry and with the shipped alert rules.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_core::catalog::{Catalog, Keyspace, Policy};
use meridian_core::ids::{KeyspaceId, ShardId};
use prometheus_client::encoding::text::encode;

use super::{ClockLabels, CoreLabel, KeyspaceLabel, Metrics, PeerLabels, ReplicationLabels};
use crate::access::{RejectionCounters, RejectionReason};
use crate::config::reference_tests::{differences, documented, read_file};
use crate::history::{Attempt, AttemptOutcome};
use crate::usage::RequestKind;

const PAGE: &str = "docs/reference/metrics.md";

/// Returns metrics with one sample in every labeled family, because the encoder omits empty
/// families.
fn sampled_metrics() -> Metrics {
    let rejections = RejectionCounters::default();
    rejections
        .handshakes
        .get_or_create(&RejectionReason { why: "a" })
        .inc();
    rejections
        .calls
        .get_or_create(&RejectionReason { why: "a" })
        .inc();
    let metrics = Metrics::new(&rejections);
    metrics.record_request(RequestKind::Put, "ok", Duration::ZERO);
    metrics.record_dropped_in(1);
    metrics.record_redis_rejection("a", "TOO_LARGE");
    let name = || "a".to_owned();
    let pair = ReplicationLabels {
        to: name(),
        keyspace: name(),
    };
    metrics.lag_seconds.get_or_create(&pair).set(1.0);
    metrics.lag_entries.get_or_create(&pair).set(1);
    metrics.lag_unknown.get_or_create(&pair).set(1);
    metrics.mirror_age_seconds.get_or_create(&pair).set(1.0);
    metrics.mirror_bytes.get_or_create(&pair).set(1);
    let keyspace = KeyspaceLabel { keyspace: name() };
    metrics
        .mirror_stale_seconds
        .get_or_create(&keyspace)
        .set(1.0);
    metrics.watch_lag_seconds.get_or_create(&keyspace).set(1.0);
    metrics.backup_age_seconds.get_or_create(&keyspace).set(1.0);
    metrics.keyspace_shards.get_or_create(&keyspace).set(1);
    let core = CoreLabel { core: name() };
    metrics.core_requests.get_or_create(&core).set(1);
    metrics.core_peer_bytes.get_or_create(&core).set(1);
    let clock = ClockLabels {
        of_node: name(),
        of_zone: name(),
        node: name(),
    };
    metrics.clock_ahead_seconds.get_or_create(&clock).set(1.0);
    let peer = PeerLabels {
        of_node: name(),
        of_zone: name(),
    };
    metrics.unreachable_seconds.get_or_create(&peer).set(1.0);
    metrics
        .links
        .sent_bytes("b", meridian_core::api::traffic_class::TrafficClass::Bulk);
    metrics.links.set_load("b".to_owned(), 0, false);
    let catch_up = meridian_proto::admin::v1::CatchUp {
        eta_ms: Some(1),
        ..Default::default()
    };
    metrics.catch_up.update(&[], &[catch_up]);
    record_keyspace_error(&metrics);
    metrics.keyspaces.set_sizes(
        &[meridian_proto::admin::v1::KeyspaceSize::default()],
        vec![(name(), 0.5)],
    );
    metrics
        .resources
        .round_trip
        .get_or_create(&[("to", name())])
        .set(1.0);
    metrics
        .resources
        .rate_limited
        .get_or_create(&[("user", name())])
        .inc();
    metrics
}

fn record_keyspace_error(metrics: &Metrics) {
    let id = KeyspaceId::DEFAULT;
    let catalog = Catalog {
        keyspaces: [(id, Keyspace::new(id, "orders", 1, Policy::default()))].into(),
        ..Catalog::default()
    };
    let attempt = Attempt {
        keyspace: id,
        shard: ShardId(0),
        kind: RequestKind::Put,
        key: b"k",
        op_id: None,
        started: std::time::Instant::now(),
        latency: Duration::ZERO,
        time_left: Duration::ZERO,
        outcome: AttemptOutcome::Rejected("QUOTA_EXCEEDED"),
    };
    metrics.keyspaces.record(&attempt, || catalog.into());
}

#[test]
fn deleted_keyspace_leaves_no_series() {
    let metrics = sampled_metrics();
    let has_series = || {
        let mut text = String::new();
        encode(&mut text, &metrics.registry).unwrap();
        text.contains("orders")
    };
    assert!(has_series());
    metrics.keyspaces.remove_deleted(&Catalog::default());
    assert!(!has_series());
}

/// Returns a metric's signature, `NAME TYPE LABEL, LABEL`. `family` is the text after `# TYPE ` in
/// the exported metrics, and the labels are taken from its first sample.
fn signature(family: &str) -> String {
    let mut lines = family.lines();
    let (name, kind) = lines.next().unwrap().split_once(' ').unwrap();
    let sample = lines.find(|line| !line.starts_with('#')).unwrap();
    let pairs = sample.split_once('{').map_or("", |(_, pairs)| pairs);
    let labels: Vec<&str> = pairs
        .split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(label, _)| label)
        .collect();
    let suffix = if kind == "counter" { "_total" } else { "" };
    let signature = format!("{name}{suffix} {kind} {}", labels.join(", "));
    signature.trim().to_owned()
}

/// Returns the name, type and labels of every registered metric.
fn exported_metrics() -> BTreeSet<String> {
    let metrics = sampled_metrics();
    let mut text = String::new();
    encode(&mut text, &metrics.registry).unwrap();
    let found: BTreeSet<String> = text.split("# TYPE ").skip(1).map(signature).collect();
    // The registry has no iterator, but its debug form has one descriptor per metric.
    let registry = format!("{:?}", metrics.registry);
    assert_eq!(
        found.len(),
        registry.matches("Descriptor {").count(),
        "a labeled metric needs a sample in sampled_metrics()"
    );
    found
}

fn alerts() -> BTreeSet<String> {
    let rules = read_file("deploy/prometheus/alerts.yml");
    rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .map(str::to_owned)
        .collect()
}

/// Lists every disagreement between `page`, the text of the metrics reference, and the actual
/// metrics and alert rules.
fn problems(page: &str) -> Vec<String> {
    let mut found = differences(&exported_metrics(), &documented(page, "Metrics", 3));
    found.extend(differences(&alerts(), &documented(page, "Alerts", 1)));
    found
}

#[test]
fn metrics_reference_matches_the_code() {
    let found = problems(&read_file(PAGE));
    assert!(found.is_empty(), "{PAGE}:\n{}", found.join("\n"));
}

fn alerts_without_a_panel(dashboard: &str) -> Vec<String> {
    let words: BTreeSet<&str> = dashboard.split(|c: char| !c.is_alphanumeric()).collect();
    let alerts = alerts().into_iter();
    alerts.filter(|alert| !words.contains(&**alert)).collect()
}

#[test]
fn dashboard_names_every_alert_and_a_missing_one_is_detected() {
    let dashboard = read_file("deploy/grafana/meridian.json");
    assert_eq!(alerts_without_a_panel(&dashboard), [""; 0]);
    let edited = dashboard.replace("MeridianNodeDead", "MeridianNodeDeadline");
    assert_eq!(alerts_without_a_panel(&edited), ["MeridianNodeDead"]);
}

#[test]
fn missing_extra_and_wrong_rows_of_the_metrics_reference_are_detected() {
    let page = read_file(PAGE);
    let groups = "| `meridian_groups` | gauge | |";
    let missing = "not documented: meridian_groups gauge";
    assert_eq!(problems(&page.replace(groups, "")), [missing]);
    for (row, extra) in [
        ("| `meridian_gone` | gauge | |", "meridian_gone gauge"),
        (
            "| `meridian_groups` | counter | |",
            "meridian_groups counter",
        ),
        (
            "| `meridian_groups` | gauge | `to` |",
            "meridian_groups gauge to",
        ),
    ] {
        let expected = [missing.to_owned(), format!("not in the code: {extra}")];
        assert_eq!(problems(&page.replace(groups, row)), expected);
    }
    let edited = page.replace("| `MeridianLag` |", "");
    assert_eq!(problems(&edited), ["not documented: MeridianLag"]);
}
