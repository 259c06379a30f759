//! Sends a core's pulses, and records the age of those that it receives.
//!
//! Ages are counted in this core's ticks, like Raft's timers. A pause of this core therefore does not make
//! its peers look silent.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::peer_message::PeerMessage;
use crate::api::pulse::Pulse;
use crate::config::CoreConfig;
use crate::ids::{NodeId, ShardId};
use crate::limits::PULSE_MEMORY_TIMEOUTS;

/// The pulses of other nodes' cores. Each start of a core is a different sender.
pub(crate) struct PulseTable {
    ticks: usize,
    /// The age from which a sender is silent: one election timeout.
    silent_ticks: usize,
    /// The last pulse of each sender and the tick of its arrival, by node and boot id.
    senders: BTreeMap<(NodeId, u64), (Pulse, usize)>,
    /// The nodes that share a group with this core.
    pub(crate) recipients: BTreeSet<NodeId>,
    /// The nodes of which a core has started or resumed its pulses since the last tick.
    resumed: BTreeSet<NodeId>,
    /// Injected bug: every start of a node counts as the same sender.
    ignores_boot: bool,
}

impl PulseTable {
    pub(crate) const fn new(config: &CoreConfig) -> Self {
        Self {
            ticks: 0,
            silent_ticks: config.timing.election_ticks,
            senders: BTreeMap::new(),
            recipients: BTreeSet::new(),
            resumed: BTreeSet::new(),
            ignores_boot: config.injected_bugs.rest.pulse_ignores_boot.is_on(),
        }
    }

    /// Returns the number of this core's ticks so far.
    pub(crate) const fn ticks(&self) -> usize {
        self.ticks
    }

    /// Records a pulse. Returns whether it is the first since its core has restarted.
    pub(crate) fn record(&mut self, from: NodeId, pulse: Pulse) -> bool {
        if !self.is_running(from, pulse.boot) {
            self.resumed.insert(from);
        }

        let has_restarted = self.age(from, pulse.boot).is_none()
            && self
                .senders_on(from)
                .any(|(earlier, _)| earlier.core_index == pulse.core_index);
        self.senders
            .insert(self.key(from, pulse.boot), (pulse, self.ticks));
        has_restarted
    }

    /// Returns the nodes whose pulses have ceased although they share a group with this core.
    pub(crate) fn silent_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.recipients.iter().copied().filter(|node| {
            self.senders_on(*node).next().is_some() && self.running_on(*node).next().is_none()
        })
    }

    /// Counts a tick. Returns the nodes of which a core has fallen silent, started or resumed.
    pub(crate) fn tick(&mut self) -> BTreeSet<NodeId> {
        self.ticks += 1;

        let mut changed = std::mem::take(&mut self.resumed);
        self.senders.retain(|(node, _), (_, arrived)| {
            let age = self.ticks - *arrived;
            if age == self.silent_ticks {
                changed.insert(*node);
            }
            age < self.silent_ticks * PULSE_MEMORY_TIMEOUTS
        });
        changed
    }

    /// Returns whether the next tick will report a node that has started or resumed its pulses.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn has_changes(&self) -> bool {
        !self.resumed.is_empty()
    }

    /// Returns the ticks since the last pulse of a sender, if it is known.
    pub(crate) fn age(&self, node: NodeId, boot: u64) -> Option<usize> {
        let (_, arrived) = self.senders.get(&self.key(node, boot))?;
        Some(self.ticks - arrived)
    }

    /// Returns whether a sender's last pulse is less than an election timeout old.
    pub(crate) fn is_running(&self, node: NodeId, boot: u64) -> bool {
        self.age(node, boot)
            .is_some_and(|age| age < self.silent_ticks)
    }

    /// Returns whether pulses arrive from the core that owns `shard` on `node`, whichever start it is.
    pub(crate) fn is_shard_running(&self, node: NodeId, shard: ShardId) -> bool {
        self.running_on(node)
            .any(|pulse| u32::from(shard.0).checked_rem(pulse.core_count) == Some(pulse.core_index))
    }

    /// Returns the pulses to send in this tick.
    pub(crate) fn due(&self, config: &CoreConfig, boot: u64) -> Vec<(NodeId, PeerMessage)> {
        if !self.ticks.is_multiple_of(config.timing.heartbeat_ticks) {
            return Vec::new();
        }

        let (core_index, core_count) = (config.core_index, config.core_count);
        let to_node = |node: &NodeId| {
            let (node, known) = (*node, self.running_on(*node).next());
            let their_count = known.map_or(core_count, |pulse| pulse.core_count);
            shard_per_core(core_index, core_count, their_count).map(move |shard| {
                let pulse = Pulse {
                    boot,
                    core_index,
                    core_count,
                    shard,
                };
                (node, PeerMessage::Pulse(pulse))
            })
        };
        self.recipients.iter().flat_map(to_node).collect()
    }

    fn senders_on(&self, node: NodeId) -> impl Iterator<Item = &(Pulse, usize)> {
        let senders = self.senders.range((node, 0)..=(node, u64::MAX));
        senders.map(|(_, sender)| sender)
    }

    fn running_on(&self, node: NodeId) -> impl Iterator<Item = &Pulse> {
        self.senders_on(node)
            .filter(|(_, arrived)| self.ticks - arrived < self.silent_ticks)
            .map(|(pulse, _)| pulse)
    }

    const fn key(&self, node: NodeId, boot: u64) -> (NodeId, u64) {
        (node, if self.ignores_boot { 0 } else { boot })
    }
}

/// Returns one shard of core `index` out of `count` for each core that can have such a shard on a node
/// with `their_count` cores.
fn shard_per_core(index: u32, count: u32, their_count: u32) -> impl Iterator<Item = ShardId> {
    let is_new_core =
        move |step: &u32| *step == 0 || (step * count).checked_rem(their_count).unwrap_or(0) != 0;
    (0..)
        .take_while(is_new_core)
        .map_while(move |step| u16::try_from(index + step * count).ok())
        .map(ShardId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_core_that_can_share_a_shard_gets_one_pulse() {
        for (count, theirs) in (1..=8).flat_map(|one| (1..=8).map(move |other| (one, other))) {
            for index in 0..count {
                let shards = shard_per_core(index, count, theirs);
                let mut reached: Vec<u32> = shards.map(|id| u32::from(id.0) % theirs).collect();
                reached.sort_unstable();

                let own = (0..256).filter(|shard| shard % count == index);
                let expected: BTreeSet<u32> = own.map(|shard| shard % theirs).collect();
                assert_eq!(
                    reached,
                    Vec::from_iter(expected),
                    "{index} of {count}, {theirs}"
                );
            }
        }
    }

    #[test]
    fn absurd_core_count_of_a_peer_yields_a_bounded_number_of_pulses() {
        assert_eq!(shard_per_core(1, 2, 0).count(), 1);
        assert!(shard_per_core(1, 2, u32::MAX).count() <= 1 << 16);
    }
}
