//! Remembers which shards have just served a client, so that a probe that times out on a busy node is
//! not taken for an outage.
//!
//! The table has a fixed size. A collision can lose a success, but never invents one.

use std::sync::atomic::{AtomicU64, Ordering};

use az::SaturatingAs;
use meridian_core::ids::{KeyspaceId, ShardId};

/// The number of slots. It is prime, so that the shards of different keyspaces rarely collide.
const SLOTS: u64 = 1_021;

/// The shards that have served a write or a linearizable read since they were last asked about.
#[derive(Debug)]
pub(crate) struct RecentSuccesses(Vec<AtomicU64>);

impl Default for RecentSuccesses {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl RecentSuccesses {
    pub(crate) fn record(&self, keyspace: KeyspaceId, shard: ShardId) {
        // Most calls only read, so the threads do not compete for the slot's cache line.
        if let Some((slot, tag)) = self.slot(keyspace, shard)
            && slot.load(Ordering::Relaxed) != tag
        {
            slot.store(tag, Ordering::Relaxed);
        }
    }

    /// Returns whether the shard has served a request since the previous call.
    pub(crate) fn take(&self, keyspace: KeyspaceId, shard: ShardId) -> bool {
        self.slot(keyspace, shard).is_some_and(|(slot, tag)| {
            slot.compare_exchange(tag, 0, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        })
    }

    /// Returns a shard's slot, and the value other than 0 that stands for the shard.
    fn slot(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<(&AtomicU64, u64)> {
        let tag = (u64::from(keyspace.0) << 16) + u64::from(shard.0) + 1;
        Some((self.0.get((tag % SLOTS).saturating_as::<usize>())?, tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn success_counts_once_and_never_for_a_shard_in_the_same_slot() {
        let successes = RecentSuccesses::default();
        let (keyspace, colliding) = (KeyspaceId(1), KeyspaceId(1_022));
        successes.record(keyspace, ShardId(3));

        assert!(!successes.take(colliding, ShardId(3)));
        assert!(successes.take(keyspace, ShardId(3)));
        assert!(!successes.take(keyspace, ShardId(3)));
    }
}
