//! The metrics of the links to other zones.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use meridian_core::api::traffic_class::TrafficClass;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use super::Labels;

/// The traffic, queueing delay and saturation of this node's links, by destination zone.
#[derive(Debug, Default)]
pub(crate) struct LinkMetrics {
    sent_bytes: Family<Labels<2>, Counter>,
    queue_delay: Family<Labels<1>, Gauge<f64, AtomicU64>>,
    saturated: Family<Labels<1>, Gauge>,
}

impl LinkMetrics {
    pub(super) fn register(&self, all: &mut Registry) {
        let sent =
            "Bytes that this node has sent to another zone, after compression, by traffic class";
        all.register_with_unit("link_sent", sent, Unit::Bytes, self.sent_bytes.clone());
        let delay =
            "Time for which the oldest large or bulk message to another zone has been queued";
        all.register_with_unit(
            "link_queue_delay",
            delay,
            Unit::Seconds,
            self.queue_delay.clone(),
        );
        let saturated = "1 while this node has more to send to another zone than the link or its bandwidth cap allows";
        all.register("link_saturated", saturated, self.saturated.clone());
    }

    /// Returns the counter of the bytes of one class that are sent to `zone`.
    pub(crate) fn sent_bytes(&self, zone: &str, class: TrafficClass) -> Counter {
        let labels = [("to", zone.to_owned()), ("class", class.name().to_owned())];
        self.sent_bytes.get_or_create(&labels).clone()
    }

    pub(crate) fn clear_load(&self) {
        self.queue_delay.clear();
        self.saturated.clear();
    }

    pub(crate) fn set_load(&self, zone: String, queue_delay_ms: u64, is_saturated: bool) {
        let labels = [("to", zone)];
        self.queue_delay
            .get_or_create(&labels)
            .set(Duration::from_millis(queue_delay_ms).as_secs_f64());
        self.saturated
            .get_or_create(&labels)
            .set(i64::from(is_saturated));
    }
}
