//! The metrics of the scrub and of rebuilds.

use az::SaturatingAs;
use meridian_proto::admin::v1::ScrubStatus;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// The gauges that reflect this node's `ScrubStatus`.
#[derive(Debug, Default)]
pub(crate) struct ScrubMetrics {
    completed: Gauge,
    overdue: Gauge,
    mismatched_shards: Gauge,
    store_damaged: Gauge,
    rebuilding: Gauge,
}

impl ScrubMetrics {
    pub(super) fn register(&self, all: &mut Registry) {
        let completed = "The time at which the last scrub of this store ended, or 0 if none has";
        all.register_with_unit(
            "scrub_completed_timestamp",
            completed,
            Unit::Seconds,
            self.completed.clone(),
        );
        all.register(
            "scrub_overdue",
            "1 if no scrub has ended for two intervals",
            self.overdue.clone(),
        );
        let mismatched = "Shards whose replica on this node differs from another replica";
        all.register(
            "scrub_mismatched_shards",
            mismatched,
            self.mismatched_shards.clone(),
        );
        all.register(
            "store_damaged",
            "1 if the store has damage that only a rebuild can repair",
            self.store_damaged.clone(),
        );
        all.register(
            "rebuilding",
            "1 while this node is being rebuilt from its peers",
            self.rebuilding.clone(),
        );
    }

    pub(crate) fn update(&self, status: &ScrubStatus) {
        self.completed
            .set((status.completed_ms / 1000).saturating_as::<i64>());
        self.overdue.set(status.overdue.into());
        self.mismatched_shards
            .set(status.mismatches.len().saturating_as::<i64>());
        self.store_damaged
            .set((!status.store_damage.is_empty()).into());
        self.rebuilding.set(status.rebuilding.into());
    }
}
