//! Distributes the messages for a node in another zone among its main link and its two data links.

use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::traffic_class::{TrafficClass, TrafficClassifier};
use parking_lot::Mutex;

use super::LinkContext;
use super::data_link::DataLink;

/// Time for which a peer's report of its bulk delay is valid. A connected peer reports every second.
const REPORT_VALID_NS: u64 = 1_500_000_000;

/// The data links to one node in another zone.
#[derive(Debug)]
pub(super) struct PeerDataLinks {
    pub(super) zone: ZoneId,
    large: Arc<DataLink>,
    pub(super) bulk: Arc<DataLink>,
    classifier: Mutex<TrafficClassifier>,
    /// The delay of the peer's bulk messages to this node, and the time at which it was reported.
    inbound_report: Mutex<(u64, u64)>,
    context: LinkContext,
}

impl PeerDataLinks {
    pub(super) fn new(zone: ZoneId, context: &LinkContext) -> Self {
        Self {
            zone,
            large: DataLink::new(TrafficClass::Large, zone, context),
            bulk: DataLink::new(TrafficClass::Bulk, zone, context),
            classifier: Mutex::default(),
            inbound_report: Mutex::default(),
            context: context.clone(),
        }
    }

    pub(super) const fn both(&self) -> [&Arc<DataLink>; 2] {
        [&self.large, &self.bulk]
    }

    /// Queues the large and the bulk messages, and returns the urgent ones for the main link.
    pub(super) fn divert(&self, messages: Vec<PeerMessage>) -> Vec<PeerMessage> {
        let mut classifier = self.classifier.lock();
        let (now_ns, large_since_ns) = (
            self.context.cluster.clock.mono_ns(),
            self.large.tracker().oldest_ns(),
        );
        let (mut urgent, mut large, mut bulk) = (Vec::new(), Vec::new(), Vec::new());
        for message in messages {
            let since_ns = large_since_ns.or((!large.is_empty()).then_some(now_ns));
            match classifier.classify(now_ns, &message, since_ns) {
                Some(TrafficClass::Urgent) => urgent.push(message),
                Some(TrafficClass::Large) => large.push(message),
                Some(TrafficClass::Bulk) => bulk.push(message),
                None => {}
            }
        }
        let dropped = self.large.push(now_ns, large) + self.bulk.push(now_ns, bulk);
        if dropped > 0 {
            self.context.metrics.record_dropped_out(dropped);
        }
        urgent
    }

    pub(super) fn record_inbound_delay(&self, now_ns: u64, delay_ms: u64) {
        *self.inbound_report.lock() = (delay_ms, now_ns);
    }

    /// Returns the delay of the peer's bulk messages, or 0 if the peer has stopped reporting.
    pub(super) fn inbound_delay_ms(&self, now_ns: u64) -> u64 {
        let (delay_ms, at_ns) = *self.inbound_report.lock();
        if now_ns < at_ns + REPORT_VALID_NS {
            delay_ms
        } else {
            0
        }
    }
}
