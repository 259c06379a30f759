//! Reads the applied Raft log index of every replica.
//!
//! The convergence check at the end of a run uses these to detect that its status responses are out
//! of date, because more entries have been applied since.

use meridian_core::ids::ShardId;
use meridian_core::store::keys::{ShardMetaKey, ShardPrefix};

use super::World;

impl World {
    /// Returns the index of the last applied entry for each shard on each node.
    pub(super) fn applied_indexes(&self) -> Vec<Option<u64>> {
        let keyspace = self.observer.lineage().serving();
        let shards = (0..self.keyspace().shards()).map(ShardId);
        let prefixes = shards.map(|shard| ShardPrefix { keyspace, shard });
        let read_indexes = |prefix| {
            self.nodes.iter().map(move |machine| {
                let meta = ShardMetaKey::load_latest(machine.disk.engine().as_ref(), prefix);
                Some(meta.ok()??.applied)
            })
        };
        prefixes.flat_map(read_indexes).collect()
    }
}
