//! Links of limited bandwidth between zones, with a queue for each traffic class.
//!
//! All nodes of a zone share its link to another zone. The classes that have queued messages share
//! the bandwidth equally, as TCP connections do. A message's transmission time is fixed when it is
//! queued, so the link is briefly too fast when another class becomes busy.

use std::collections::{BTreeMap, VecDeque};

use meridian_core::api::link_delays::LinkDelays;
use meridian_core::api::message_size::estimate_size;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::traffic_class::{TrafficClass, TrafficClassifier};
use meridian_core::config::InjectedBugs;

use crate::node::zone_id;
use crate::rng::{MS, SEC};
use crate::scenario::Topology;

/// The link from one zone to another.
#[derive(Debug)]
struct LimitedLink {
    bits_per_s: u64,
    /// The time at which the limit ends.
    until: u64,
    /// The time at which each class's queue will be empty.
    busy_until: BTreeMap<TrafficClass, u64>,
}

/// The messages from one node to another.
#[derive(Debug, Default)]
struct NodeFlow {
    classifier: TrafficClassifier,
    /// For each class, the times at which its messages were queued and will be transmitted.
    queued: BTreeMap<TrafficClass, VecDeque<(u64, u64)>>,
}

impl NodeFlow {
    /// Returns the time at which the oldest untransmitted message of `class` was queued.
    fn queued_since(&self, now: u64, class: TrafficClass) -> Option<u64> {
        let oldest = self
            .queued
            .get(&class)?
            .iter()
            .find(|(_, sent)| *sent > now);
        oldest.map(|(queued, _)| *queued)
    }
}

/// The bandwidth limits and queues of all links between zones.
#[derive(Debug)]
pub struct BandwidthLimits {
    topology: Topology,
    bugs: InjectedBugs,
    links: BTreeMap<(usize, usize), LimitedLink>,
    flows: BTreeMap<(usize, usize), NodeFlow>,
}

impl BandwidthLimits {
    /// Creates links without limits.
    pub const fn new(topology: Topology, bugs: InjectedBugs) -> Self {
        Self {
            topology,
            bugs,
            links: BTreeMap::new(),
            flows: BTreeMap::new(),
        }
    }

    /// Limits the link from one zone to another until the time `until`.
    pub fn limit(&mut self, from_zone: usize, to_zone: usize, bits_per_s: u64, until: u64) {
        let busy_until = BTreeMap::new();
        self.links.insert(
            (from_zone, to_zone),
            LimitedLink {
                bits_per_s,
                until,
                busy_until,
            },
        );
    }

    /// Queues a message between two nodes. Returns the time until it is transmitted, or `None` if the
    /// sender drops it as a duplicate.
    pub fn enqueue(
        &mut self,
        now: u64,
        from: usize,
        to: usize,
        message: &PeerMessage,
    ) -> Option<u64> {
        let link = self
            .links
            .get_mut(&(self.topology.zone_of(from), self.topology.zone_of(to)));
        let Some(link) = link.filter(|link| now < link.until) else {
            return Some(0);
        };
        let flow = self.flows.entry((from, to)).or_default();
        let large_since = flow.queued_since(now, TrafficClass::Large);
        let class = if self.bugs.share_link_queue.is_on() {
            TrafficClass::Bulk
        } else {
            flow.classifier.classify(now, message, large_since)?
        };
        let start = link.busy_until.remove(&class).unwrap_or(0).max(now);
        let bits = u64::try_from(estimate_size(message)).unwrap_or(0) * 8;
        let alone_ns = bits * SEC / link.bits_per_s;
        let competing_ns: u64 = link
            .busy_until
            .values()
            .map(|until| until.saturating_sub(start).min(alone_ns))
            .sum();
        let sent = (start + alone_ns + competing_ns).min(link.until);
        link.busy_until.insert(class, sent);
        let queued = flow.queued.entry(class).or_default();
        while queued.pop_front_if(|(_, sent)| *sent <= now).is_some() {}
        queued.push_back((now, sent));
        Some(sent - now)
    }

    /// Returns the delays of the bulk traffic to and from `node`.
    pub fn delays(&self, now: u64, node: usize) -> LinkDelays {
        let mut delays = LinkDelays::default();
        for ((from, to), flow) in self
            .flows
            .iter()
            .filter(|_| !self.bugs.ignore_link_delays.is_on())
        {
            let ms = || {
                flow.queued_since(now, TrafficClass::Bulk)
                    .map_or(0, |since| (now - since) / MS)
            };
            if *from == node {
                delays.record(zone_id(self.topology.zone_of(*to)), ms(), 0);
            } else if *to == node {
                delays.record(zone_id(self.topology.zone_of(*from)), 0, ms());
            }
        }
        delays
    }
}
