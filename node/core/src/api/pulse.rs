//! The message with which a core shows that it is running, in place of the heartbeats of its idle groups.
//! See `docs/internals/idle-shards.md`.

use crate::ids::ShardId;

/// One core's sign of life for a core of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pulse {
    /// The random id of this start of the sending core.
    pub boot: u64,
    /// The index of the sending core.
    pub core_index: u32,
    /// The number of cores on the sending node.
    pub core_count: u32,
    /// A shard of the sending core. The core that owns it on the other node receives the pulse.
    pub shard: ShardId,
}
