//! The faults of links beyond loss and delay: narrow links and late duplicates between zones, and blocked clients.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;

use crate::bandwidth::BandwidthLimits;
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::scenario::Scenario;

#[derive(Debug)]
pub(crate) struct WanLinks {
    pub(crate) rng: SmallRng,
    pub(crate) bandwidth: BandwidthLimits,
    /// The time until which some messages are delivered a second time, much later.
    pub(crate) duplicates_until: u64,
}

/// One direction of the links between the nodes and their clients.
#[derive(Debug, Default)]
pub(crate) struct ClientLinks(BTreeMap<usize, u64>);

impl WanLinks {
    pub(super) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("wan", 0),
            bandwidth: BandwidthLimits::new(scenario.topology, scenario.injected_bugs),
            duplicates_until: 0,
        }
    }

    /// Returns the time at which a message that is sent now arrives a second time, if it does.
    pub(crate) fn late_duplicate(&mut self, now: u64) -> Option<u64> {
        (now < self.duplicates_until && self.rng.chance(0.2))
            .then(|| now + self.rng.between(300, 2_000) * MS)
    }
}

impl ClientLinks {
    pub(crate) fn block(&mut self, node: usize, until_ns: u64) {
        self.0.insert(node, until_ns);
    }

    pub(crate) fn is_blocked(&self, node: usize, now: u64) -> bool {
        self.0.get(&node).is_some_and(|until_ns| now < *until_ns)
    }
}
