//! The metrics of catch-ups and of cleanup.

use az::SaturatingAs;
use meridian_core::api::request::GroupStatus;
use meridian_proto::admin::v1::CatchUp;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

type ByReceiver = Family<[(&'static str, String); 2], Gauge>;

/// The gauges of the work that must keep pace with the writes.
#[derive(Debug, Default)]
pub(crate) struct CatchUpMetrics {
    remaining: ByReceiver,
    gain: ByReceiver,
    eta: ByReceiver,
    not_gaining: ByReceiver,
    op_ids: Gauge,
    tombstones: Gauge,
    cleanup_behind: Gauge,
}

impl CatchUpMetrics {
    pub(super) fn register(&self, all: &mut Registry) {
        let remaining =
            "Estimated data that a node or zone lacks of the groups that this node leads";
        all.register_with_unit(
            "catch_up_remaining",
            remaining,
            Unit::Bytes,
            self.remaining.clone(),
        );
        let gain = "Rate at which that data has fallen in the last 30 seconds";
        all.register("catch_up_gain_bytes_per_second", gain, self.gain.clone());
        let eta = "Estimated time until the node or zone has caught up";
        all.register_with_unit("catch_up_eta", eta, Unit::Seconds, self.eta.clone());
        let not_gaining = "1 if the node or zone has gained nothing for 30 seconds";
        all.register(
            "catch_up_not_gaining",
            not_gaining,
            self.not_gaining.clone(),
        );

        all.register(
            "op_ids",
            "Op ids in this node's replicas",
            self.op_ids.clone(),
        );
        all.register(
            "tombstones",
            "Tombstones in this node's replicas",
            self.tombstones.clone(),
        );
        let behind = "Groups led by this node with overdue expiries, tombstones or op ids";
        all.register("groups_cleanup_behind", behind, self.cleanup_behind.clone());
    }

    pub(crate) fn update(&self, groups: &[GroupStatus], catch_ups: &[CatchUp]) {
        let to_i64 = |number: u64| number.saturating_as::<i64>();
        let sum = |field: fn(&GroupStatus) -> u64| to_i64(groups.iter().map(field).sum());
        self.op_ids.set(sum(|group| group.op_ids));
        self.tombstones.set(sum(|group| group.backlogs.tombstones));
        self.cleanup_behind
            .set(sum(|group| group.backlogs.is_cleanup_behind.into()));

        for family in [&self.remaining, &self.gain, &self.eta, &self.not_gaining] {
            family.clear();
        }
        for catch_up in catch_ups {
            let to = if catch_up.node.is_empty() {
                &catch_up.zone
            } else {
                &catch_up.node
            };
            let labels = [("to", to.clone()), ("keyspace", catch_up.keyspace.clone())];
            let set = |family: &ByReceiver, value| family.get_or_create(&labels).set(value);
            set(&self.remaining, to_i64(catch_up.remaining_bytes));
            set(&self.gain, catch_up.gain_bytes_per_s);
            set(&self.not_gaining, catch_up.not_gaining.into());
            if let Some(eta_ms) = catch_up.eta_ms {
                set(&self.eta, to_i64(eta_ms.div_ceil(1_000)));
            }
        }
    }
}
