//! Reads the applied log index of every replica.
//!
//! The liveness check uses these to detect responses that are out of date because more entries have
//! been applied since.

use meridian_core::ids::ShardId;
use meridian_core::store::keys::{Place, ShardMetaKey};

use super::World;

impl World {
    /// Returns the index of the last applied entry for each shard on each node.
    pub(super) fn applied(&self) -> Vec<Option<u64>> {
        let keyspace = self.observer.lineage().serving();
        let shards = (0..self.scenario.shards).map(ShardId);
        let places = shards.map(|shard| Place { keyspace, shard });
        let of = |place| {
            self.nodes.iter().map(move |machine| {
                let meta = ShardMetaKey::newest(machine.disk.engine().as_ref(), place);
                Some(meta.ok()??.applied)
            })
        };
        places.flat_map(of).collect()
    }
}
