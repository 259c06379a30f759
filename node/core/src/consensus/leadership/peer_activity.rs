//! Tracks when the other replicas of a group last sent a Raft message. Only a leader receives
//! messages from all of them.

use std::collections::BTreeMap;

use crate::ids::ReplicaId;

/// The number of ticks since the last message of each replica.
#[derive(Debug, Default)]
pub(in crate::consensus) struct PeerActivity {
    ticks_since_message: BTreeMap<ReplicaId, usize>,
}

impl PeerActivity {
    /// Resets the tracker after a leadership change: each of the `voters` counts as having just
    /// sent a message.
    pub(in crate::consensus) fn new(voters: impl Iterator<Item = ReplicaId>) -> Self {
        let ticks_since_message = voters.map(|replica| (replica, 0)).collect();
        Self {
            ticks_since_message,
        }
    }

    /// Records a message from a replica.
    pub(in crate::consensus) fn record_message(&mut self, from: ReplicaId) {
        self.ticks_since_message.insert(from, 0);
    }

    /// Records that the last sign of life of a replica is `ticks` old.
    pub(super) fn set_age(&mut self, replica: ReplicaId, ticks: usize) {
        self.ticks_since_message.insert(replica, ticks);
    }

    /// Adds one tick to the time since each replica's last message.
    pub(in crate::consensus) fn tick(&mut self) {
        for ticks in self.ticks_since_message.values_mut() {
            *ticks = ticks.saturating_add(1);
        }
    }

    /// Whether the last message of a replica is less than `ticks` old.
    pub(in crate::consensus) fn is_active_within(&self, replica: ReplicaId, ticks: usize) -> bool {
        let elapsed = self.ticks_since_message.get(&replica);
        elapsed.is_some_and(|elapsed| *elapsed < ticks)
    }
}
