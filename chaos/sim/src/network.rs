//! The simulated network between nodes, with a base delay per pair of zones, jitter, loss,
//! duplication, reordering and partitions.
//!
//! Links are directed. Blocks are reference-counted: two faults may block the same link, and the
//! link reopens when both have ended. As on a real network, a message that is in flight when its
//! link is blocked still arrives. Links between clients and nodes never fail, and are not modeled
//! here.

use rand::rngs::SmallRng;

use crate::rng::{MS, RandomDraws, RngStreams};
use crate::scenario::{NetworkProfile, Scenario, Topology};

/// The arrival times of a message and of its duplicate. Both are `None` if the message is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryTimes {
    /// The arrival time of the message.
    pub first: Option<u64>,
    /// The arrival time of the duplicate, if the message is duplicated.
    pub second: Option<u64>,
}

/// The state of one directed link, including its active faults.
#[derive(Clone, Copy, Debug, Default)]
struct DirectedLink {
    blocks: u32,
    bursts: u32,
    extra_delay_ns: u64,
    last_arrival: u64,
}

/// The simulated network: all directed links between the nodes, with their delays and faults.
#[derive(Debug)]
pub struct Network {
    topology: Topology,
    profile: NetworkProfile,
    rng: SmallRng,
    links: Vec<DirectedLink>,
    /// The one-way delay for each pair of zones.
    delays_ns: Vec<Vec<u64>>,
    /// The additional fraction of messages that a link drops, and that it duplicates, during a loss
    /// burst.
    burst_rate: f64,
}

impl Network {
    /// Creates the network for a scenario.
    pub fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        let topology = scenario.topology;
        let nodes = topology.nodes();
        Self {
            topology,
            profile: scenario.network,
            rng: streams.stream("network", 0),
            links: vec![DirectedLink::default(); nodes * nodes],
            delays_ns: scenario.delays_ns.clone(),
            burst_rate: 0.25,
        }
    }

    /// Returns the arrival times of a message that is sent at `now`.
    pub fn send(&mut self, now: u64, from: usize, to: usize) -> DeliveryTimes {
        let base = self.base_delay_ns(from, to);
        let index = from * self.topology.nodes() + to;
        let Some(link) = self.links.get_mut(index) else {
            return DeliveryTimes::default();
        };
        if link.blocks > 0 {
            return DeliveryTimes::default();
        }
        let base = base + link.extra_delay_ns;
        let extra = if link.bursts > 0 {
            self.burst_rate
        } else {
            0.0
        };
        if self.rng.chance(self.profile.loss + extra) {
            return DeliveryTimes::default();
        }
        let delay = base + base * self.rng.between(0, self.profile.jitter_permille + 1) / 1000;
        let mut arrival = now + delay;
        if self.rng.chance(self.profile.reordering) {
            arrival += self.rng.between(0, base * 2);
        } else {
            arrival = arrival.max(link.last_arrival);
            link.last_arrival = arrival;
        }
        let is_duplicated = self.rng.chance(self.profile.duplication + extra);
        let second = is_duplicated.then(|| arrival + self.rng.between(0, base * 4));
        DeliveryTimes {
            first: Some(arrival),
            second,
        }
    }

    /// Blocks a directed link on behalf of one fault. The link drops all messages until every such
    /// block is removed.
    pub fn block(&mut self, from: usize, to: usize) {
        if let Some(link) = self.link_mut(from, to) {
            link.blocks += 1;
        }
    }

    /// Undoes one call of `block` on a directed link. The link reopens when no fault blocks it any
    /// more.
    pub fn unblock(&mut self, from: usize, to: usize) {
        if let Some(link) = self.link_mut(from, to) {
            link.blocks = link.blocks.saturating_sub(1);
        }
    }

    /// Starts a loss burst, during which a directed link drops and duplicates many messages.
    pub fn start_burst(&mut self, from: usize, to: usize) {
        if let Some(link) = self.link_mut(from, to) {
            link.bursts += 1;
        }
    }

    /// Ends one loss burst (a period of heavy message loss and duplication) on a directed link.
    pub fn end_burst(&mut self, from: usize, to: usize) {
        if let Some(link) = self.link_mut(from, to) {
            link.bursts = link.bursts.saturating_sub(1);
        }
    }

    /// Sets the added latency of a directed link. A value of 0 restores its normal speed.
    pub fn slow_down(&mut self, from: usize, to: usize, by_ns: u64) {
        if let Some(link) = self.link_mut(from, to) {
            link.extra_delay_ns = by_ns;
        }
    }

    /// Returns whether the links between two nodes are free of faults in both directions, so that
    /// at most an occasional message is lost.
    pub fn is_healthy_between(&self, one: usize, other: usize) -> bool {
        let nodes = self.topology.nodes();
        let mut links = [one * nodes + other, other * nodes + one].into_iter();
        links.all(|index| {
            let link = self.links.get(index);
            link.is_some_and(|link| {
                link.blocks == 0 && link.bursts == 0 && link.extra_delay_ns == 0
            })
        })
    }

    /// Returns the round trip from `node` to each other zone, as a server would measure it.
    pub fn round_trips_ms(&self, node: usize) -> impl Iterator<Item = (usize, u64)> {
        let one_way_ns = |from: usize, to: usize| {
            let link = self.links.get(from * self.topology.nodes() + to);
            self.base_delay_ns(from, to) + link.map_or(0, |link| link.extra_delay_ns)
        };
        let zones = (0..usize::from(self.topology.zones))
            .filter(move |zone| *zone != self.topology.zone_of(node));
        zones.filter_map(move |zone| {
            let peer = self.topology.nodes_of(zone).next()?;
            Some((zone, (one_way_ns(node, peer) + one_way_ns(peer, node)) / MS))
        })
    }

    /// Permanently removes all link faults, and also disables background loss and duplication.
    pub fn heal_all(&mut self) {
        for link in &mut self.links {
            link.blocks = 0;
            link.bursts = 0;
            link.extra_delay_ns = 0;
        }
        self.profile.loss = 0.0;
        self.profile.duplication = 0.0;
    }

    fn link_mut(&mut self, from: usize, to: usize) -> Option<&mut DirectedLink> {
        let index = from * self.topology.nodes() + to;
        self.links.get_mut(index)
    }

    /// Returns the one-way base delay: 0.3 ms within a zone, and the scenario's delay between
    /// zones.
    fn base_delay_ns(&self, from: usize, to: usize) -> u64 {
        let (a, b) = (self.topology.zone_of(from), self.topology.zone_of(to));
        if a == b {
            return 300_000;
        }
        let delay = self.delays_ns.get(a).and_then(|row| row.get(b));
        delay.copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::RunOptions;
    use meridian_core::catalog::Mode;

    fn reliable_network() -> Network {
        let mut scenario = Scenario::draw(&RunOptions {
            topology: Some(Topology::THREE_BY_ONE),
            ..RunOptions::plain(1, 1, Mode::Async)
        });
        scenario.network = NetworkProfile::RELIABLE;
        Network::new(&scenario, RngStreams::new(1))
    }

    fn delay(network: &mut Network, from: usize, to: usize) -> Option<u64> {
        network.send(0, from, to).first
    }

    #[test]
    fn zone_pair_delays_apply_in_both_directions() {
        let mut network = reliable_network();
        assert_eq!(delay(&mut network, 0, 1), Some(30 * MS));
        assert_eq!(delay(&mut network, 1, 0), Some(30 * MS));
        assert_eq!(delay(&mut network, 1, 2), Some(50 * MS));
        assert_eq!(delay(&mut network, 0, 2), Some(70 * MS));
    }

    #[test]
    fn blocks_are_directed_and_reference_counted() {
        let mut network = reliable_network();
        network.block(0, 1);
        network.block(0, 1);
        network.unblock(0, 1);
        assert_eq!(delay(&mut network, 0, 1), None);
        assert_eq!(delay(&mut network, 1, 0), Some(30 * MS));
        network.unblock(0, 1);
        assert_eq!(delay(&mut network, 0, 1), Some(30 * MS));
    }

    #[test]
    fn added_latency_applies_in_one_direction_until_reset() {
        let mut network = reliable_network();
        network.slow_down(0, 1, 100 * MS);
        assert_eq!(delay(&mut network, 0, 1), Some(130 * MS));
        assert_eq!(delay(&mut network, 1, 0), Some(30 * MS));
        network.slow_down(0, 1, 0);
        assert_eq!(network.send(200 * MS, 0, 1).first, Some(230 * MS));
    }

    #[test]
    fn heal_all_removes_every_link_fault() {
        let mut network = reliable_network();
        network.block(0, 1);
        network.start_burst(0, 2);
        network.heal_all();
        assert_eq!(delay(&mut network, 0, 1), Some(30 * MS));
        assert_eq!(delay(&mut network, 0, 2), Some(70 * MS));
    }
}
