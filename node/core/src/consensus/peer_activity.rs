//! Tracks when the other replicas of a group last sent a Raft message. Only a leader receives
//! messages from all of them.

use std::collections::BTreeMap;

use crate::ids::ReplicaId;

/// The number of ticks since the last message of each replica.
#[derive(Debug, Default)]
pub(super) struct PeerActivity {
    silent_ticks: BTreeMap<ReplicaId, usize>,
}

impl PeerActivity {
    /// Resets the tracker after a leadership change: each of the `voters` counts as having just
    /// sent a message.
    pub(super) fn new(voters: impl Iterator<Item = ReplicaId>) -> Self {
        let silent_ticks = voters.map(|replica| (replica, 0)).collect();
        Self { silent_ticks }
    }

    /// Records a message from a replica.
    pub(super) fn record_message(&mut self, from: ReplicaId) {
        self.silent_ticks.insert(from, 0);
    }

    /// Counts one tick for every replica.
    pub(super) fn tick(&mut self) {
        for ticks in self.silent_ticks.values_mut() {
            *ticks = ticks.saturating_add(1);
        }
    }

    /// Whether the last message of a replica is less than `ticks` old.
    pub(super) fn is_active_within(&self, replica: ReplicaId, ticks: usize) -> bool {
        let silent = self.silent_ticks.get(&replica);
        silent.is_some_and(|silent| *silent < ticks)
    }
}
