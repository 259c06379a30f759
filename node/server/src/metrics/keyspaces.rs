//! The latency, errors and size of each keyspace.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use az::SaturatingAs;
use meridian_core::catalog::Catalog;
use meridian_core::ids::KeyspaceId;
use meridian_proto::admin::v1::KeyspaceSize;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use super::{Labels, latency_histogram};
use crate::history::{Attempt, AttemptOutcome};
use crate::usage::RequestKind;

/// The metrics that have the label `keyspace`, apart from those of replication and backups.
#[derive(Debug)]
pub(crate) struct KeyspaceMetrics {
    latency: Family<Labels<2>, Histogram, fn() -> Histogram>,
    errors: Family<Labels<3>, Counter>,
    /// The series in use, so that a request neither builds nor hashes labels.
    series: Mutex<BTreeMap<(KeyspaceId, RequestKind), RequestSeries>>,
    keys: Family<Labels<1>, Gauge>,
    bytes: Family<Labels<1>, Gauge>,
    tombstones: Family<Labels<1>, Gauge>,
    backlog_bytes: Family<Labels<1>, Gauge>,
    quota_ratio: Family<Labels<1>, Gauge<f64, AtomicU64>>,
}

#[derive(Debug)]
struct RequestSeries {
    keyspace: String,
    latency: Histogram,
    /// The counters by class and reason.
    errors: BTreeMap<(&'static str, &'static str), Counter>,
}

fn latency_labels(keyspace: &str, kind: RequestKind) -> Labels<2> {
    [
        ("keyspace", keyspace.to_owned()),
        ("kind", kind.name().to_owned()),
    ]
}

fn error_labels(keyspace: &str, (class, reason): (&str, &str)) -> Labels<3> {
    [("keyspace", keyspace), ("class", class), ("reason", reason)]
        .map(|(label, value)| (label, value.to_owned()))
}

impl KeyspaceMetrics {
    pub(super) fn new() -> Self {
        Self {
            latency: Family::new_with_constructor(latency_histogram),
            errors: Family::default(),
            series: Mutex::default(),
            keys: Family::default(),
            bytes: Family::default(),
            tombstones: Family::default(),
            backlog_bytes: Family::default(),
            quota_ratio: Family::default(),
        }
    }

    pub(super) fn register(&self, all: &mut Registry) {
        let help = "Latency of the requests for data, by keyspace and kind";
        all.register_with_unit(
            "keyspace_latency",
            help,
            Unit::Seconds,
            self.latency.clone(),
        );
        let help =
            "Failed requests for data, by keyspace, class (unavailable or rejected) and reason";
        all.register("keyspace_errors", help, self.errors.clone());

        let help = "Live keys in the shards that this node leads";
        all.register("keyspace_keys", help, self.keys.clone());
        let help = "Size of the live data in the shards that this node leads";
        all.register_with_unit("keyspace_size", help, Unit::Bytes, self.bytes.clone());
        let help = "Tombstones in the shards that this node leads";
        all.register("keyspace_tombstones", help, self.tombstones.clone());
        let help = "Size of the writes that another zone has not received from the shards that this node leads";
        all.register_with_unit(
            "keyspace_backlog",
            help,
            Unit::Bytes,
            self.backlog_bytes.clone(),
        );
        let help = "Size of a keyspace in this node's zone, divided by its quota";
        all.register("keyspace_quota_ratio", help, self.quota_ratio.clone());
    }

    /// Records a completed request. `catalog` is called for the first of its keyspace and kind.
    pub(crate) fn record(&self, attempt: &Attempt<'_>, catalog: impl FnOnce() -> Arc<Catalog>) {
        let mut all = self.series.lock();
        let series = match all.entry((attempt.keyspace, attempt.kind)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(slot) => {
                let Some(keyspace) = catalog()
                    .keyspaces
                    .get(&attempt.keyspace)
                    .map(|found| found.name.clone())
                else {
                    return;
                };
                let latency = self
                    .latency
                    .get_or_create(&latency_labels(&keyspace, attempt.kind))
                    .clone();
                slot.insert(RequestSeries {
                    keyspace,
                    latency,
                    errors: BTreeMap::new(),
                })
            }
        };
        series.latency.observe(attempt.latency.as_secs_f64());

        let error = match attempt.outcome {
            AttemptOutcome::Served | AttemptOutcome::Redirected => return,
            AttemptOutcome::Rejected(reason) => ("rejected", reason),
            AttemptOutcome::Unavailable { reason, .. } => ("unavailable", reason),
        };
        let create = || {
            self.errors
                .get_or_create(&error_labels(&series.keyspace, error))
                .clone()
        };
        series.errors.entry(error).or_insert_with(create).inc();
    }

    /// Removes the series of the keyspaces that no longer exist.
    pub(crate) fn remove_deleted(&self, catalog: &Catalog) {
        let mut all = self.series.lock();
        for ((_, kind), series) in all.extract_if(.., |_, series| {
            catalog.keyspace_named(&series.keyspace).is_none()
        }) {
            self.latency.remove(&latency_labels(&series.keyspace, kind));
            for error in series.errors.into_keys() {
                self.errors.remove(&error_labels(&series.keyspace, error));
            }
        }
    }

    pub(crate) fn set_sizes(&self, sizes: &[KeyspaceSize], quota_ratios: Vec<(String, f64)>) {
        let set = |family: &Family<Labels<1>, Gauge>, field: fn(&KeyspaceSize) -> u64| {
            family.clear();
            for size in sizes {
                family
                    .get_or_create(&[("keyspace", size.keyspace.clone())])
                    .set(field(size).saturating_as());
            }
        };
        set(&self.keys, |size| size.keys);
        set(&self.bytes, |size| size.bytes);
        set(&self.tombstones, |size| size.tombstones);
        set(&self.backlog_bytes, |size| size.backlog_bytes);

        self.quota_ratio.clear();
        for (keyspace, ratio) in quota_ratios {
            self.quota_ratio
                .get_or_create(&[("keyspace", keyspace)])
                .set(ratio);
        }
    }
}
